# refused: spec.sourceAddress
# refused: must have the same IP family
apiVersion: ferrolb.io/v1alpha1
kind: BGPPeer
metadata: {name: bad}
spec:
  address: 192.0.2.1
  asn: 64512
  localASN: 64513
  sourceAddress: "2001:db8::2"
