# A Service in a subnet of its own, which the nodes advertise to the router by BGP.
apiVersion: v1
kind: Namespace
metadata:
  name: example-bgp
---
apiVersion: ferrolb.io/v1alpha1
kind: AddressPool
metadata:
  name: example-bgp
spec:
  addresses: [192.168.50.1-192.168.50.254]   # a subnet that your network does not use
  autoAssign: false
  layer2: []                                 # BGP only
---
apiVersion: ferrolb.io/v1alpha1
kind: BGPPeer
metadata:
  name: example-router
spec:
  address: 192.168.1.1
  asn: 64512        # the router's AS number
  localASN: 64513   # the nodes' AS number
---
apiVersion: ferrolb.io/v1alpha1
kind: BGPAdvertisement
metadata:
  name: example-bgp
spec:
  pools: [example-bgp]
  peers: [example-router]
---
apiVersion: v1
kind: Service
metadata:
  name: web
  namespace: example-bgp
  annotations:
    ferrolb.io/address-pool: example-bgp
spec:
  type: LoadBalancer
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  namespace: example-bgp
spec:
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      containers:
      - name: whoami
        image: docker.io/traefik/whoami:v1.11.0
        env: [{name: WHOAMI_PORT_NUMBER, value: "8080"}]
