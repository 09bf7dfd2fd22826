{{- if include "ferrolb.openshift" . }}
{{- $needs := dict "speaker" (list "NET_RAW" "SETUID" "SETGID" "IPC_LOCK") }}
{{- if (.Values.datapath).enabled }}
{{- $_ := set $needs "proxy" (include "ferrolb.proxyCapabilities" . | splitList " ") }}
{{- end }}
{{- range $component, $capabilities := $needs }}
{{- $mountsBpf := has "BPF" $capabilities }}
---
apiVersion: security.openshift.io/v1
kind: SecurityContextConstraints
metadata:
  name: ferrolb-{{ $component }}
  labels:
    {{- include "ferrolb.labels" $ | nindent 4 }}
users: ["system:serviceaccount:{{ $.Release.Namespace }}:ferrolb-{{ $component }}"]
allowHostNetwork: true
allowHostPorts: true
allowHostDirVolumePlugin: {{ $mountsBpf }}
allowHostIPC: false
allowHostPID: false
allowPrivilegedContainer: false
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
allowedCapabilities: {{ toJson $capabilities }}
requiredDropCapabilities: [ALL]
runAsUser: {type: RunAsAny}
fsGroup: {type: RunAsAny}
supplementalGroups: {type: RunAsAny}
seLinuxContext: {type: MustRunAs}
seccompProfiles: [runtime/default]
volumes: [secret, projected{{ if $mountsBpf }}, hostPath{{ end }}]
{{- end }}
{{- end }}
