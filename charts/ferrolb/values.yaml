# All values are optional. values.schema.json rejects unknown keys.

image:
  # Registry path of the images. In a source checkout, the default only names side-loaded archives and is never pulled from.
  repository: ghcr.io/ferrolb
  # Image tag. Defaults to the chart's appVersion.
  tag: ""
  # Pull policy of all images.
  pullPolicy: IfNotPresent
# Registry credentials.
imagePullSecrets: []

# Handle Services whose spec.loadBalancerClass is in this list.
loadBalancerClasses: [ferrolb.io/layer2]
# Also handle Services without a spec.loadBalancerClass.
handleUnsetClass: true
# Add the service.kubernetes.io/load-balancer-cleanup finalizer, so that addresses are released before a
# Service is deleted. Before uninstalling, disable this and wait until the finalizer is removed from all
# Services.
serviceFinalizer: false
# Namespaces in which the controller marks a dead node's pods not ready within seconds, or ["*"] for all. They must
# exist. This needs three nodes, and lets the controller write pod readiness; see docs/security.md.
withdrawEndpoints: []

# Log level: error, warn, info, debug or trace, or a filter such as "info,ferrolb_speaker=debug".
logLevel: info
# Log format: text or json.
logFormat: json

gossip:
  # Name of a Secret in the release namespace whose "key" entry holds the gossip key (at least 32 characters).
  # If empty, the controller creates ferrolb-gossip with a random key.
  existingSecret: ""
  # UDP port of the gossip. While it changes, old and new speakers may not find each other.
  port: 7979
  # Address to listen on for gossip, IPv6 in brackets. "$(FERROLB_NODE_IP)" is the node's own IPv4 address.
  bindAddress: "[::]"
  # Address at which peers reach a speaker, as "$(VARIABLE)" from speaker.extraEnv. Defaults to the InternalIP.
  advertiseAddress: ""
  # Addresses to contact besides the nodes' InternalIPs.
  seeds: []

crds:
  # Let helm upgrade update outdated CRDs, with a Job.
  upgrade: true

networkPolicy:
  # Limit the controller to serving its admin port and calling the API server.
  enabled: false
  # Ports that the controller may connect to.
  apiServerPorts: [443, 6443]
  # NetworkPolicy peers that may reach the admin port. Empty allows all.
  metricsFrom: []

monitoring:
  # Labels for the monitoring objects. kube-prometheus-stack selects by "release: ITS_RELEASE_NAME".
  labels: {}
  podMonitor:
    # Create PodMonitors for the Prometheus Operator: one for this release, and one for any ferrolb-control-plane pods
    # in kube-system. This defaults speaker.metricsBind to "[::]:7982" and datapath.metricsBind to "[::]:7984".
    enabled: false
    # Scrape interval, such as 30s. Defaults to that of Prometheus.
    interval: ""
  prometheusRule:
    # Create a PrometheusRule with the alerts in files/alerts.yaml.
    enabled: false
    # Names of alerts to leave out.
    disabledAlerts: []
    # Names of nodes that may be switched off without raising FerroLBSpeakerMissing, FerroLBNoReadyPod, or
    # FerroLBAddressNotAnnounced for SpeakerDown.
    optionalNodes: []
    # URL of the directory that contains docs/, for each alert's runbook_url. Defaults to a released chart's tag on GitHub.
    runbookBaseURL: ""
  dashboard:
    # Create a ConfigMap with files/dashboard.json for Grafana's dashboard sidecar.
    enabled: false
    # Namespace of that ConfigMap. Defaults to the release namespace.
    namespace: ""
    # Annotations of that ConfigMap.
    annotations: {}

# Let OpenShift assign user IDs, and create SecurityContextConstraints. Implied if Helm detects OpenShift.
openshift: false

# AddressPools to create. Each entry has a name, optional labels and annotations, and the fields of an AddressPool spec.
#   addressPools:
#   - name: home
#     addresses: ["192.168.1.200-192.168.1.240", "2001:db8::/120"]
addressPools: []

# BGPPeers to create, in the same form. If the installed release has no BGP, upgrade first.
#   bgpPeers:
#   - {name: router, address: 192.168.1.1, asn: 64512, localASN: 64513}
bgpPeers: []
# BGPAdvertisements to create, in the same form.
#   bgpAdvertisements:
#   - {name: home, pools: [home]}
bgpAdvertisements: []

controller:
  # One replica is the leader; the others are standbys with warm caches.
  replicas: 2
  # Seconds until a standby replaces a dead leader. The leader writes its Lease four times as often, so use 15 or more
  # if etcd runs on an SD card.
  leaseDurationSeconds: 4
  # Watch the ferrolb-control-plane pods, so that no Service gets a control plane VIP. This creates a Role and a
  # RoleBinding in kube-system. Without it, keep that address out of your pools. If null, it is on when Helm talks to
  # the cluster or the release is in kube-system, and otherwise off, as with `helm template` and Argo CD.
  watchControlPlane: null
  # Overrides of the top-level image: repository (including the image's name), tag and digest.
  image: {}
  # Overrides the top-level logLevel.
  logLevel: ""
  podAnnotations: {}
  podLabels: {}
  # By default, one pod is replaced at a time.
  updateStrategy: {}
  extraArgs: []
  extraEnv: []
  # Merged over the chart's security contexts.
  podSecurityContext: {}
  securityContext: {}
  runtimeClassName: ""
  priorityClassName: system-cluster-critical
  # Merged with kubernetes.io/os=linux.
  nodeSelector: {}
  # By default, a controller leaves an unreachable node after 30 s.
  tolerations: []
  affinity: {}
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {memory: 256Mi}

