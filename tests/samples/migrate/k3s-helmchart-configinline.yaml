apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata: {name: metallb, namespace: kube-system}
spec:
  chart: metallb
  valuesContent: |-
    configInline:
      address-pools:
      - name: lan
        protocol: layer2
        addresses: [192.0.2.10-192.0.2.20]
