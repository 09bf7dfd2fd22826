# Speakers read the election's inputs, and record each VIP's owner and their node's state. They have no access to
# Services: write access to a Service's status would let a node put any address there.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ferrolb-speaker
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
rules:
- apiGroups: [ferrolb.io]
  resources: [addressclaims]
  verbs: [get, list, watch]
- apiGroups: [ferrolb.io]
  resources: [addressclaims/status]
  verbs: [patch]
- apiGroups: [ferrolb.io]
  resources: [addresspools, bgppeers, bgpadvertisements]
  verbs: [list, watch]
- apiGroups: [ferrolb.io]
  resources: [nodestates]
  verbs: [get, create, update]
- apiGroups: [""]
  resources: [nodes]
  verbs: [list, watch]
- apiGroups: [discovery.k8s.io]
  resources: [endpointslices]
  verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: ferrolb-speaker
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ferrolb-speaker}
subjects:
- {kind: ServiceAccount, name: ferrolb-speaker, namespace: {{ .Release.Namespace | quote }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ferrolb-speaker
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
rules:
# A new pod replaces the old one on its node only while the pods on the other nodes are ready.
- {apiGroups: [""], resources: [pods], verbs: [list]}
# The BGP passwords. Speakers can read no other Secret.
- {apiGroups: [""], resources: [secrets], resourceNames: [ferrolb-bgp], verbs: [list, watch]}
{{- if (.Values.datapath).enabled }}
# Each speaker copies the forwarding path from the Lease of its node's proxy to the NodeState.
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [list, watch]}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ferrolb-speaker
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ferrolb-speaker}
subjects:
- {kind: ServiceAccount, name: ferrolb-speaker, namespace: {{ .Release.Namespace | quote }}}
