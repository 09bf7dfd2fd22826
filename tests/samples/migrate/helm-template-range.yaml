apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata:
  name: lan
  namespace: metallb-system
spec:
  addresses:
  {{- range .Values.ranges }}
  - {{ . }}
  {{- end }}
