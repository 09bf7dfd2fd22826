# refused: serviceSelectors cannot be combined with aggregationLength
apiVersion: ferrolb.io/v1alpha1
kind: BGPAdvertisement
metadata: {name: bad}
spec:
  serviceSelectors: [{matchLabels: {a: b}}]
  aggregationLength: 24
