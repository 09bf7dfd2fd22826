//! What the election and the announcer need to run, whichever command line it comes from.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::membership::Detection;
use ferrolb_core::responder::burst::Pacing;

use crate::args::{Args, Peer};
use crate::proxy_health::ProxyHealthUrl;

pub(crate) struct Settings {
    pub(crate) node: NodeName,
    /// The failover profile.
    pub(crate) detection: Detection,
    pub(crate) gossip_bind: SocketAddr,
    pub(crate) gossip_advertise: Option<Peer>,
    pub(crate) node_ip: Option<IpAddr>,
    pub(crate) seeds: BTreeSet<SocketAddr>,
    pub(crate) key_file: PathBuf,
    /// What to do if the key file is missing.
    pub(crate) key_advice: String,
    pub(crate) state_file: Option<PathBuf>,
    pub(crate) proxy_health_url: Option<ProxyHealthUrl>,
    pub(crate) admin_bind: SocketAddr,
    pub(crate) metrics_bind: Option<SocketAddr>,
    /// The rate limit and refresh interval of gratuitous ARP and unsolicited NA packets.
    pub(crate) pacing: Pacing,
    pub(crate) answers_pings: bool,
    /// Whether speakers test each other's VIPs with ARP, NDP and TCP SYNs.
    pub(crate) checks_addresses: bool,
    pub(crate) max_interfaces: usize,
}

impl Settings {
    /// The settings of the speaker for Services.
    pub(crate) fn new(args: &Args, detection: Detection) -> Self {
        Self {
            node: args.node_name.clone(),
            detection,
            gossip_bind: args.gossip_bind,
            gossip_advertise: args.gossip_advertise,
            node_ip: args.node_ip,
            seeds: args.static_seeds(),
            key_file: args.gossip_key_file.clone(),
            key_advice: format!(
                "it holds the secret that all speakers share, which in Kubernetes is the key \"key\" of the Secret \
                 ferrolb-gossip in the namespace {}",
                args.client.namespace
            ),
            state_file: None,
            proxy_health_url: args.proxy_health_url.clone(),
            admin_bind: args.admin.admin_bind,
            metrics_bind: args.metrics_bind,
            pacing: args.pacing(),
            answers_pings: args.answer_ping,
            checks_addresses: true,
            max_interfaces: args.max_interfaces.get(),
        }
    }
}
