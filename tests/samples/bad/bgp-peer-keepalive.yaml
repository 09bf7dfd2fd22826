# refused: spec.keepaliveSeconds
# refused: must be at most a third of holdTimeSeconds
apiVersion: ferrolb.io/v1alpha1
kind: BGPPeer
metadata: {name: bad}
spec:
  address: 192.0.2.1
  asn: 64512
  localASN: 64513
  keepaliveSeconds: 4
