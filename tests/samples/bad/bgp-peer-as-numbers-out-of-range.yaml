# refused: spec.asn
# refused: spec.localASN
apiVersion: ferrolb.io/v1alpha1
kind: BGPPeer
metadata: {name: bad}
spec:
  address: 192.0.2.1
  asn: 0
  localASN: 4294967296
