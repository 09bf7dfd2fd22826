apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata:
  name: routed
  namespace: metallb-system
  labels: {zone: public, team: network}
spec:
  addresses: [198.51.100.0/24]
---
apiVersion: metallb.io/v1beta2
kind: BGPPeer
metadata: {name: edge, namespace: metallb-system}
spec:
  myASN: 64500
  peerASN: 64501
  peerAddress: 192.0.2.1
  password: inline-hunter2
---
apiVersion: metallb.io/v1beta2
kind: BGPPeer
metadata: {name: core, namespace: metallb-system}
spec:
  myASN: 64500
  localASN: 4200000000
  peerASN: 64502
  peerAddress: 203.0.113.1
  peerPort: 1179
  sourceAddress: 192.0.2.12
  routerID: 192.0.2.12
  holdTime: 1m30s
  keepaliveTime: 10s
  ebgpMultiHop: true
  enableGracefulRestart: true
  disableMP: false
  dualStackAddressFamily: true
  bfdProfile: fast
  passwordSecret: {name: core-password, namespace: metallb-system}
  nodeSelectors:
  - matchLabels: {kubernetes.io/hostname: n2}
---
apiVersion: v1
kind: Secret
metadata: {name: core-password, namespace: metallb-system}
type: kubernetes.io/basic-auth
stringData: {password: stored-hunter2}
---
apiVersion: metallb.io/v1beta1
kind: BFDProfile
metadata: {name: fast, namespace: metallb-system}
spec:
  receiveInterval: 100
  transmitInterval: 150
  detectMultiplier: 5
  echoMode: false
  echoInterval: 50
  passiveMode: true
  minimumTtl: 250
---
apiVersion: metallb.io/v1beta1
kind: Community
metadata: {name: names, namespace: metallb-system}
spec:
  communities:
  - {name: no-advertise, value: "65535:65282"}
---
apiVersion: metallb.io/v1beta1
kind: BGPAdvertisement
metadata: {name: public, namespace: metallb-system}
spec:
  ipAddressPoolSelectors:
  - matchLabels: {zone: public}
  aggregationLength: 32
  aggregationLengthV6: 128
---
apiVersion: metallb.io/v1beta1
kind: BGPAdvertisement
metadata: {name: summary, namespace: metallb-system}
spec:
  ipAddressPools: [routed]
  peers: [core]
  nodeSelectors:
  - matchExpressions: [{key: edge, operator: Exists}]
  aggregationLength: 24
  aggregationLengthV6: 64
  localPref: 200
  communities: [no-advertise, "64500:1", "large:64500:1:2"]
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: default}
spec: {type: LoadBalancer, ports: [{port: 80}]}
status: {loadBalancer: {ingress: [{ip: 198.51.100.7}]}}
