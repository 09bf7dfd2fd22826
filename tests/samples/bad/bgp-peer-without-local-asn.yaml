# refused: spec.localASN: Required value
apiVersion: ferrolb.io/v1alpha1
kind: BGPPeer
metadata: {name: bad}
spec: {address: 192.0.2.1, asn: 64512}
