apiVersion: ferrolb.io/v1alpha1
kind: BGPAdvertisement
metadata: {name: empty}
spec: {}
---
apiVersion: ferrolb.io/v1alpha1
kind: BGPAdvertisement
metadata: {name: without-spec}
---
apiVersion: ferrolb.io/v1alpha1
kind: BGPAdvertisement
metadata: {name: full}
spec:
  pools: [home]
  poolSelectors: [{matchLabels: {rack: a}}, {matchExpressions: [{key: zone, operator: In, values: [a]}, {key: edge, operator: Exists}]}]
  peers: [plain]
  peerSelectors: [{}]
  nodeSelectors: []
  aggregationLength: 1
  aggregationLengthV6: 128
  localPreference: 4294967295
  communities: ["65535:65535", "0:0", "4294967295:0:4294967295", "large:1:2:3", no-export, local-as]
