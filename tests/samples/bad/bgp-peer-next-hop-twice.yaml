# refused: spec.nextHops[1]: Duplicate value
apiVersion: ferrolb.io/v1alpha1
kind: BGPPeer
metadata: {name: bad}
spec:
  address: 192.0.2.1
  asn: 64512
  localASN: 64513
  nextHops: [192.0.2.7, 192.0.2.7]
