# refused: In and NotIn need values
apiVersion: ferrolb.io/v1alpha1
kind: AddressPool
metadata: {name: bad}
spec:
  addresses: [192.0.2.1]
  layer2:
  - serviceSelectors: [{matchExpressions: [{key: a, operator: In}]}]
