//! The rules for VIPs that arrive through a router.
//!
//! A router that drops invalid packets must see both directions of a connection. A client on the nodes' LAN would get
//! its replies directly, and after an ICMP redirect also send directly. The node therefore passes both on to the router.
//!
//! That drops the original packet, which TCP takes as a failure to send if the server runs on the node itself. The
//! traffic of pods on the host network therefore takes the same way as with kube-proxy.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::rules::Action::{Accept, Drop, Jump, Return};
use crate::rules::Statement::{
    Action, Deselect, DestinationIn, Enter, Forward, FromOutside, FromRouted, FromVip, In, LeavesBy,
    LeavesWith, NotIn, Remove, Select, SourceIn, Tracked, Translated, Ttl,
};
use crate::rules::{Chain, Key, Phase, Rule, Ruleset, Set, Value};
use crate::steering::{Host, Permit, Routed, ServicePort, Steering};

/// The TTLs that hosts start with. A packet that still has one has passed no router.
const INITIAL_TTLS: [u8; 3] = [64, 128, 255];

const PERMIT: Permit = Permit::Established;

/// Extends a ruleset that has the shared chains.
pub(super) fn add(ruleset: &mut Ruleset, steering: Steering<'_>) {
    let Steering {
        host, routed, ports, ..
    } = steering;
    if routed.vips.is_empty() {
        return;
    }
    for vip in &routed.vips {
        ruleset.insert(Set::Routed, Key::Address(*vip), Value::None);
    }
    ruleset.chains.insert(Chain::Forward, drop_unserved(host, routed));
    // An entry node without a pod gets no notices, so its record may name a former holder that only relayed the flow.
    let outdated = [
        vec![
            In(Set::Routed),
            Select(Set::Connections),
            NotIn(Set::Holders),
            Remove(Set::Connections),
            Remove(Set::Recent),
        ],
        vec![Deselect],
    ];
    ruleset
        .chains
        .entry(Chain::Follow)
        .or_default()
        .splice(..0, outdated);
    let Some(router) = routed.router else {
        return;
    };
    // An IPv4 router drops packets with its own source address, so its LAN address must be known to exempt them.
    let returns_requests = router.is_ipv6() || host.primary.subnet(router).is_some();
    let from_lan = returns_requests.then(|| from_lan(router, ports));
    ruleset
        .chains
        .insert(Chain::FromLan, from_lan.unwrap_or_default());
    for subnet in host.primary.addresses.iter().map(IpNet::trunc) {
        let request = vec![
            SourceIn(subnet),
            In(Set::Routed),
            In(Set::Permit(PERMIT)),
            Action(Jump(Chain::FromLan)),
        ];
        // The forwarded copy is not tracked.
        let reply = vec![
            DestinationIn(subnet),
            FromRouted,
            FromVip,
            Tracked,
            FromOutside,
            LeavesWith(PERMIT),
            Forward(router),
        ];
        ruleset
            .chains
            .entry(Chain::Follow)
            .or_default()
            .insert(0, request);
        ruleset.chains.entry(Chain::Postrouting).or_default().push(reply);
    }
}

/// Drops what no Service has taken, which would circle between the node and the router.
fn drop_unserved(host: &Host, routed: &Routed) -> Vec<Rule> {
    let destinations = routed
        .aggregates
        .iter()
        .copied()
        .map(DestinationIn)
        .chain([In(Set::Routed)]);
    let drop = |to| {
        vec![
            LeavesBy(host.primary.index),
            to,
            In(Set::Permit(PERMIT)),
            Action(Drop),
        ]
    };
    let served = vec![Translated, Action(Accept)];
    std::iter::once(served).chain(destinations.map(drop)).collect()
}

/// Forwards direct requests to the router, unless the router is the client.
fn from_lan(router: IpAddr, ports: &[ServicePort]) -> Vec<Rule> {
    let is_on_host = |port: &&ServicePort| port.endpoints.iter().any(|pod| pod.address.ip() == pod.node);
    let vips = BTreeSet::from_iter(ports.iter().filter(is_on_host).map(|port| port.frontend.vip));
    let on_host = vips
        .into_iter()
        .map(|vip| vec![DestinationIn(vip.into()), Action(Return)]);
    let own = vec![SourceIn(router.into()), Action(Return)];
    let direct = INITIAL_TTLS.map(|ttl| vec![Ttl(ttl..=ttl), Enter(Phase::ToRouter), Forward(router)]);
    std::iter::once(own).chain(on_host).chain(direct).collect()
}
