//! The rules for VIPs that arrive through a router.
//!
//! A router that drops invalid packets must see both directions of a connection. A client on the nodes' LAN would get
//! its replies directly, and after an ICMP redirect also send directly. The node therefore passes both on to the router.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::ruleset::Statement::{
    DestinationIn, Enter, Forward, FromRouted, FromVip, In, LeavesBy, LeavesWith, Refresh, SourceIn, Tracked,
    Translated, Ttl, Verdict,
};
use crate::ruleset::Verdict::{Accept, Drop, Jump, Return};
use crate::ruleset::{Chain, Key, Phase, Rule, Ruleset, Set, Value};
use crate::steering::{Host, Routed, RuleLease};

/// The TTLs that hosts start with. A packet that still has one has passed no router.
const INITIAL_TTLS: [u8; 3] = [64, 128, 255];

const LEASE: RuleLease = RuleLease::Established;

/// Extends a ruleset that has the shared chains.
pub(super) fn add(ruleset: &mut Ruleset, host: &Host, routed: &Routed) {
    if routed.vips.is_empty() {
        return;
    }
    for vip in &routed.vips {
        ruleset.insert(Set::Routed, Key::Address(*vip), Value::None);
    }
    ruleset.chains.insert(Chain::Forward, drop_unserved(host, routed));
    let Some(router) = routed.router else {
        return;
    };
    ruleset.chains.insert(Chain::FromLan, from_lan(router));
    for subnet in host.primary.addresses.iter().map(IpNet::trunc) {
        let request = vec![
            SourceIn(subnet),
            In(Set::Routed),
            In(Set::Vips),
            In(Set::RuleLease(LEASE)),
            Verdict(Jump(Chain::FromLan)),
        ];
        // The forwarded copy is not tracked.
        let reply = vec![
            DestinationIn(subnet),
            FromRouted,
            FromVip,
            Tracked,
            LeavesWith(LEASE),
            Forward(router),
        ];
        ruleset
            .chains
            .entry(Chain::Prerouting)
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
            In(Set::RuleLease(LEASE)),
            Verdict(Drop),
        ]
    };
    let served = vec![Translated, Verdict(Accept)];
    std::iter::once(served).chain(destinations.map(drop)).collect()
}

/// Only a client that has come through the router is sent back to it, because the router can be a client too.
fn from_lan(router: IpAddr) -> Vec<Rule> {
    let mut rules = vec![vec![SourceIn(router.into()), Verdict(Return)]];
    for ttl in INITIAL_TTLS {
        rules.push(vec![Ttl(ttl - 1..=ttl - 1), Refresh(Set::Redirected)]);
        rules.push(vec![
            Ttl(ttl..=ttl),
            In(Set::Redirected),
            Refresh(Set::Redirected),
            Enter(Phase::ToRouter),
            Forward(router),
        ]);
    }
    rules
}
