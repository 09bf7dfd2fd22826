{{/* Takes the root context. The fields that the proxy's container shares with the init container "validate". */}}
{{- define "ferrolb.proxyContainer" -}}
{{- $pod := list . "proxy" }}
{{- $adminPort := .Values.datapath.adminPort | default 7983 }}
{{- include "ferrolb.image" $pod }}
args:
- --admin-bind=127.0.0.1:{{ $adminPort }}
{{- if .Values.datapath.masquerade }}
- --masquerade
{{- end }}
{{- if .Values.datapath.cilium }}
- --cilium
- --bpf-directory=/bpf
{{- end }}
{{- include "ferrolb.flags" (dict
  "probe-port" .Values.datapath.probePort
  "probe-interval-ms" (include "ferrolb.probeIntervalMs" .)
  "reset-grace-ms" .Values.datapath.resetGraceMs
  "metrics-bind" (include "ferrolb.metricsBind" $pod)
) | nindent 0 }}
{{- include "ferrolb.args" $pod | nindent 0 }}
env:
- name: FERROLB_NODE_NAME
  valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
{{- include "ferrolb.oldPodFile" . | nindent 0 }}
{{- include "ferrolb.env" $pod | nindent 0 }}
resources: {{- .Values.datapath.resources | default dict | toYaml | nindent 2 }}
securityContext: {{- include "ferrolb.securityContext" (prepend (include "ferrolb.proxyCapabilities" . | splitList " ") $pod) | nindent 2 }}
{{- if .Values.datapath.cilium }}
{{- /* The default AppArmor profile forbids writing below /sys. */}}
volumeMounts:
- {name: bpf, mountPath: /bpf}
{{- end }}
{{- end }}
