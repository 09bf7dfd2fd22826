# refused: "192.0.2.1/24" is not an IP address
# refused: "fe80::1" must be a unicast address, and not an IPv6 link-local one
# refused: "0.0.0.0" must be an IPv4 address other than 0.0.0.0
# refused: spec.nextHops[1]
# refused: "224.0.0.1" must be a unicast address
apiVersion: ferrolb.io/v1alpha1
kind: BGPPeer
metadata: {name: bad}
spec:
  address: 192.0.2.1/24
  asn: 64512
  localASN: 64513
  sourceAddress: "fe80::1"
  routerID: 0.0.0.0
  nextHops: [192.0.2.7, 224.0.0.1]
