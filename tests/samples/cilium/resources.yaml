apiVersion: cilium.io/v2
kind: CiliumLoadBalancerIPPool
metadata: {name: lan}
spec:
  allowFirstLastIPs: "No"
  blocks:
  - cidr: 198.51.100.0/28
  - {start: 198.51.100.100, stop: 198.51.100.110}
  - start: 198.51.100.200
  serviceSelector:
    matchExpressions: [{key: tier, operator: DoesNotExist}]
---
apiVersion: cilium.io/v2
kind: CiliumLoadBalancerIPPool
metadata: {name: shop}
spec:
  blocks: [{cidr: 203.0.113.16/28}]
  serviceSelector:
    matchLabels: {io.kubernetes.service.namespace: shop, tier: edge}
---
apiVersion: cilium.io/v2alpha1
kind: CiliumL2AnnouncementPolicy
metadata: {name: all}
spec:
  loadBalancerIPs: true
---
apiVersion: cilium.io/v2alpha1
kind: CiliumL2AnnouncementPolicy
metadata: {name: edge}
spec:
  serviceSelector: {matchLabels: {tier: edge}}
  nodeSelector: {matchLabels: {zone: dmz}}
  interfaces: [^(eno|enp).*]
  loadBalancerIPs: true
---
apiVersion: v1
kind: Service
metadata:
  name: dns
  namespace: default
  annotations: {lbipam.cilium.io/ips: 198.51.100.200}
spec: {type: LoadBalancer, ports: [{port: 53}]}
status: {loadBalancer: {ingress: [{ip: 198.51.100.200}]}}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop, labels: {tier: edge}}
spec: {type: LoadBalancer, ports: [{port: 80}]}
status: {loadBalancer: {ingress: [{ip: 203.0.113.21}]}}
