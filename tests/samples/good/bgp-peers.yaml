apiVersion: ferrolb.io/v1alpha1
kind: BGPPeer
metadata: {name: plain}
spec:
  address: 192.0.2.1
  asn: 64512
  localASN: 64513
---
apiVersion: ferrolb.io/v1alpha1
kind: BGPPeer
metadata: {name: full}
spec:
  address: "2001:DB8::1"
  asn: 4200000000
  localASN: 4294967295
  nextHops: [192.0.2.7, "2001:db8::7"]
  passwordKey: top-of.rack_1
  nodeSelectors: [{matchLabels: {rack: a}}, {matchExpressions: [{key: zone, operator: In, values: [a]}, {key: edge, operator: Exists}]}]
  families: [IPv6]
  port: 65535
  sourceAddress: "2001:db8::2"
  routerID: 192.0.2.9
  holdTimeSeconds: 3
  keepaliveSeconds: 1
  multihop: true
  bfd: {receiveIntervalMs: 10, transmitIntervalMs: 60000, multiplier: 2, passive: true, minimumTTL: 255}
---
apiVersion: ferrolb.io/v1alpha1
kind: BGPPeer
metadata: {name: link-local}
spec:
  address: 169.254.255.1
  asn: 64512
  localASN: 64513
  keepaliveSeconds: 3
  bfd: {}
---
apiVersion: ferrolb.io/v1alpha1
kind: BGPPeer
metadata: {name: loopback}
spec:
  address: 127.0.0.1
  asn: 64512
  localASN: 64513
