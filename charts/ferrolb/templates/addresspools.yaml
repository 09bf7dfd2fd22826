{{- range .Values.addressPools }}
{{- $spec := omit . "name" "labels" "annotations" | deepCopy }}
{{- /* The 0.1.0 CRD has no default for this field, and Helm validates before it upgrades the CRD. */}}
{{- range $spec.layer2 }}
{{- $_ := set . "name" (.name | default "default") }}
{{- end }}
---
apiVersion: ferrolb.io/v1alpha1
kind: AddressPool
metadata:
  {{- include "ferrolb.entryMetadata" (list $ .) | nindent 2 }}
spec:
  {{- toYaml $spec | nindent 2 }}
{{- end }}
