apiVersion: v2
name: ferrolb
description: LoadBalancer Services for bare-metal Kubernetes, by ARP, NDP and BGP
type: application
version: 0.8.0
appVersion: "0.8.0"
kubeVersion: ">=1.31.0-0"
keywords: [loadbalancer, bare-metal, layer2, arp, ndp, bgp]
