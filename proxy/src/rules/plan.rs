//! Computes one node's nftables rulesets for one IP family, as a pure function of a [`Steering`].
//!
//! A connection must survive the loss of any node but its pod's. So the entry node forwards a client's packet
//! unchanged, and only the pod's node translates it and keeps a conntrack entry. Any other node must be able to find
//! that node again. `three-nodes.nft` shows the rules, and [`terms`] explains the notation that builds them.
//!
//! [Glossary](ferrolb_core::glossary): entry node, flow table, notice, permit, search.
//!
//! # Example
//!
//! 1. A SYN arrives on n1. Neither a flow table ([`flows`]) nor conntrack knows it, so it is new ([`pipeline`]).
//! 2. A hash selects n3 ([`groups`]). n1 records that in its flow table, and forwards the SYN ([`nodes`]).
//! 3. n3 translates the SYN to a local pod ([`local`]), whose replies go straight to the client.
//! 4. n1 dies, and the next segment arrives on n2. n2 tries the hash. If that now selects another node, the segment
//!    visits each node that may track it, in a search ([`pipeline`]).
//! 5. n3 recognizes the segment, and sends a copy to n2 as a notice. n2 records n3 in its own flow table.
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

/// Builds the steering table, which carries the clients' packets to the pods.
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

/// Adds the permits to steer on each interface. They expire unless the proxy renews them, so steering survives a
/// restart but ends after an uninstall.
///
/// An interface in `away` has lost its addresses, perhaps only with its carrier, and keeps its permits. A stale node,
/// whose watches have failed for long, gets no permit for new flows. Those go to kube-proxy.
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
        // The proxy keeps this element alive by sending proxy heartbeats to its own rules. While the element is
        // missing, the rules assume that the proxy has stopped. New rules must therefore start with it.
        ruleset.insert(Set::Heartbeats, Key::Number(node_id(host.address)), Value::None);
    }
    // The sources of the speakers' test connections, which the rules leave to kube-proxy.
    for address in &host.checkers {
        ruleset.insert(Set::Checkers, Key::Address(*address), Value::None);
    }
    // A reply counts as delivered if it leaves by one of these interfaces. An unproven interface is left out. Its
    // flows then appear unanswered, which makes the proxy check whether their handshakes finish.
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

/// Builds the ingress table, which clears Don't Fragment in datagrams that a peer has forwarded here. The peer's
/// forwarding sets that flag, so a datagram that exceeds the pod's MTU would be dropped. This needs its own table,
/// because newer kernels let only the netdev family clear the flag.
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
