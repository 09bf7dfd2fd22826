# refused: "65000" is not a community
# refused: "65536:1" has a number above 65535
# refused: "large:4294967296:1:1" has a number above 4294967295
apiVersion: ferrolb.io/v1alpha1
kind: BGPAdvertisement
metadata: {name: bad}
spec:
  communities: ["65000", "65536:1", "large:4294967296:1:1"]
