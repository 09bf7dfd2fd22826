apiVersion: v1
kind: ConfigMap
metadata: {name: kubevip, namespace: kube-system}
data:
  range-global: 192.0.2.10-192.0.2.29
  range-shop: 192.0.2.20-192.0.2.24,2001:db8::20-2001:db8::24
  interface-shop: eth1
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: kube-vip-ds, namespace: kube-system}
spec:
  selector: {matchLabels: {app: kube-vip}}
  template:
    metadata: {labels: {app: kube-vip}}
    spec:
      nodeSelector: {zone: lan}
      tolerations: [{operator: Exists}]
      containers:
      - name: kube-vip
        image: kube-vip/kube-vip:v1.0.0
        args: [manager]
        env:
        - {name: vip_arp, value: "true"}
        - {name: vip_interface, value: eth0}
        - {name: svc_enable, value: "true"}
        - {name: cp_enable, value: "true"}
        - {name: address, value: 192.0.2.10}
---
# In the global range.
apiVersion: v1
kind: Service
metadata:
  name: web
  namespace: default
  annotations: {kube-vip.io/loadbalancerIPs: 192.0.2.17}
spec: {type: LoadBalancer, loadBalancerIP: 192.0.2.17, ports: [{port: 80}]}
status: {loadBalancer: {ingress: [{ip: 192.0.2.17}]}}
---
# In its namespace's range.
apiVersion: v1
kind: Service
metadata:
  name: cart
  namespace: shop
  annotations: {kube-vip.io/loadbalancerIPs: 192.0.2.22, kube-vip.io/serviceInterface: eth1}
spec: {type: LoadBalancer, ports: [{port: 80}]}
status: {loadBalancer: {ingress: [{ip: 192.0.2.22}]}}
---
# In another namespace's range.
apiVersion: v1
kind: Service
metadata:
  name: mail
  namespace: default
  annotations: {kube-vip.io/loadbalancerIPs: 192.0.2.24}
spec: {type: LoadBalancer, ports: [{port: 25}]}
status: {loadBalancer: {ingress: [{ip: 192.0.2.24}]}}
---
# In no range.
apiVersion: v1
kind: Service
metadata: {name: dns, namespace: default}
spec: {type: LoadBalancer, loadBalancerIP: 192.0.2.53, ports: [{port: 53}]}
status: {loadBalancer: {ingress: [{ip: 192.0.2.53}]}}
