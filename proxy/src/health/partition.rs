//! Derives from the blocked paths which nodes exchange steered traffic.
//!
//! A search goes from node to node, so all nodes must leave out the same ones. One end of each blocked path therefore
//! isolates itself and says so in its Lease. That is the node without any open path, or else the one with the higher
//! address. The other nodes go on steering the Services that have no pod on it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ferrolb_crds::datapath::Step;

use super::paths::{self, Paths};
use crate::cluster::Member;
use crate::steering::Host;
use crate::steering::Lowered;
use crate::steering::peers::{PeerState, Peers};

#[derive(Default)]
pub(crate) struct Partition {
    /// Why this node leaves all Services to kube-proxy.
    pub(crate) isolated: Option<Lowered>,
    /// Otherwise, the peers that it leaves out.
    pub(crate) blocked: BTreeMap<IpAddr, Lowered>,
}

impl Partition {
    /// `is_current` is false while the peers' Leases may be outdated.
    pub(super) fn new(
        (node, host): (&str, &Host),
        members: &[Member<'_>],
        (peers, paths): (&Peers, &Paths),
        is_current: bool,
    ) -> Self {
        let addresses = || members.iter().map(|member| member.address);
        let several_are_blocked = addresses().filter_map(|via| paths.blocked(via)).count() > 1;
        // The path to a silent peer was open when it was last probed. That outweighs only a single blocked one.
        let is_outweighed =
            |via| several_are_blocked && peers.get(&via).is_some_and(|state| state.is_silent());
        let has_open_path = addresses().any(|via| paths.is_open(via) && !is_outweighed(via));
        let mut blocked = BTreeMap::new();
        for member in members {
            let lowered = |cause, node| Lowered::new(Step::KubeProxy, cause, Some(node));
            let reported = member.details.and_then(|details| details.all.as_ref());
            if let Some(path) = paths.blocked(member.address) {
                let is_local = paths::is_local(path.cause);
                let yields =
                    reported.is_none() && is_current && path.is_settled && member.address < host.address;
                if is_local || !has_open_path || yields {
                    return Self {
                        isolated: Some(lowered(path.cause, if is_local { node } else { member.name })),
                        blocked: BTreeMap::new(),
                    };
                }
                blocked.insert(member.address, lowered(path.cause, member.name));
            } else if let Some(reported) = reported
                && peers.get(&member.address).is_some_and(|state| counts(*state))
            {
                blocked.insert(member.address, lowered(reported.cause, member.name));
            }
        }
        Self {
            isolated: None,
            blocked,
        }
    }
}

/// The Lease of a node without a proxy is outdated.
const fn counts(state: PeerState) -> bool {
    use PeerState::{Absent, Down, Expired, Unreachable};

    !matches!(state, Absent | Down | Expired | Unreachable)
}
