# refused: 23456 is reserved as AS_TRANS
apiVersion: ferrolb.io/v1alpha1
kind: BGPPeer
metadata: {name: bad}
spec:
  address: 192.0.2.1
  asn: 23456
  localASN: 64513
