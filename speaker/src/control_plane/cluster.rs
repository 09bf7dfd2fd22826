//! Builds the election's cluster state from the flags and the peers that gossip has found.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::k8s::selector::{Requirement, Selector};
use ferrolb_core::placement::address::Address;
use ferrolb_core::placement::cluster_state::{Advertisement, ClusterState, NodeInfo};
use ferrolb_core::time::Time;

use super::Args;
use super::health::Standing;

/// How long a starting node looks for peers. With an incomplete list, it could take a VIP from a live owner.
const DISCOVERY: Duration = Duration::from_secs(2);

/// How long `--take-over` leaves the VIP to another host. That host may be a node whose pod is about to start, and
/// then no client has to change nodes.
const TAKE_OVER_DELAY: Duration = Duration::from_secs(30);

/// The advertisement with this node's `--interface` patterns.
const CONFIGURED: &str = "configured";

/// The advertisement and label of the other nodes, whose interfaces may have other names.
const PEER: &str = "peer";

/// What this node knows about one VIP.
#[derive(Clone, Debug, Default)]
pub(super) struct Candidacy {
    /// `None` without a link.
    pub(super) node_address: Option<IpAddr>,
    /// False if the API server refuses only that address, or if announcing would cut off a peer's unmapped ports.
    pub(super) is_served: bool,
    pub(super) is_on_interface: bool,
    pub(super) has_unmapped_ports: bool,
    pub(super) move_to: Option<NodeName>,
    pub(super) is_owner: bool,
    /// The VIP is due to return to its previous owner, once that node is back.
    pub(super) is_owed: bool,
}

impl Candidacy {
    const fn can_deliver(&self) -> bool {
        self.node_address.is_some() && self.is_served
    }
}

#[derive(Debug)]
pub(super) struct Cluster {
    node: NodeName,
    patterns: Vec<String>,
    take_over_at: Option<Time>,
    /// Every peer since the start, so that the election remembers the MAC addresses of one that is cut off.
    peers: BTreeSet<NodeName>,
    gossip_address: Option<IpAddr>,
    discovering_until: Option<Time>,
}

impl Cluster {
    pub(super) fn new(node: NodeName, args: &Args, now: Time) -> Self {
        Self {
            node,
            patterns: args.interfaces.clone(),
            take_over_at: args.take_over.then_some(now + TAKE_OVER_DELAY),
            peers: BTreeSet::new(),
            gossip_address: None,
            discovering_until: Some(now + DISCOVERY),
        }
    }

    pub(super) fn add_peers(&mut self, peers: impl IntoIterator<Item = NodeName>) {
        self.peers.extend(peers);
    }

    pub(super) const fn poll_timeout(&self) -> Option<Time> {
        self.discovering_until
    }

    pub(super) fn update(
        &mut self,
        now: Time,
        vips: &BTreeMap<IpAddr, Candidacy>,
        standing: Standing,
    ) -> ClusterState {
        // Gossip starts with the first address, which may come long after the process at boot.
        if self.gossip_address.is_none() {
            self.discovering_until = Some(now + DISCOVERY);
        }
        self.discovering_until.take_if(|until| *until <= now);
        // A new address makes the speaker rejoin.
        let mut addresses = vips.values().filter_map(|candidacy| candidacy.node_address);
        if !addresses
            .clone()
            .any(|address| Some(address) == self.gossip_address)
        {
            self.gossip_address = addresses.next().or(self.gossip_address);
        }
        let own = NodeInfo {
            ready: true,
            internal_ip: self.gossip_address,
            ..NodeInfo::default()
        };
        let peer = NodeInfo {
            ready: true,
            labels: [(PEER.to_owned(), String::new())].into(),
            ..NodeInfo::default()
        };
        let peers = self.peers.iter().map(|name| (name.clone(), peer.clone()));
        let complete = self.discovering_until.is_none();
        // Health is gossiped per node. An overdue owner of one VIP must not attract the other, so it reports itself
        // unhealthy, and keeps its own by leaving its peers out of that election.
        let stays = |it: &Candidacy| it.can_deliver() && it.move_to.is_none() && !it.is_owed;
        let is_keeping = standing == Standing::Overdue
            && complete
            && vips.values().any(|it| !it.is_owner)
            && vips.values().all(|it| !it.is_owner || stays(it))
            && vips.values().any(|it| it.is_owner);
        let mut state = ClusterState {
            complete,
            is_proxy_unhealthy: is_keeping || standing == Standing::Unhealthy,
            are_endpoints_listed: true,
            nodes: peers.chain([(self.node.clone(), own)]).collect(),
            ..ClusterState::default()
        };
        for (vip, candidacy) in vips {
            state.insert(
                *vip,
                self.address(now, candidacy, is_keeping && candidacy.is_owner),
            );
        }
        state
    }

