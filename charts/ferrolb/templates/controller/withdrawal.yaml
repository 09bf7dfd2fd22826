{{- with .Values.withdrawEndpoints }}
{{- range ternary (list "") (uniq .) (has "*" .) }}
{{- $kind := ternary "ClusterRole" "Role" (empty .) }}
# To find a dead node's endpoints and mark their pods not ready.
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  name: ferrolb-withdrawal
  {{- with . }}
  namespace: {{ quote . }}
  {{- end }}
  labels:
    {{- include "ferrolb.labels" $ | nindent 4 }}
rules:
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [list]
- apiGroups: [""]
  resources: [pods/status]
  verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: ferrolb-withdrawal
  {{- with . }}
  namespace: {{ quote . }}
  {{- end }}
  labels:
    {{- include "ferrolb.labels" $ | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: ferrolb-withdrawal}
subjects:
- {kind: ServiceAccount, name: ferrolb-controller, namespace: {{ $.Release.Namespace | quote }}}
---
{{- end }}
# A node whose kubelet renews its Lease is alive.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ferrolb-node-leases
  namespace: kube-node-lease
  labels:
    {{- include "ferrolb.labels" $ | nindent 4 }}
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ferrolb-node-leases
  namespace: kube-node-lease
  labels:
    {{- include "ferrolb.labels" $ | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ferrolb-node-leases}
subjects:
- {kind: ServiceAccount, name: ferrolb-controller, namespace: {{ $.Release.Namespace | quote }}}
---
# A status patch could also change a pod's labels, addresses and phase, and so redirect traffic or get the pod deleted.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: ferrolb-withdrawal
  labels:
    {{- include "ferrolb.labels" $ | nindent 4 }}
spec:
  failurePolicy: Fail
  # Defaults are written out, or GitOps tools can report them as drift.
  matchConstraints:
    matchPolicy: Equivalent
    objectSelector: {}
    namespaceSelector: {}
    resourceRules:
    - apiGroups: [""]
      apiVersions: ["*"]
      operations: [UPDATE]
      resources: [pods/status]
      scope: "*"
  matchConditions:
  - name: is-controller
    expression: request.userInfo.username == 'system:serviceaccount:{{ $.Release.Namespace }}:ferrolb-controller'
  variables:
  - name: before
    expression: oldObject.status.conditions.filter(c, c.type == 'Ready')
  - name: after
    expression: object.status.conditions.filter(c, c.type == 'Ready')
  validations:
  {{- range $part, $except := dict "metadata" "managedFields" "status" "conditions" }}
  - expression: >-
      [[dyn(object.{{ $part }}), dyn(oldObject.{{ $part }})], [dyn(oldObject.{{ $part }}), dyn(object.{{ $part }})]].all(pair,
      pair[0].all(key, key == '{{ $except }}' || key in pair[1] && pair[0][key] == pair[1][key]))
    message: the controller may change only a pod's Ready condition, and no other {{ $part }}
  {{- end }}
  - expression: >-
      object.status.conditions.filter(c, c.type != 'Ready') == oldObject.status.conditions.filter(c, c.type != 'Ready')
    message: the controller may change only a pod's Ready condition, and no other condition
  - expression: >-
      size(variables.before) == 1 && size(variables.after) == 1 &&
      [[variables.before[0], variables.after[0]], [variables.after[0], variables.before[0]]].exists(pair,
      pair[0].status == 'True' && pair[1].status == 'False' && pair[1].?reason.orValue('') == 'EndpointWithdrawn') &&
      (variables.after[0].status == 'False' || !has(variables.after[0].reason))
    message: the controller may only mark a ready pod not ready with the reason EndpointWithdrawn, or undo that
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: ferrolb-withdrawal
  labels:
    {{- include "ferrolb.labels" $ | nindent 4 }}
spec:
  policyName: ferrolb-withdrawal
  validationActions: [Deny]
{{- end }}
