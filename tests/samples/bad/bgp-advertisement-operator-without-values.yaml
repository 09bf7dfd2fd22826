# refused: In and NotIn need values
apiVersion: ferrolb.io/v1alpha1
kind: BGPAdvertisement
metadata: {name: bad}
spec:
  nodeSelectors: [{matchExpressions: [{key: a, operator: NotIn}]}]
