apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata:
  name: a-general
  namespace: metallb-system
spec:
  addresses:
  - 192.0.2.10-192.0.2.20
---
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata:
  name: b-first
  namespace: metallb-system
spec:
  addresses:
  - 198.51.100.10-198.51.100.20
  serviceAllocation: {priority: 0}
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata:
  name: lan
  namespace: metallb-system
---
apiVersion: v1
kind: Service
metadata:
  name: web
  namespace: apps
spec:
  type: LoadBalancer
  ports: [{port: 80}]
