//! The configuration file of `kubeadm init`.

use std::net::SocketAddr;

use crate::lab::network::SERVICE_NETWORKS;

/// Without a `podSubnet`, because the lab assigns the pod CIDRs itself.
pub(super) fn cluster_configuration(version: &str, endpoint: SocketAddr) -> String {
    format!(
        r#"
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: {version}
controlPlaneEndpoint: "{endpoint}"
networking: {{serviceSubnet: "{SERVICE_NETWORKS}"}}
# No test resolves names, and kube-proxy runs as a process.
dns: {{disabled: true}}
proxy: {{disabled: true}}
controllerManager:
  extraArgs:
  - {{name: node-monitor-grace-period, value: 15s}}
  - {{name: node-monitor-period, value: 1s}}
etcd:
  local:
    # All members share the CPUs with API servers that are starting.
    extraArgs:
    - {{name: heartbeat-interval, value: "250"}}
    - {{name: election-timeout, value: "2500"}}
"#
    )
}
