{{- /* Helm resolves kinds before the hook adds their CRDs. "helm template" knows none of FerroLB's kinds. */}}
{{- $versions := .Capabilities.APIVersions }}
{{- range $kind, $value := dict "BGPPeer" "bgpPeers" "BGPAdvertisement" "bgpAdvertisements" }}
{{- range get $.Values $value | default list }}
{{- if and $.Release.IsUpgrade ($versions.Has "ferrolb.io/v1alpha1/AddressPool") (not ($versions.Has (print "ferrolb.io/v1alpha1/" $kind))) }}
  {{- fail (printf "%s: the cluster has no %s CRD yet. Upgrade once without this value, and then add it" $value $kind) }}
{{- end }}
---
apiVersion: ferrolb.io/v1alpha1
kind: {{ $kind }}
metadata:
  {{- include "ferrolb.entryMetadata" (list $ .) | nindent 2 }}
spec:
  {{- omit . "name" "labels" "annotations" | toYaml | nindent 2 }}
{{- end }}
{{- end }}
