{{/*
Takes the root context. Empty for the flag's default.
Charts without datapath.resetGraceMs had a default of 40, which `helm upgrade --reuse-values` passes as if the user had set it.
*/}}
{{- define "ferrolb.probeIntervalMs" -}}
{{- $interval := .Values.datapath.probeIntervalMs | default 0 | int }}
{{- $isOldDefault := and (eq $interval 40) (not (hasKey .Values.datapath "resetGraceMs")) }}
{{- if and (eq (toString .Values.speaker.failoverProfile) "rapid") (or (not $interval) $isOldDefault) }}
  {{- $interval = 5 }}
{{- end }}
{{- $interval | default "" }}
{{- end }}

{{/* Takes the root context. The capabilities, separated by spaces. */}}
{{- define "ferrolb.proxyCapabilities" -}}
NET_ADMIN NET_RAW IPC_LOCK{{ if .Values.datapath.cilium }} BPF{{ end }}
{{- end }}
