{{- if ((.Values.monitoring).podMonitor).enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: ferrolb
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ferrolb.monitoringLabels" . | nindent 4 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: ferrolb
  podMetricsEndpoints:
  {{- range list "controller" "speaker" "proxy" }}
  - path: /metrics
    {{- if eq . "controller" }}
    port: admin
    # The per-Service metrics have their own node label.
    honorLabels: true
    {{- end }}
    {{- with $.Values.monitoring.podMonitor.interval }}
    interval: {{ quote . }}
    {{- end }}
    relabelings:
    {{- if ne . "controller" }}
    {{- $port := include "ferrolb.metricsPort" (list $ .) }}
    # These pods declare no ports, so that two fit on a node during a rollout.
    - {action: keep, sourceLabels: [__meta_kubernetes_pod_container_name], regex: "{{ . }}"}
    - {action: replace, sourceLabels: [__meta_kubernetes_pod_ip], targetLabel: __address__, regex: "([^:]+)", replacement: "$1:{{ $port }}"}
    - {action: replace, sourceLabels: [__meta_kubernetes_pod_ip], targetLabel: __address__, regex: "(.*:.*)", replacement: "[$1]:{{ $port }}"}
    {{- end }}
    - action: replace
      sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component]
      targetLabel: job
      replacement: ferrolb-$1
    - action: replace
      sourceLabels: [__meta_kubernetes_pod_node_name]
      targetLabel: node
  {{- end }}
---
# The pods of `kubectl ferrolb control-plane`, which are not part of the release and may not exist.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: ferrolb-control-plane
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ferrolb.monitoringLabels" . | nindent 4 }}
spec:
  namespaceSelector:
    matchNames: [kube-system]
  selector:
    matchLabels:
      app.kubernetes.io/name: ferrolb-control-plane
  podMetricsEndpoints:
  - port: metrics
    {{- with .Values.monitoring.podMonitor.interval }}
    interval: {{ quote . }}
    {{- end }}
    relabelings:
    - action: replace
      targetLabel: job
      replacement: ferrolb-control-plane
    - action: replace
      sourceLabels: [__meta_kubernetes_pod_node_name]
      targetLabel: node
{{- end }}
