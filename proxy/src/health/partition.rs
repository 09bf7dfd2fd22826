//! Decides which nodes stop exchanging steered traffic when a firewall blocks the path between two of them.
//!
//! Only one node has a flow's conntrack entry. If that node is unknown, the packet is passed from node to node in
//! order of address. A blocked path between two nodes breaks this chain for all nodes, so all must skip the same end
//! of it.
//!
//! That end *isolates* itself, and leaves its Services to kube-proxy. It says so in its Lease, the object in which
//! each proxy publishes its state. The other nodes go on steering the Services that have no pod on the isolated node.
//!
//! For example, if n1 can reach neither n2 nor n3, n1 isolates itself at once. If only the path between n1 and n3 is
//! blocked, each waits 5 s to see whether the other isolates itself. Then n3, which has the higher address, does so.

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
    /// `watches_work` is false while the peers' Leases may be outdated.
    pub(super) fn new(
        own_name: &str,
        environment: Environment<'_>,
        paths: &Paths,
        watches_work: bool,
    ) -> Self {
        let Environment { host, members, peers } = environment;
        let has_open_path = has_open_path(environment, paths);
        let mut blocked = BTreeMap::new();
        for member in members {
            if let Some(path) = paths.blocked(member.address) {
                // A cause such as this node's output filter affects the paths to all peers.
                if paths::is_on_this_node(path.cause) {
                    return Self::isolate(path.cause, own_name);
                }
                if !has_open_path || loses_tie_break(host.address, member, path, watches_work) {
                    return Self::isolate(path.cause, member.name);
                }
                blocked.insert(member.address, fallback(path.cause, member.name));
            } else if let Some(cause) = reported_isolation(member)
                && peers
                    .get(&member.address)
                    .is_some_and(|state| may_run_proxy(*state))
            {
                // This node's path to the peer is not blocked, but the peer has isolated itself, so all nodes skip it.
                blocked.insert(member.address, fallback(cause, member.name));
            }
        }
        Self {
            isolated: None,
            blocked,
        }
    }

    /// Isolates this node. `blamed_node` is named in the Services' conditions.
    pub(super) fn isolate(cause: Cause, blamed_node: &str) -> Self {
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
/// The path to a silent peer cannot be tested, so it stays marked as open if it was open before. That mark is trusted
/// while at most one path is blocked. Several blocked paths suggest a new firewall on this node, which would block the
/// untested path too.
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
fn loses_tie_break(own_address: IpAddr, peer: &Member<'_>, path: Blocked, watches_work: bool) -> bool {
    if reported_isolation(peer).is_some() {
        return false;
    }
    // The peer may have isolated itself in a Lease update that has not arrived yet. So wait until the watches work and
    // the path is *settled*: blocked for 5 s.
    if !watches_work || !path.is_settled {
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

#[cfg(test)]
mod tests {
    use ferrolb_core::net::address::Family::V4;
    use ferrolb_crds::datapath::{FamilyDetails, StepDown};

    use super::PeerState::{Down, Up};
    use super::*;
    use crate::rules::plan::fixtures;

    const CAUSE: Cause = Cause::StatefulFirewall;
    const JUST_BLOCKED: Blocked = Blocked {
        cause: CAUSE,
        is_settled: false,
    };
    const LONG_BLOCKED: Blocked = Blocked {
        cause: CAUSE,
        is_settled: true,
    };

    /// What n1 knows about the nodes n0 to n3, whose addresses ascend.
    struct View {
        paths: Paths,
        states: [PeerState; 4],
        leases: [FamilyDetails; 4],
        watches_work: bool,
    }

    fn address(node: usize) -> IpAddr {
        fixtures::address(V4, 0, node)
    }

    impl View {
        /// The paths to `blocked_peers` are in the state `path`, and the others are open.
        fn new(blocked_peers: &[usize], path: Blocked) -> Self {
            let mut paths = Paths::default();
            for peer in [0, 2, 3] {
                paths.set(address(peer), blocked_peers.contains(&peer).then_some(path));
            }
            Self {
                paths,
                states: [Up; 4],
                leases: Default::default(),
                watches_work: true,
            }
        }

        fn partition(&self) -> Partition {
            let names = ["n0", "n1", "n2", "n3"];
            let member = |node: usize| Member::new(names[node], address(node), Some(&self.leases[node]));
            let environment = Environment {
                host: &fixtures::host(V4, 1),
                members: &[0, 1, 2, 3].map(member),
                peers: &fixtures::peers(V4, 1, &self.states),
            };
            Partition::new("n1", environment, &self.paths, self.watches_work)
        }

        fn is_isolated(&self) -> bool {
            self.partition().isolated.is_some()
        }

        fn skips(&self, peer: usize) -> bool {
            self.partition().blocked.contains_key(&address(peer))
        }
    }

    #[test]
    fn isolates_itself_at_once_without_an_open_path_or_for_a_local_cause() {
        assert!(View::new(&[0, 2, 3], JUST_BLOCKED).is_isolated());
        let cause = Cause::OutputFilter;
        let view = View::new(
            &[2],
            Blocked {
                cause,
                ..JUST_BLOCKED
            },
        );
        assert_eq!(view.partition().isolated, Some(fallback(cause, "n1")));
    }

    #[test]
    fn the_end_with_the_higher_address_isolates_itself_after_waiting() {
        assert!(View::new(&[0], JUST_BLOCKED).skips(0));
        assert!(View::new(&[0], LONG_BLOCKED).is_isolated());
        assert!(View::new(&[2], LONG_BLOCKED).skips(2));
    }

    #[test]
    fn keeps_steering_if_the_other_end_may_have_isolated_itself() {
        let mut view = View::new(&[0], LONG_BLOCKED);
        view.watches_work = false;
        assert!(view.skips(0));
        view.watches_work = true;
        view.leases[0].all = Some(StepDown::new(Step::KubeProxy, CAUSE, "n1"));
        assert!(view.skips(0));
    }

    #[test]
    fn skips_an_isolated_peer_only_while_its_proxy_may_run() {
        let mut view = View::new(&[], JUST_BLOCKED);
        view.leases[3].all = Some(StepDown::new(Step::KubeProxy, CAUSE, "n2"));
        assert!(view.skips(3));
        view.states[3] = Down;
        assert!(!view.skips(3));
    }

    #[test]
    fn an_open_path_to_a_silent_peer_counts_unless_several_are_blocked() {
        let mut view = View::new(&[0], JUST_BLOCKED);
        view.states = [Up, Up, Down, Down];
        assert!(!view.is_isolated());
        let mut view = View::new(&[0, 2], JUST_BLOCKED);
        assert!(!view.is_isolated());
        view.states[3] = Down;
        assert!(view.is_isolated());
    }
}
