{{- if (.Values.datapath).enabled }}
{{- $pod := list . "proxy" }}
{{- $container := include "ferrolb.proxyContainer" . }}
{{- $adminPort := .Values.datapath.adminPort | default 7983 }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: ferrolb-proxy
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
    app.kubernetes.io/component: proxy
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: ferrolb
      app.kubernetes.io/component: proxy
  updateStrategy: {{- include "ferrolb.updateStrategy" $pod | nindent 4 }}
  template:
    metadata:
      {{- include "ferrolb.podMetadata" $pod | nindent 6 }}
    spec:
      hostNetwork: true
      dnsPolicy: Default
      serviceAccountName: ferrolb-proxy
      terminationGracePeriodSeconds: 5
      {{- include "ferrolb.podSpec" $pod | nindent 6 }}
      securityContext: {{- include "ferrolb.podSecurityContext" (list $pod dict) | nindent 8 }}
      {{- include "ferrolb.initContainers" (list $pod $container $adminPort) | nindent 6 }}
      containers:
      - name: proxy
        {{- $container | nindent 8 }}
        {{- include "ferrolb.hostProbes" (list $adminPort "/readyz?exclude=fallback") | nindent 8 }}
      {{- if .Values.datapath.cilium }}
      volumes:
      # The bypass program and its maps, which outlive the pod.
      - name: bpf
        hostPath: {path: /sys/fs/bpf/ferrolb, type: DirectoryOrCreate}
      {{- end }}
{{- end }}