speaker:
  # Overrides of the top-level image: repository (including the image's name), tag and digest.
  image: {}
  # Overrides the top-level logLevel.
  logLevel: ""
  podAnnotations: {}
  podLabels: {}
  # By default, one pod is replaced at a time.
  updateStrategy: {}
  extraArgs: []
  extraEnv: []
  # Merged over the chart's security contexts.
  podSecurityContext: {}
  securityContext: {}
  runtimeClassName: ""
  affinity: {}
  # Port of the admin server on 127.0.0.1.
  adminPort: 7981
  priorityClassName: system-node-critical
  # Merged with kubernetes.io/os=linux.
  nodeSelector: {}
  # By default, speakers tolerate all taints, like kube-proxy.
  tolerations: [{operator: Exists}]
  # How soon peers take over from a silent node: auto, rapid (wired networks), fast, balanced (lossy networks) or
  # relaxed (slow links). rapid also shortens datapath.probeIntervalMs. The times are in docs/failover.md.
  failoverProfile: auto
  # Maximum gratuitous ARP and unsolicited NA packets per second per interface. Some switches disable a port
  # above 15 ARP packets per second. Higher values speed up the failover of thousands of addresses.
  burstRate: 50
  # Maximum seconds between announcements of each address. Most switches expire table entries after 300 s.
  refreshInterval: 100
  # Let peers check each layer 2 address by ARP or NDP and TCP SYN, and move it away from a node that fails.
  checkAddresses: true
  # Reply to pings for Service addresses. The node's kernel still forwards them; see docs/troubleshooting.md.
  answerPing: false
  # Maximum interfaces per node to announce on, not counting pod and container interfaces. Capped at 4096 and
  # by the open file limit.
  maxInterfaces: 32
  # Move addresses away from cordoned nodes, as the ferrolb.io/drain annotation does.
  drainCordoned: false
  # Also announce from nodes labeled node.kubernetes.io/exclude-from-external-load-balancers, such as kubeadm
  # control plane nodes.
  ignoreExcludeLabel: false
  # Health endpoint of the node's service proxy: http://127.0.0.1:10256/healthz for kube-proxy, or
  # http://127.0.0.1:9879/healthz for Cilium. A node whose proxy is unhealthy takes addresses only as a last
  # resort. With the datapath, ferrolb-proxy is checked too.
  proxyHealthURL: ""
  # IP address and port that serve /metrics on each node, such as "[::]:7982". If empty, metrics are available
  # only on the admin port, 127.0.0.1:7981.
  metricsBind: ""
  # Avoid a CPU limit: peers mistake a throttled speaker for a failed one. A request of 20m gets the lowest
  # CPU weight, with which a busy pod can stall the speaker for seconds.
  resources:
    requests: {cpu: 100m, memory: 32Mi}
    limits: {memory: 128Mi}

datapath:
  # Run ferrolb-proxy, so that connections survive node failures and moves. It needs NET_ADMIN and NET_RAW.
  enabled: false
  # If true, pods see a node's address under externalTrafficPolicy: Cluster, as with kube-proxy, and the client's under
  # Local. If false, they see the client's under both. The annotation ferrolb.io/datapath overrides this.
  # Leave it off with Cilium, because it hides clients from Cilium's network policies.
  masquerade: false
  # Set this where Cilium replaces kube-proxy. The proxy then takes steered packets ahead of Cilium, and never
  # masquerades. It gets the capability BPF and the node's directory /sys/fs/bpf/ferrolb.
  cilium: false
  # UDP port of the probes between nodes.
  probePort: 7978
  # Interval of the probes. New connections avoid a failed node within five intervals. Defaults to 40, or to 5 if
  # speaker.failoverProfile is rapid.
  # probeIntervalMs: 40
  # How long a node may be silent before its established connections are reset, from 0 to 60000.
  resetGraceMs: 5000
  # Port of the admin server on 127.0.0.1.
  adminPort: 7983
  # IP address and port that serve /metrics on each node, such as "[::]:7984".
  metricsBind: ""
  # Overrides of the top-level image: repository (including the image's name), tag and digest.
  image: {}
  # Overrides the top-level logLevel.
  logLevel: ""
  podAnnotations: {}
  podLabels: {}
  # By default, one pod is replaced at a time.
  updateStrategy: {}
  extraArgs: []
  extraEnv: []
  # Merged over the chart's security contexts.
  podSecurityContext: {}
  securityContext: {}
  runtimeClassName: ""
  # These four default to the speaker's.
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}
  resources:
    requests: {cpu: 100m, memory: 32Mi}
    limits: {memory: 256Mi}
