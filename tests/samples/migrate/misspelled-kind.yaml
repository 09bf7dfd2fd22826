apiVersion: metallb.io/v1beta1
kind: IPAddresspool
metadata:
  name: lan
  namespace: metallb-system
spec:
  addresses:
  - 192.0.2.10-192.0.2.20
