//! Configures a node's kube-proxy and waits for its rules.

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::node::Node;
use super::timers::Timers;
use crate::lab::eventually::eventually;
use crate::lab::home::Home;
use crate::lab::network::{NodeAddresses, POD_NETWORKS};
use crate::timeouts::RECONCILE;

/// How kube-proxy programs the kernel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum ProxyMode {
    /// nftables: upstream's choice for new clusters.
    #[default]
    Nftables,
    /// iptables: what most clusters run.
    Iptables,
    /// IPVS, for guests.
    #[value(skip)]
    Ipvs {
        /// Such as `rr`.
        scheduler: &'static str,
        /// Keeps the kernel from answering ARP for every VIP.
        strict_arp: bool,
    },
}

impl ProxyMode {
    fn settings(self, timers: Timers) -> String {
        let periods = timers.kube_proxy();
        match self {
            Self::Nftables => format!("mode: nftables\nnftables: {{{periods}}}"),
            Self::Iptables => format!("mode: iptables\niptables: {{{periods}}}"),
            Self::Ipvs {
                scheduler,
                strict_arp,
            } => {
                format!("mode: ipvs\nipvs: {{{periods}, scheduler: {scheduler}, strictARP: {strict_arp}}}")
            }
        }
    }
}

/// Writes the configuration of one node's kube-proxy; returns its path.
pub(crate) fn configure(
    home: &Home,
    node: NodeAddresses,
    mode: ProxyMode,
    timers: Timers,
) -> Result<PathBuf> {
    let path = home.path(&format!("kube-proxy-{}.yaml", node.name()));
    let text = format!(
        "\
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
{mode}
hostnameOverride: {name}
bindAddress: {address}
nodePortAddresses: [primary]
clusterCIDR: {POD_NETWORKS}
detectLocalMode: ClusterCIDR
healthzBindAddress: 0.0.0.0:10256
metricsBindAddress: 127.0.0.1:10249
clientConnection: {{kubeconfig: {kubeconfig}}}
# Neither the size of the connection table nor the OOM score can be set from inside a namespace.
oomScoreAdj: 0
conntrack: {{maxPerCore: 0, min: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}}
",
        mode = mode.settings(timers),
        name = node.name(),
        address = node.lan().ipv4(),
        kubeconfig = home.pki("kube-proxy.kubeconfig").display(),
    );
    fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(path)
}

impl Node {
    /// Waits until this node's kube-proxy has rules for the VIPs. Until then, the node's requests go through the
    /// owner, and the server sees the owner's address.
    pub async fn wait_forwards(&self, vips: &[IpAddr]) -> Result<()> {
        let host = self.as_host()?;
        // A pod on this node sees its gateway.
        let (lan, gateway) = (self.lan(), self.addresses.pod(1));
        let own: [IpAddr; 4] = [
            lan.ipv4().into(),
            lan.ipv6().into(),
            gateway.0.into(),
            gateway.1.into(),
        ];
        for vip in vips {
            eventually(
                RECONCILE,
                &format!("{} forwards {vip}", self.name()),
                async || {
                    let client = host.http_get(*vip, 80).await?.client.ip().to_canonical();
                    ensure!(own.contains(&client), "forwarded by {client}");
                    Ok(())
                },
            )
            .await?;
        }
        Ok(())
    }
}
