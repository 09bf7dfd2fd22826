# Cilium's values in every mode. It replaces kube-proxy, and has neither Envoy nor Hubble.
kubeProxyReplacement: true
k8sServiceHost: 10.250.0.1
k8sServicePort: 6443
ipam: {mode: kubernetes}
ipv6: {enabled: true}
l2announcements: {enabled: true}
l7Proxy: false
envoy: {enabled: false}
hubble: {enabled: false}
rollOutCiliumPods: true
updateStrategy:
  rollingUpdate: {maxUnavailable: 100%}

# `NO_AGENT` in cilium.rs.
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: ferrolb.test/no-cilium, operator: DoesNotExist}]}]

# Without a CPU request, an agent that compiles its programs yields to the other pods.
cni:
  resources: {requests: {cpu: 0}}

# The nodes have imported the images.
image: {useDigest: false, pullPolicy: Never}
operator:
  image: {useDigest: false, pullPolicy: Never}
  replicas: 1
  rollOutPods: true

# The rest keeps Cilium within its node. node_init.rs mounts both file systems. Cilium's own mount would be the root
# of the machine's cgroups, and its socket programs would then apply to every process.
cgroup:
  autoMount: {enabled: false}
bpf:
  autoMount: {enabled: false}
sysctlfix: {enabled: false}
# The chart's lists without SYS_MODULE and SYS_RESOURCE.
securityContext:
  capabilities:
    ciliumAgent: [CHOWN, KILL, NET_ADMIN, NET_RAW, IPC_LOCK, SYS_ADMIN, DAC_OVERRIDE, FOWNER, SETGID, SETUID, SYSLOG]
    cleanCiliumState: [NET_ADMIN, SYS_ADMIN]
