//! Computes one node's nftables rulesets for one IP family, as a pure function of a [`Steering`].
//!
//! A connection must survive the loss of any node but its pod's. So the *entry node*, where a client's packet arrives,
//! forwards it unchanged, and only the pod's node translates it and keeps a conntrack entry. Any other node must be
//! able to find that node again. `three-nodes.nft` shows the rules, and [`terms`] explains the notation that builds
//! them.
//!
//! # Example
//!
//! 1. A SYN arrives on n1. Neither a flow table ([`flows`]) nor conntrack knows it, so it is new ([`pipeline`]).
//! 2. A hash selects n3 ([`groups`]). n1 records that in its flow table, and forwards the SYN ([`nodes`]).
//! 3. n3 translates the SYN to a local pod ([`local`]), whose replies go straight to the client.
//! 4. n1 dies, and the next segment arrives on n2. n2 tries the hash. If that now selects another node, the segment
//!    visits each node that may track it, in a *search* ([`pipeline`]).
//! 5. n3 recognizes the segment, and sends a copy to n2 as a *notice*. n2 records n3 in its own flow table.
//!
//! [`ports`] and [`affinity`] add what is specific to a Service port. [`clients`] and [`routed`] amend the finished
//! chains. [`probes`] and [`replies`] plan separate tables.

mod affinity;
mod clients;
#[cfg(test)]
pub(crate) mod fixtures;
mod flows;
#[cfg(test)]
mod follow;
mod groups;
mod local;
mod nodes;
mod pipeline;
mod ports;
pub(crate) mod probes;
#[cfg(test)]
mod properties;
pub(crate) mod replies;
mod routed;
mod terms;

use self::ports::Planner;
use super::Statement::{AllowFragments, Dispatch, In};
use super::{Chain, Forwarding, Key, Ruleset, Set, Value};
use crate::steering::ids::node_id;
use crate::steering::{Host, Interface, Permit, Protocol, ServicePort, Standing, Steering};

/// The steering table.
pub(crate) fn plan(steering: Steering<'_>, forwarding: Forwarding) -> Ruleset {
    let Steering { host, ports, .. } = steering;
    let (mut ruleset, search_all_nodes) = Planner::plan(steering);
    grant_permits(&mut ruleset, steering);
    add_host_elements(&mut ruleset, steering);
    ruleset
        .chains
        .extend(pipeline::chains(steering, forwarding, search_all_nodes));
    ruleset.chains.extend(flows::chains(host));
    ruleset.chains.extend(local::chains(host, ports));
    nodes::add(&mut ruleset, steering, forwarding);
    // The remaining steps edit the chains above, so their order matters.
    clients::add(&mut ruleset, ports);
    routed::add(&mut ruleset, steering);
    omit_unused(&mut ruleset);
    ruleset
}

/// Adds the *permits*: expiring elements that enable steering on an interface, also on one that is `away` because it
/// has lost its address. A stale node, whose watches have failed for long, leaves new flows to kube-proxy.
fn grant_permits(ruleset: &mut Ruleset, steering: Steering<'_>) {
    let host = steering.host;
    for permit in Permit::ALL {
        if permit == Permit::New && steering.standing == Standing::Stale {
            continue;
        }
        for index in host.interfaces().map(|link| &link.index).chain(&host.away) {
            ruleset.insert(Set::Permit(permit), Key::Number(*index), Value::None);
        }
    }
}

fn add_host_elements(ruleset: &mut Ruleset, steering: Steering<'_>) {
    let host = steering.host;
    if steering.standing == Standing::Serving {
        // Add a first heartbeat. New rules would otherwise take their proxy for stopped until it sends one.
        ruleset.insert(Set::Heartbeats, Key::Number(node_id(host.address)), Value::None);
    }
    // The sources of the speakers' test connections, which the rules leave to kube-proxy.
    for address in &host.checkers {
        ruleset.insert(Set::Checkers, Key::Address(*address), Value::None);
    }
    // The interfaces by which a reply is known to reach its client.
    for &index in &host.exits {
        if host.unproven_exit != Some(index) {
            ruleset.insert(Set::Exits, Key::Number(index), Value::None);
        }
    }
}

/// Removes the rules that cannot match because they begin with a lookup in an empty set. Most clusters leave these
/// three sets empty, and each lookup would delay every new flow.
fn omit_unused(ruleset: &mut Ruleset) {
    for set in [Set::Firewalls, Set::Fallbacks, Set::Masqueraded] {
        if ruleset.elements(set).is_empty() {
            for rules in ruleset.chains.values_mut() {
                rules.retain(
                    |rule| !matches!(rule.first(), Some(In(first) | Dispatch(first)) if *first == set),
                );
            }
        }
    }
}

/// The ingress table, which clears Don't Fragment in forwarded datagrams. Forwarding sets that flag, which would lose a
/// datagram that exceeds the pod's MTU. Newer kernels let only a table of the netdev family clear it.
pub(crate) fn ingress(host: &Host, ports: &[ServicePort]) -> Ruleset {
    let mut ruleset = Ruleset::EMPTY;
    for port in ports
        .iter()
        .filter(|port| port.frontend.protocol == Protocol::Udp)
    {
        ruleset.insert(Set::Vips, Key::Address(port.frontend.vip), Value::None);
    }
    if !ruleset.sets.is_empty() {
        let chain = |link: &Interface| (Chain::Ingress(link.index), vec![vec![AllowFragments]]);
        ruleset.chains.extend(host.interfaces().map(chain));
    }
    ruleset
}
