{{- if (.Values.datapath).enabled }}
# Keeps a proxy away from the controller's Lease and from the reports of other nodes.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: ferrolb-proxy
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  # Defaults are written out, or GitOps tools can report them as drift.
  matchConstraints:
    matchPolicy: Equivalent
    objectSelector: {}
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}
    resourceRules:
    - apiGroups: [coordination.k8s.io]
      apiVersions: ["*"]
      operations: [CREATE, UPDATE, DELETE]
      resources: [leases]
      scope: "*"
  matchConditions:
  - name: is-proxy
    expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:ferrolb-proxy'
  validations:
  - expression: >-
      (request.operation == 'DELETE' ? oldObject : object).metadata.name ==
      'ferrolb-proxy-' + request.userInfo.?extra[?'authentication.kubernetes.io/node-name'][?0].orValue('')
    message: a proxy may write only the Lease ferrolb-proxy-NODE of its own node
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: ferrolb-proxy
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
spec:
  policyName: ferrolb-proxy
  validationActions: [Deny]
{{- end }}
