# refused: spec.aggregationLength:
# refused: spec.aggregationLengthV6:
apiVersion: ferrolb.io/v1alpha1
kind: BGPAdvertisement
metadata: {name: bad}
spec:
  aggregationLength: 33
  aggregationLengthV6: 0
