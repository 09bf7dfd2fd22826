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
apiVersion: helm.toolkit.fluxcd.io/v2
kind: HelmRelease
metadata: {name: metallb}
spec:
  chartRef: {kind: OCIRepository, name: metallb}
  values:
    loadBalancerClass: example.org/lan
    speaker:
      ignoreExcludeLB: true
      nodeSelector: {zone: lan}
