configInline:
  address-pools:
  - name: lan
    protocol: layer2
    addresses: [192.0.2.10-192.0.2.20]
speaker:
  tolerateMaster: false
  tolerations: [{key: edge, operator: Exists}]
