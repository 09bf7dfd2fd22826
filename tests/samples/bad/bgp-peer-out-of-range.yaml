# refused: spec.port
# refused: spec.holdTimeSeconds
# refused: spec.bfd.receiveIntervalMs
# refused: spec.bfd.multiplier
apiVersion: ferrolb.io/v1alpha1
kind: BGPPeer
metadata: {name: bad}
spec:
  address: 192.0.2.1
  asn: 64512
  localASN: 64513
  port: 65536
  holdTimeSeconds: 2
  bfd: {receiveIntervalMs: 9, multiplier: 256}
