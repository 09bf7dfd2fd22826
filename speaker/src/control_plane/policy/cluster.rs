//! Builds the election's cluster state from the flags and the peers that gossip has found.
//!
//! The election normally reads Nodes and claims from the API server, which the control plane VIP cannot depend on.
//! Here every peer becomes a Ready Node, and the local API server's health takes the place of the service proxy's.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::placement::address::Address;
use ferrolb_core::placement::cluster_state::{Advertisement, ClusterState, NodeInfo};
use ferrolb_core::time::Time;

use crate::control_plane::Args;

/// How long a starting node looks for peers. With an incomplete list, it could take a VIP from a live owner.
const DISCOVERY: Duration = Duration::from_secs(2);

/// How long `--take-over` leaves the VIP to another host that answers for it. Suppose that kube-vip holds the VIP on
/// n1, and FerroLB starts on n2 first. If n1's pod starts within this time, n1 keeps the VIP and its clients.
pub(super) const TAKE_OVER_DELAY: Duration = Duration::from_secs(30);

/// The name of the only advertisement, which has this node's `--interface` patterns.
const CONFIGURED: &str = "configured";

/// What this node knows about one VIP.
#[derive(Clone, Debug, Default)]
pub(super) struct Candidacy {
    /// This node's address on the VIP's link; `None` without a link.
    pub(super) node_address: Option<IpAddr>,
    /// Another program, such as kube-vip or keepalived, has put the VIP on an interface of this node.
    pub(super) is_on_interface: bool,
    /// Another program listens on ports of the VIP itself, which FerroLB's rules would not serve.
    pub(super) has_unmapped_ports: bool,
    /// The node that should get the VIP, regardless of the election's ranking.
    pub(super) move_to: Option<NodeName>,
}

#[derive(Debug)]
pub(super) struct Cluster {
    node: NodeName,
    /// The values of `--interface`.
    patterns: Vec<String>,
    /// When [`TAKE_OVER_DELAY`] ends; `None` without `--take-over`.
    take_over_at: Option<Time>,
    /// Every peer since the start, so that the election remembers the MAC addresses of one that is cut off.
    peers: BTreeSet<NodeName>,
    gossip_address: Option<IpAddr>,
    /// When the search for peers ends; `None` afterward. Until then the state is marked incomplete.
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
        is_healthy: bool,
    ) -> ClusterState {
        // At boot, the node may get its first address long after this process starts. Gossip needs that address, so
        // keep restarting the search for peers until then.
        if self.gossip_address.is_none() {
            self.discovering_until = Some(now + DISCOVERY);
        }
        self.discovering_until.take_if(|until| *until <= now);
        // Keep the gossip address while the node has it, because a new one makes the speaker rejoin.
        let mut addresses = vips.values().filter_map(|candidacy| candidacy.node_address);
        let has_gossip_address = addresses
            .clone()
            .any(|address| Some(address) == self.gossip_address);
        if !has_gossip_address {
            self.gossip_address = addresses.next().or(self.gossip_address);
        }
        let own = NodeInfo {
            ready: true,
            internal_ip: self.gossip_address,
            ..NodeInfo::default()
        };
        let peer = NodeInfo {
            ready: true,
            ..NodeInfo::default()
        };
        let peers = self.peers.iter().map(|name| (name.clone(), peer.clone()));
        let mut state = ClusterState {
            complete: self.discovering_until.is_none(),
            is_proxy_unhealthy: !is_healthy,
            are_endpoints_listed: true,
            nodes: peers.chain([(self.node.clone(), own)]).collect(),
            ..ClusterState::default()
        };
        for (vip, candidacy) in vips {
            state.insert(*vip, self.address(now, candidacy));
        }
        state
    }

    /// Whether this node may announce the VIP although another host answers for it.
    fn takes_over(&self, now: Time, candidacy: &Candidacy) -> bool {
        let Some(take_over_at) = self.take_over_at else {
            return false;
        };
        if candidacy.is_on_interface {
            // The clients already use this node.
            return true;
        }
        take_over_at <= now && !candidacy.has_unmapped_ports
    }

    fn address(&self, now: Time, candidacy: &Candidacy) -> Address {
        let advertisement = Advertisement {
            name: CONFIGURED.to_owned(),
            node_selectors: Vec::new(),
            interfaces: self.patterns.clone(),
            preferred_nodes: Vec::new(),
        };
        Address::ControlPlane {
            advertisements: vec![advertisement],
            detects_conflicts: !self.takes_over(now, candidacy),
            move_to: candidacy.move_to.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::control_plane::links::tests::ip;

    fn mk_cluster(flags: &[&str]) -> Cluster {
        let args = Args::parse_from(["control-plane", "--address=192.0.2.10"].iter().chain(flags));
        Cluster::new("n1".into(), &args, Time::ZERO)
    }

    fn at(own: Option<&str>) -> Candidacy {
        Candidacy {
            node_address: own.map(ip),
            ..Candidacy::default()
        }
    }

    #[test]
    fn discovery_starts_when_the_node_has_an_address() {
        let mut cluster = mk_cluster(&[]);
        let mut is_complete = |millis, own: Option<&str>| {
            let vips = [(ip("192.0.2.10"), at(own))].into();
            cluster.update(Time::from_millis(millis), &vips, true).complete
        };
        assert!(!is_complete(5_000, None));
        assert!(!is_complete(9_000, Some("192.0.2.11")));
        assert!(!is_complete(10_999, Some("192.0.2.11")));
        assert!(is_complete(11_000, Some("192.0.2.11")));
        assert!(is_complete(12_000, None));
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
                true,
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
            let state = cluster.update(Time::ZERO, &vips.into(), true);
            assert_eq!(state.nodes[&NodeName::from("n1")].internal_ip, Some(ip(expected)));
        }
    }
}
