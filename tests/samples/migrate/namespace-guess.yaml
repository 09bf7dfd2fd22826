apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata:
  name: stray
  namespace: default
spec:
  addresses:
  - 198.51.100.0/28
---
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
kind: IPAddressPool
metadata:
  name: dmz
  namespace: metallb-system
spec:
  addresses:
  - 192.0.2.64/28
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata:
  name: lan
  namespace: metallb-system
