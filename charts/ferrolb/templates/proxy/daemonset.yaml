{{- if (.Values.datapath).enabled }}
{{- $pod := list . "proxy" }}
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
      {{- include "ferrolb.awaitTurn" (list $pod $adminPort) | nindent 6 }}
      containers:
      - name: proxy
        {{- include "ferrolb.image" $pod | nindent 8 }}
        args:
        - --admin-bind=127.0.0.1:{{ $adminPort }}
        {{- include "ferrolb.flags" (dict
          "probe-port" .Values.datapath.probePort
          "probe-interval-ms" (include "ferrolb.probeIntervalMs" .)
          "reset-grace-ms" .Values.datapath.resetGraceMs
          "metrics-bind" (include "ferrolb.metricsBind" $pod)
        ) | nindent 8 }}
        {{- include "ferrolb.args" $pod | nindent 8 }}
        env:
        - name: FERROLB_NODE_NAME
          valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
        {{- include "ferrolb.oldPodFile" . | nindent 8 }}
        {{- include "ferrolb.env" $pod | nindent 8 }}
        {{- include "ferrolb.hostProbes" (list $adminPort "/readyz?exclude=fallback") | nindent 8 }}
        resources: {{- .Values.datapath.resources | default dict | toYaml | nindent 10 }}
        securityContext: {{- include "ferrolb.securityContext" (list $pod "NET_ADMIN" "NET_RAW" "IPC_LOCK") | nindent 10 }}
{{- end }}
