//! The rules for *routed* VIPs: those outside the nodes' subnets, which a BGP router sends to the nodes.
//!
//! A router with a stateful firewall drops a connection's packets as invalid unless it sees both directions. That is a
//! problem for a client on the nodes' own LAN. Its requests go through the router, but a node would reply to it
//! directly. After an ICMP redirect, its requests bypass the router too. These rules send such replies and requests
//! through the router.
//!
//! Pods on the host network are exempt, and their traffic takes the same way as with kube-proxy. The statement
//! `Forward` works by sending a copy and dropping the original. Such a pod's replies come from the node's own TCP
//! stack, which would take that drop as a failure to send.
//!
//! For example, 192.168.1.50 connects to the VIP 10.9.0.1. A request that arrives with the TTL 64 has bypassed the
//! router, so the node sends it there, and steers it when it comes back with a lower TTL. The pod's reply goes to the
//! router too.
//!
//! Each rule runs from left to right until a statement does not match.
//!
//! [Glossary](ferrolb_core::glossary): permit.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use super::terms::{ACCEPT, DROP, RETURN, jump};
use crate::rules::Statement::{
    Deselect, DestinationIn, Enter, Forward, FromOutside, FromRouted, FromVip, In, LeavesBy, LeavesWith,
    NotIn, Remove, Select, SourceIn, Tracked, Translated, Ttl,
};
use crate::rules::{Chain, Key, Phase, Rule, Ruleset, Set, Value};
use crate::steering::{Host, Permit, Routed, ServicePort, Steering};

/// The TTLs that hosts start with. A packet that still has one has passed no router.
const INITIAL_TTLS: [u8; 3] = [64, 128, 255];

/// The rules that redirect or drop packets need this permit, so that they stop working after an uninstall.
const PERMIT: Permit = Permit::Established;

/// Amends a ruleset that already has the main chains.
pub(super) fn add(ruleset: &mut Ruleset, steering: Steering<'_>) {
    let Steering { host, routed, .. } = steering;
    if routed.vips.is_empty() {
        return;
    }
    for vip in &routed.vips {
        ruleset.insert(Set::Routed, Key::Address(*vip), Value::None);
    }
    ruleset.chains.insert(Chain::Forward, drop_unserved(host, routed));
    ruleset
        .rules_mut(Chain::Follow)
        .splice(..0, forget_outdated_record());
    if let Some(router) = routed.router {
        keep_lan_clients_on_router(ruleset, steering, router);
    }
}

/// Removes a connection's cached node, if that node no longer has flows of the Service port.
///
/// The maps `Connections` and `Recent` cache the node of each connection, and the chain `Follow` forwards by them.
/// `Select` looks that node up for the statements after it, and `Deselect` clears the result.
///
/// The router may send packets to a node without a pod, say n1. The peers do not tell n1 where connections are, so n1
/// caches a guess, say n2. n2 may only be relaying the connection to n3. It stops relaying once it has no flows of the
/// port and leaves `TrackingNodes`, so n1 must then forget its guess.
fn forget_outdated_record() -> [Rule; 2] {
    [
        vec![
            In(Set::Routed),
            Select(Set::Connections),
            NotIn(Set::TrackingNodes),
            Remove(Set::Connections),
            Remove(Set::Recent),
        ],
        vec![Deselect],
    ]
}

/// Sends the requests and replies of clients on the node's own subnets through the router.
fn keep_lan_clients_on_router(ruleset: &mut Ruleset, steering: Steering<'_>, router: IpAddr) {
    let lan = &steering.host.primary;
    // The router may itself be a client, and in IPv4 it would drop its own requests if they were sent back to it.
    // Exempting them needs its address on the LAN. If that is unknown, only replies are redirected.
    let redirects_requests = router.is_ipv6() || lan.subnet(router).is_some();
    let rules = if redirects_requests {
        from_lan(router, steering.ports)
    } else {
        Vec::new()
    };
    ruleset.chains.insert(Chain::FromLan, rules);
    for subnet in lan.addresses.iter().map(IpNet::trunc) {
        let request = vec![
            SourceIn(subnet),
            In(Set::Routed),
            In(Set::Permit(PERMIT)),
            jump(Chain::FromLan),
        ];
        ruleset.rules_mut(Chain::Follow).insert(0, request);
        // The copy that `Forward` sends passes this hook again. It is untracked, so `Tracked` prevents a loop.
        // `FromOutside` excludes the replies of pods on the host network.
        let reply = vec![
            DestinationIn(subnet),
            FromRouted,
            FromVip,
            Tracked,
            FromOutside,
            LeavesWith(PERMIT),
            Forward(router),
        ];
        ruleset.rules_mut(Chain::Postrouting).push(reply);
    }
}

/// Drops the packets that no Service has taken, which would circle between the node and the router.
fn drop_unserved(host: &Host, routed: &Routed) -> Vec<Rule> {
    let drop_if = |destination| {
        vec![
            LeavesBy(host.primary.index),
            destination,
            In(Set::Permit(PERMIT)),
            DROP,
        ]
    };
    // A packet whose destination was translated has been taken by a Service.
    let mut rules = vec![vec![Translated, ACCEPT]];
    for &prefix in &routed.aggregates {
        rules.push(drop_if(DestinationIn(prefix)));
    }
    rules.push(drop_if(In(Set::Routed)));
    rules
}

/// The rules that send a LAN client's request to the router, if its TTL shows that it has not been there. The router's
/// own requests are exempt.
fn from_lan(router: IpAddr, ports: &[ServicePort]) -> Vec<Rule> {
    let host_network_vips: BTreeSet<IpAddr> = ports
        .iter()
        .filter(|port| port.endpoints.iter().any(|pod| pod.address.ip() == pod.node))
        .map(|port| port.frontend.vip)
        .collect();
    let mut rules = vec![vec![SourceIn(router.into()), RETURN]];
    for vip in host_network_vips {
        rules.push(vec![DestinationIn(vip.into()), RETURN]);
    }
    // `Enter` sets a TTL that is not an initial one, so the packet is not redirected again when it returns.
    for ttl in INITIAL_TTLS {
        rules.push(vec![Ttl(ttl..=ttl), Enter(Phase::ToRouter), Forward(router)]);
    }
    rules
}
