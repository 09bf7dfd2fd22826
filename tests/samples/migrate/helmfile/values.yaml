configInline:
  address-pools:
  - {name: lan, protocol: layer2, addresses: [192.0.2.16/28]}
speaker:
  nodeSelector: {zone: overridden}
