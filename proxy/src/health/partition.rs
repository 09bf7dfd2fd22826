//! Decides which nodes stop exchanging steered traffic when a firewall blocks the path between two of them.
//!
//! A packet of an unknown flow is passed from node to node in search of its conntrack entry, so all nodes must skip the
//! same ones. One end of each blocked path therefore *isolates* itself: it leaves its Services to kube-proxy, and says
//! so in its Lease. The other nodes go on steering the Services that have no pod on it.
//!
//! For example, if n1 can reach neither n2 nor n3, n1 isolates itself at once. If only the path between n1 and n3 is
//! blocked, both wait 5 s for the other's report. Then n3, which has the higher address, isolates itself.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ferrolb_crds::datapath::{Cause, Step};

use super::Environment;
use super::paths::{self, Blocked, Paths};
use crate::cluster::Member;
use crate::steering::Lowered;
use crate::steering::peers::PeerState;

#[derive(Default)]
pub(crate) struct Partition {
    /// Why this node is isolated, if it is.
    pub(crate) isolated: Option<Lowered>,
    /// The peers that this node skips, each with the reason. Empty if this node is isolated.
    pub(crate) blocked: BTreeMap<IpAddr, Lowered>,
}

impl Partition {
    /// `is_current` is false while the peers' Leases may be outdated.
    pub(super) fn new(own_name: &str, environment: Environment<'_>, paths: &Paths, is_current: bool) -> Self {
        let Environment { host, members, peers } = environment;
        let has_open_path = has_open_path(environment, paths);
        let mut blocked = BTreeMap::new();
        for member in members {
            if let Some(path) = paths.blocked(member.address) {
                if paths::is_local(path.cause) {
                    return Self::isolate(path.cause, own_name);
                }
                if !has_open_path || loses_tie_break(host.address, member, path, is_current) {
                    return Self::isolate(path.cause, member.name);
                }
                blocked.insert(member.address, fallback(path.cause, member.name));
            } else if let Some(cause) = reported_isolation(member)
                && peers
                    .get(&member.address)
                    .is_some_and(|state| may_run_proxy(*state))
            {
                blocked.insert(member.address, fallback(cause, member.name));
            }
        }
        Self {
            isolated: None,
            blocked,
        }
    }

    /// Isolates this node. `blamed_node` is named in the Services' conditions.
    fn isolate(cause: Cause, blamed_node: &str) -> Self {
        Self {
            isolated: Some(fallback(cause, blamed_node)),
            blocked: BTreeMap::new(),
        }
    }
}

/// Whether a peer's proxy may be running. Otherwise its Lease is outdated.
const fn may_run_proxy(state: PeerState) -> bool {
    use PeerState::{Absent, Down, Expired, Unreachable};

    !matches!(state, Absent | Down | Expired | Unreachable)
}

/// Whether steered traffic passes between this node and any peer.
///
/// The path to a silent peer keeps the state that it last had. That old result is ignored if several paths are blocked.
fn has_open_path(environment: Environment<'_>, paths: &Paths) -> bool {
    let nodes = || environment.members.iter().map(|member| member.address);
    let blocked_paths = nodes().filter_map(|node| paths.blocked(node)).count();
    let is_silent = |node| {
        environment
            .peers
            .get(&node)
            .is_some_and(|state| state.is_silent())
    };
    nodes()
        .filter(|node| paths.is_open(*node))
        .any(|node| blocked_paths <= 1 || !is_silent(node))
}

/// Whether this node is the end of a blocked path that isolates itself, although it has other, open paths.
fn loses_tie_break(own_address: IpAddr, peer: &Member<'_>, path: Blocked, is_current: bool) -> bool {
    if reported_isolation(peer).is_some() {
        return false;
    }
    // The peer's report of its isolation may still be on its way.
    if !is_current || !path.is_settled {
        return false;
    }
    own_address > peer.address
}

/// Why a node is isolated, according to its Lease.
fn reported_isolation(member: &Member<'_>) -> Option<Cause> {
    let details = member.details?;
    details.all.as_ref().map(|step_down| step_down.cause)
}

fn fallback(cause: Cause, blamed_node: &str) -> Lowered {
    Lowered::new(Step::KubeProxy, cause, Some(blamed_node))
}
