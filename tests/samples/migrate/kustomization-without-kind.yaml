apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata:
  name: lan
  namespace: metallb-system
spec:
  addresses:
  - 192.0.2.10-192.0.2.20
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata:
  name: lan
  namespace: metallb-system
---
resources: [pool.yaml]
patches:
- target: {kind: IPAddressPool}
  patch: '[{op: replace, path: /spec/addresses/0, value: 198.51.100.0/28}]'
