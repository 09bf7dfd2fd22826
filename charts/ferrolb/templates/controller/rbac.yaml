# The controller's cluster-wide permissions: read Services, write their status and manage claims.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ferrolb-controller
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
rules:
- apiGroups: [""]
  resources: [services]
  verbs: [get, list, watch]
# Pools can select namespaces by label.
- apiGroups: [""]
  resources: [namespaces]
  verbs: [list, watch]
# To detect pools that contain a Node's address.
- apiGroups: [""]
  resources: [nodes]
  verbs: [list, watch]
# A status patch can also set annotations, so the controller needs no write access to the spec.
- apiGroups: [""]
  resources: [services/status]
  verbs: [patch]
- apiGroups: [ferrolb.io]
  resources: [addresspools]
  verbs: [list, watch]
- apiGroups: [ferrolb.io]
  resources: [addresspools/status]
  verbs: [patch]
- apiGroups: [ferrolb.io]
  resources: [addressclaims]
  verbs: [get, list, watch, create, patch, delete]
# For the Announced condition, when no speaker is running to write it.
- apiGroups: [ferrolb.io]
  resources: [addressclaims/status]
  verbs: [patch]
# To keep routers and next hops out of pools, and to report addresses that no BGP session carries.
- apiGroups: [ferrolb.io]
  resources: [bgppeers, bgpadvertisements, nodestates]
  verbs: [list, watch]
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: ferrolb-controller
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ferrolb-controller}
subjects:
- {kind: ServiceAccount, name: ferrolb-controller, namespace: {{ .Release.Namespace | quote }}}
---
# Permissions in the controller's own namespace: leader election, creating and restoring the gossip
# Secret, and monitoring the speaker DaemonSet.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ferrolb-controller
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [create]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: [ferrolb-controller]
  verbs: [get, update]
{{- if (.Values.datapath).enabled }}
# The proxies' reports.
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [list, watch]
{{- end }}
{{- if not .Values.gossip.existingSecret }}
- apiGroups: [""]
  resources: [secrets]
  verbs: [create]
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [ferrolb-gossip]
  verbs: [list, watch]
{{- end }}
- apiGroups: [apps]
  resources: [daemonsets]
  verbs: [list, watch]
# A node's BGP sessions count only while its speaker pod works. The pods also show how far a rollout is.
- apiGroups: [""]
  resources: [pods]
  verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ferrolb-controller
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ferrolb-controller}
subjects:
- {kind: ServiceAccount, name: ferrolb-controller, namespace: {{ .Release.Namespace | quote }}}
{{- if include "ferrolb.watchControlPlane" . }}
---
# To find the control plane VIP in the annotations of its pods. The name differs from the Role above, because the
# release may be in kube-system too.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ferrolb-controller-pods
  namespace: kube-system
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
rules:
- apiGroups: [""]
  resources: [pods]
  verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ferrolb-controller-pods
  namespace: kube-system
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ferrolb-controller-pods}
subjects:
- {kind: ServiceAccount, name: ferrolb-controller, namespace: {{ .Release.Namespace | quote }}}
{{- end }}
