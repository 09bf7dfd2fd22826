apiVersion: argoproj.io/v1alpha1
kind: Application
metadata: {name: metallb}
spec:
  source:
    chart: metallb
    helm:
      parameters:
      - {name: 'configInline.address-pools[0].name', value: lan}
      - {name: 'configInline.address-pools[0].protocol', value: layer2}
      - {name: 'configInline.address-pools[0].addresses[0]', value: 192.0.2.16/28}
