{{- if (.Values.datapath).enabled }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ferrolb-proxy
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ferrolb-proxy
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
rules:
- {apiGroups: [""], resources: [nodes, services], verbs: [list, watch]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
- {apiGroups: [ferrolb.io], resources: [addressclaims, addresspools, bgppeers, bgpadvertisements], verbs: [list, watch]}
---
# Each proxy reports its state in a Lease, and follows the others'. The admission policy confines its writes to its own.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ferrolb-proxy
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ferrolb.labels" . | nindent 4 }}
rules:
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [list, watch, create, patch]}
# A new pod replaces the old one on its node only while the pods on the other nodes are ready.
- {apiGroups: [""], resources: [pods], verbs: [list]}
# An exiting proxy removes the routes to the pools' gateways if its DaemonSet is gone.
- {apiGroups: [apps], resources: [daemonsets], resourceNames: [ferrolb-proxy], verbs: [get]}
{{- if include "ferrolb.openshift" . }}
# OwnerReferencesPermissionEnforcement requires this of a client that changes the owner of an existing Lease.
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [delete]}
{{- end }}
{{- range $kind := list "ClusterRole" "Role" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: ferrolb-proxy
  {{- if eq $kind "Role" }}
  namespace: {{ $.Release.Namespace | quote }}
  {{- end }}
  labels:
    {{- include "ferrolb.labels" $ | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: ferrolb-proxy}
subjects:
- {kind: ServiceAccount, name: ferrolb-proxy, namespace: {{ $.Release.Namespace | quote }}}
{{- end }}
{{- end }}
