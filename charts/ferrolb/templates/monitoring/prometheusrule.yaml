{{- if ((.Values.monitoring).prometheusRule).enabled }}
{{- $group := first (.Files.Get "files/alerts.yaml" | fromYaml).groups }}
{{- $disabled := .Values.monitoring.prometheusRule.disabledAlerts | default list }}
{{- $runbooks := .Values.monitoring.prometheusRule.runbookBaseURL | default (include "ferrolb.manual" .) }}
{{- $optional := .Values.monitoring.prometheusRule.optionalNodes | default list | join "|" | replace "." "[.]" }}
{{- $names := list }}
{{- $rules := list }}
{{- range $group.rules }}
  {{- $names = append $names .alert }}
  {{- if not (has .alert $disabled) }}
    {{- /* AlertmanagerConfig routes match on this label. */}}
    {{- $_ := set .labels "namespace" $.Release.Namespace }}
    {{- if $runbooks }}
      {{- $_ := printf "%s/%s" (trimSuffix "/" $runbooks) .annotations.runbook_url | set .annotations "runbook_url" }}
    {{- end }}
    {{- if and $optional (eq .alert "FerroLBSpeakerMissing") }}
      {{- $_ := printf "(%s) unless on (node) last_over_time(up{job=\"ferrolb-speaker\",node=~%q}[7d])" .expr $optional | set . "expr" }}
    {{- end }}
    {{- if and $optional (eq .alert "FerroLBNoReadyPod") }}
      {{- $_ := replace "service_unready" (printf "service_unready{down_node!~%q}" $optional) .expr | set . "expr" }}
    {{- end }}
    {{- if and $optional (eq .alert "FerroLBAddressNotAnnounced") }}
      {{- /* SpeakerDown is expected while only optional nodes are off. A graceful shutdown removes a node's target. */}}
      {{- $off := list }}
      {{- range $.Values.monitoring.prometheusRule.optionalNodes }}
        {{- $off = printf `absent(up{job="ferrolb-speaker",node=%q} == 1)` . | append $off }}
      {{- end }}
      {{- $only := printf `(%s) unless on () max by (node) (up{job="ferrolb-speaker",node!~%q}) == 0` (join " or " $off) $optional }}
      {{- $_ := printf `(%s) unless on (reason) label_replace(%s, "reason", "SpeakerDown", "", "")` .expr $only | set . "expr" }}
    {{- end }}
    {{- $rules = append $rules . }}
  {{- end }}
{{- end }}
{{- range $disabled }}
  {{- if not (has . $names) }}
    {{- fail (printf "monitoring.prometheusRule.disabledAlerts: %q is not an alert. Use one of %s" . (join ", " $names)) }}
  {{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: ferrolb
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ferrolb.monitoringLabels" . | nindent 4 }}
spec:
  groups: {{- set $group "rules" $rules | list | toYaml | nindent 2 }}
{{- end }}
