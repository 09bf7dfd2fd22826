# refused: spec.poolSelectors[0].matchExpressions[0].operator
apiVersion: ferrolb.io/v1alpha1
kind: BGPAdvertisement
metadata: {name: bad}
spec:
  poolSelectors: [{matchExpressions: [{key: a, operator: in, values: [b]}]}]
