//! Planner inputs for tests. Nodes are numbered from 0.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family;

use ferrolb_crds::datapath::Step;

use crate::steering::peers::{PeerState, Peers};
use crate::steering::{Endpoint, Frontend, Host, Interface, Protocol, ServicePort};

pub(crate) fn address(family: Family, network: u8, number: usize) -> IpAddr {
    let number = number as u16 + 1;
    match family {
        Family::V4 => [10, network, (number >> 8) as u8, number as u8].into(),
        Family::V6 => [0xfd00, network.into(), 0, 0, 0, 0, 0, number].into(),
    }
}

pub(crate) fn host(family: Family, node: usize) -> Host {
    Host {
        address: address(family, 0, node),
        primary: Interface {
            name: "lo".to_owned(),
            index: 1,
            has_carrier: true,
            addresses: Vec::new(),
        },
        secondary: Vec::new(),
        away: Vec::new(),
        exits: vec![1],
        unproven_exit: None,
        nodes: (0..3).map(|node| address(family, 0, node)).collect(),
        checkers: (0..3).map(|node| address(family, 0, node)).collect(),
        masquerade_mark: 0x4000,
        probe_port: 7978,
        heartbeat_timeout: Duration::from_millis(420),
        is_tracking_loose: true,
        has_ipvs: true,
        has_cilium: false,
        bypasses_cilium: false,
    }
}

/// A node's peers, given the state of every node.
pub(crate) fn peers(family: Family, node: usize, states: &[PeerState]) -> Peers {
    let others = states.iter().enumerate().filter(|(other, _)| *other != node);
    others
        .map(|(other, state)| (address(family, 0, other), *state))
        .collect()
}

/// Port 80 of a Service that has so many pods on each node.
pub(crate) fn port(family: Family, service: usize, pods: &[usize]) -> ServicePort {
    let nodes = pods
        .iter()
        .enumerate()
        .flat_map(|(node, count)| vec![node; *count]);
    let endpoint = |(pod, node)| Endpoint {
        address: SocketAddr::new(address(family, 2, pod), 8080),
        node: address(family, 0, node),
        is_ready: true,
        is_failing: false,
        is_new: false,
    };
    ServicePort {
        frontend: Frontend {
            vip: address(family, 1, service),
            protocol: Protocol::Tcp,
            port: 80,
        },
        service: service.to_string(),
        best_step: Step::Direct,
        step: Step::Direct,
        client_steps: [].into(),
        also_searches_firewalled_nodes: false,
        tracking_nodes: Vec::from_iter(
            (0..pods.len())
                .filter(|node| pods[*node] > 0)
                .map(|node| address(family, 0, node)),
        ),
        audience: Vec::new(),
        owner: None,
        is_dns: false,
        affinity: None,
        arrives_at_endpoints: false,
        sources: Vec::new(),
        endpoints: nodes.enumerate().map(endpoint).collect(),
    }
}
