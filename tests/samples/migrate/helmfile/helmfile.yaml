releases:
- name: lb
  chart: metallb/metallb
  values:
  - ./values.yaml
  - speaker: {nodeSelector: {zone: lan}}
  set:
  - {name: loadBalancerClass, value: example.org/lan}