    fn address(&self, now: Time, candidacy: &Candidacy, is_kept: bool) -> Address {
        let advertisement = |name: &str, requirements, interfaces| Advertisement {
            name: name.to_owned(),
            node_selectors: vec![Selector { requirements }],
            interfaces,
            preferred_nodes: Vec::new(),
        };
        let is_peer = || Requirement::Exists(PEER.to_owned());
        // The patterns stay even if they do not select this node, because they also choose the links for gossip.
        let mut requirements = Vec::from_iter((!candidacy.can_deliver()).then(is_peer));
        requirements.extend(is_kept.then(|| Requirement::DoesNotExist(PEER.to_owned())));
        let mut advertisements = vec![advertisement(CONFIGURED, requirements, self.patterns.clone())];
        advertisements.extend((!is_kept).then(|| advertisement(PEER, vec![is_peer()], Vec::new())));
        let takes_over = |at: Time| candidacy.is_on_interface || at <= now && !candidacy.has_unmapped_ports;
        Address::ControlPlane {
            advertisements,
            detects_conflicts: !self.take_over_at.is_some_and(takes_over),
            move_to: candidacy.move_to.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use ferrolb_core::net::interface::Links;
    use ferrolb_core::placement::candidate::EligibilityRules;

    use super::*;
    use crate::control_plane::links::tests::{ip, mk_interface};

    fn mk_cluster(flags: &[&str]) -> Cluster {
        let args = Args::parse_from(["control-plane", "--address=192.0.2.10"].iter().chain(flags));
        Cluster::new("n1".into(), &args, Time::ZERO)
    }

    fn at(own: Option<&str>) -> Candidacy {
        Candidacy {
            node_address: own.map(ip),
            is_served: true,
            ..Candidacy::default()
        }
    }

    fn is_candidate(state: &ClusterState, node: &str, interface: &str) -> bool {
        let links = Links {
            usable: &[mk_interface(2, interface, &["192.0.2.11/24"])],
            away: &[],
        };
        let rules = EligibilityRules::new(state, |_| true);
        rules.interfaces_of(ip("192.0.2.10"), &node.into(), links).is_ok()
    }

    #[test]
    fn discovery_starts_when_the_node_has_an_address() {
        let mut cluster = mk_cluster(&[]);
        let mut is_complete = |millis, own: Option<&str>| {
            let vips = [(ip("192.0.2.10"), at(own))].into();
            cluster
                .update(Time::from_millis(millis), &vips, Standing::Healthy)
                .complete
        };
        assert!(!is_complete(5_000, None));
        assert!(!is_complete(9_000, Some("192.0.2.11")));
        assert!(!is_complete(10_999, Some("192.0.2.11")));
        assert!(is_complete(11_000, Some("192.0.2.11")));
        assert!(is_complete(12_000, None));
    }

    #[test]
    fn interface_flag_does_not_exclude_peers_with_other_names() {
        let mut cluster = mk_cluster(&["--interface=eth0"]);
        cluster.add_peers(["n2".into()]);
        let state = cluster.update(
            Time::ZERO,
            &[(ip("192.0.2.10"), at(Some("192.0.2.11")))].into(),
            Standing::Healthy,
        );
        assert!(is_candidate(&state, "n1", "eth0"));
        assert!(!is_candidate(&state, "n1", "ens18"));
        assert!(is_candidate(&state, "n2", "ens18"));
    }

    #[test]
    fn only_peers_are_candidates_for_a_vip_that_this_node_cannot_deliver() {
        let mut cluster = mk_cluster(&["--interface=eth0"]);
        cluster.add_peers(["n2".into()]);
        let state = cluster.update(
            Time::ZERO,
            &[(ip("192.0.2.10"), at(None))].into(),
            Standing::Healthy,
        );
        let mut advertisements = state.pools.values().flatten();
        assert!(advertisements.any(|it| it.interfaces == ["eth0"]));
        assert!(!is_candidate(&state, "n1", "eth0"));
        assert!(is_candidate(&state, "n2", "eth0"));
    }

    #[test]
    fn an_overdue_owner_of_one_vip_keeps_it_and_attracts_no_other() {
        use Standing::{Healthy, Overdue, Unhealthy};
        // Whether the node reports itself unhealthy, and whether its VIP can move to a peer.
        for (standing, owns_both, is_owed, expected) in [
            (Healthy, false, false, (false, true)),
            (Overdue, false, false, (true, false)),
            (Overdue, true, false, (false, true)),
            (Overdue, false, true, (false, true)),
            (Unhealthy, false, false, (true, true)),
        ] {
            let candidacy = |own, is_owner| Candidacy {
                is_owner,
                is_owed,
                ..at(Some(own))
            };
            let vips = BTreeMap::from([
                (ip("192.0.2.10"), candidacy("192.0.2.11", true)),
                (ip("2001:db8::10"), candidacy("2001:db8::11", owns_both)),
            ]);
            let mut cluster = mk_cluster(&[]);
            cluster.add_peers(["n2".into()]);
            cluster.update(Time::ZERO, &vips, standing);
            let state = cluster.update(Time::ZERO + DISCOVERY, &vips, standing);
            assert!(is_candidate(&state, "n1", "eth0"));
            let found = (state.is_proxy_unhealthy, is_candidate(&state, "n2", "eth0"));
            assert_eq!(found, expected, "{standing:?} {owns_both} {is_owed}");
        }
    }

    #[test]
    fn takes_over_from_another_host_after_a_delay_unless_a_port_would_close() {
        let vip = ip("192.0.2.10");
        for (flags, seconds, is_on_interface, has_unmapped_ports, expected) in [
            (&[][..], 60, true, false, false),
            (&["--take-over"], 0, true, true, true),
            (&["--take-over"], 29, false, false, false),
            (&["--take-over"], 30, false, false, true),
            (&["--take-over"], 60, false, true, false),
        ] {
            let candidacy = Candidacy {
                is_on_interface,
                has_unmapped_ports,
                ..at(Some("192.0.2.11"))
            };
            let state = mk_cluster(flags).update(
                Time::from_millis(seconds * 1_000),
                &[(vip, candidacy)].into(),
                Standing::Healthy,
            );
            assert_eq!(
                !state.claims[&vip].detects_conflicts, expected,
                "{flags:?} {seconds}"
            );
        }
    }

    #[test]
    fn gossip_address_changes_only_when_it_is_replaced() {
        let mut cluster = mk_cluster(&[]);
        for (ipv4, ipv6, expected) in [
            (None, Some("2001:db8::11"), "2001:db8::11"),
            (Some("192.0.2.11"), Some("2001:db8::11"), "2001:db8::11"),
            (None, None, "2001:db8::11"),
            (Some("192.0.2.11"), None, "192.0.2.11"),
        ] {
            let vips = [(ip("192.0.2.10"), at(ipv4)), (ip("2001:db8::10"), at(ipv6))];
            let state = cluster.update(Time::ZERO, &vips.into(), Standing::Healthy);
            assert_eq!(state.nodes[&NodeName::from("n1")].internal_ip, Some(ip(expected)));
        }
    }
}
