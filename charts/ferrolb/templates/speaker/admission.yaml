# A speaker may name only its own node as an owner, so that a token stolen from one node cannot speak
# for another. The API server records the node name in the pod's token.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: ferrolb-speaker
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  # Defaults are written out, or GitOps tools can report them as drift.
  matchConstraints:
    matchPolicy: Equivalent
    objectSelector: {}
    namespaceSelector: {}
    resourceRules:
    - apiGroups: [ferrolb.io]
      apiVersions: ["*"]
      operations: [UPDATE]
      resources: [addressclaims/status]
      scope: "*"
  matchConditions:
  - name: is-speaker
    expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:ferrolb-speaker'
  variables:
  - name: node
    expression: request.userInfo.?extra[?'authentication.kubernetes.io/node-name'][?0].orValue('')
  # Any speaker may clear the owner, because a dead owner cannot.
  - name: owner
    expression: >-
      object.?status.?owner.orValue(null) == null ? '' : object.status.owner.node
  validations:
  - expression: variables.node != ''
    message: >-
      this speaker's token is bound to no node; only tokens that the kubelet mounts into a pod may
      write the status of an AddressClaim
  - expression: variables.owner == '' || variables.owner == variables.node
    messageExpression: >-
      'the speaker on node ' + variables.node + ' may not name ' + variables.owner +
      ' in status.owner.node: a speaker speaks only for its own node'
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: ferrolb-speaker
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
spec:
  policyName: ferrolb-speaker
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: ferrolb-node-state
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    matchPolicy: Equivalent
    objectSelector: {}
    namespaceSelector: {}
    resourceRules:
    - apiGroups: [ferrolb.io]
      apiVersions: ["*"]
      operations: [CREATE, UPDATE]
      resources: [nodestates]
      scope: "*"
  matchConditions:
  - name: is-speaker
    expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:ferrolb-speaker'
  validations:
  - expression: >-
      object.metadata.name == request.userInfo.?extra[?'authentication.kubernetes.io/node-name'][?0].orValue('')
    message: a speaker may write only the NodeState of its own node
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: ferrolb-node-state
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
spec:
  policyName: ferrolb-node-state
  validationActions: [Deny]
