{{/*
Object names do not depend on the release name. A cluster can run only one FerroLB, and the fixed
ClusterRole names make Helm reject a second release.
*/}}

{{/* Converts a version to a valid label value. */}}
{{- define "ferrolb.labelValue" -}}
{{ . | replace "+" "_" | trunc 63 | trimAll "-_." | quote }}
{{- end }}

{{/*
The URL in front of a path such as docs/bgp.md, with its slash. It is empty for a source build, which has no Git tag
to link to.
*/}}
{{- define "ferrolb.manual" -}}
{{- if and .Chart.Home (index .Chart.Annotations "ferrolb.io/published-to") (not (contains "-build." .Chart.AppVersion)) }}
{{- printf "%s/blob/v%s/" .Chart.Home .Chart.AppVersion }}
{{- end }}
{{- end }}

{{- define "ferrolb.appLabels" -}}
app.kubernetes.io/name: ferrolb
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ include "ferrolb.labelValue" .Chart.AppVersion }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "ferrolb.labels" -}}
{{ include "ferrolb.appLabels" . }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | include "ferrolb.labelValue" }}
{{- end }}

{{/* Omits the build metadata: Flux changes it with every Git revision, which would restart all pods. */}}
{{- define "ferrolb.podLabels" -}}
{{ include "ferrolb.appLabels" . }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | splitList "+" | first | include "ferrolb.labelValue" }}
{{- end }}

{{/* Takes a list of the root context and an entry of addressPools, bgpPeers or bgpAdvertisements. */}}
{{- define "ferrolb.entryMetadata" -}}
{{- $entry := last . }}
{{- $labels := include "ferrolb.labels" (first .) | fromYaml }}
{{- range $key, $value := $entry.labels }}
  {{- if hasKey $labels $key }}
    {{- fail (printf "labels of %q: the chart sets %q. Use another key" $entry.name $key) }}
  {{- end }}
  {{- $_ := set $labels $key $value }}
{{- end -}}
name: {{ $entry.name | quote }}
labels: {{- toYaml $labels | nindent 2 }}
{{- with $entry.annotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* Renders a dict as container arguments. Null and empty values are omitted, so the flag's default applies. */}}
{{- define "ferrolb.flags" -}}
{{- $flags := list }}
{{- range $name, $value := . }}
  {{- if kindIs "float64" $value }}
    {{- $value = int64 $value }}
  {{- end }}
  {{- if and (not (kindIs "invalid" $value)) (toString $value) }}
    {{- $flags = printf "--%s=%v" $name $value | trim | append $flags }}
  {{- end }}
{{- end }}
{{- with $flags }}{{ toYaml . }}{{ end }}
{{- end }}

{{/*
Empty if disabled. By default, rendered manifests stay in the release's namespace, because `kubectl apply -n`, Kustomize
and Argo CD projects can require that. The lookup is empty unless Helm talks to the cluster. It reads a Service because
the chart grants that permission, so the installer has it too.
*/}}
{{- define "ferrolb.watchControlPlane" -}}
{{- if kindIs "bool" .Values.controller.watchControlPlane }}
  {{- if .Values.controller.watchControlPlane }}true{{ end }}
{{- else if or (eq .Release.Namespace "kube-system") (lookup "v1" "Service" "default" "kubernetes") }}true{{ end }}
{{- end }}

{{- define "ferrolb.gossipSecret" -}}
{{ .Values.gossip.existingSecret | default "ferrolb-gossip" | trim | quote }}
{{- end }}
