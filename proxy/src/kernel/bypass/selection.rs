//! Decides which frontends and clients the bypass program takes from Cilium.
//!
//! With kube-proxy, a flow that the rules do not take just meets the next nftables chain. A packet that has skipped
//! Cilium cannot go back to it, so the program must know in advance which new flows the rules will take.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ferrolb_crds::datapath::Step;

use crate::steering::{Frontend, ServicePort, Steering, Subject};

/// The number of TCP connections and fragmented datagrams whose way the program remembers.
pub(super) const MAX_FLOWS: u32 = 65_536;

/// For how many further records a newly listed frontend leaves unrecorded connections to Cilium. Until then, the map
/// cannot have evicted a record of that frontend, so an unrecorded connection must be older than the listing.
pub(super) const ADOPTION_RECORDS: u64 = MAX_FLOWS as u64 / 4;

/// What the program does with the unrecorded flows of one frontend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Treatment {
    pub(super) steers_new_flows: bool,
    /// Until the record count reaches this value, an unrecorded TCP connection is taken to be Cilium's.
    pub(super) adopts_until: u64,
}

#[derive(Default)]
pub(super) struct Selection {
    pub(super) frontends: BTreeMap<Frontend, Treatment>,
    /// The clients that are left to Cilium, each with the peers that must learn when it is active.
    pub(super) fallback_clients: BTreeMap<Subject, Vec<IpAddr>>,
}

impl Selection {
    /// `previous` returns a frontend's treatment so far, and `record_count` is the program's current one.
    pub(super) fn new(
        steering: Steering<'_>,
        previous: impl Fn(Frontend) -> Option<Treatment>,
        record_count: u64,
    ) -> Self {
        let mut frontends = BTreeMap::new();
        let mut fallback_clients = BTreeMap::new();
        for port in steering.ports {
            let frontend = port.frontend;
            let adopts_until = if may_have_entered_elsewhere(steering, port) {
                0
            } else {
                previous(frontend).map_or(record_count + ADOPTION_RECORDS, |known| known.adopts_until)
            };
            let treatment = Treatment {
                steers_new_flows: steers_new_flows(steering, port),
                adopts_until,
            };
            frontends.insert(frontend, treatment);
            for (&client, &step) in &port.client_steps {
                if step == Step::KubeProxy {
                    fallback_clients.insert(Subject { frontend, client }, port.audience.clone());
                }
            }
        }
        Self {
            frontends,
            fallback_clients,
        }
    }
}

/// Whether the rules have a node for the port's new flows.
fn steers_new_flows(steering: Steering<'_>, port: &ServicePort) -> bool {
    let usable = steering.usable(port);
    !port.is_fallback() && usable.iter().any(|pod| steering.priority(pod.node).is_some())
}

/// Whether a steered connection may have begun on another node, and so lack a record here.
fn may_have_entered_elsewhere(steering: Steering<'_>, port: &ServicePort) -> bool {
    // This node may be the one that is cut off, and would then not learn that its VIPs have moved.
    let peers = steering.peers;
    if !peers.is_empty() && peers.values().all(|state| state.is_silent()) {
        return true;
    }
    match port.owner {
        Some(owner) => owner != steering.host.address,
        // Either BGP spreads the flows over the nodes, or Cilium still announces the VIP.
        None => port.arrives_at_endpoints || steering.routed.vips.contains(&port.frontend.vip),
    }
}
