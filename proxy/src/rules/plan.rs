//! Computes one node's nftables rulesets for one IP family. `docs/contributing/datapath.md` follows a packet through them.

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
    let (mut ruleset, everywhere) = Planner::plan(steering);
    let is_granted = |permit: &Permit| *permit != Permit::New || steering.standing != Standing::Stale;
    for permit in Permit::ALL.into_iter().filter(is_granted) {
        for index in host.interfaces().map(|link| &link.index).chain(&host.away) {
            ruleset.insert(Set::Permit(permit), Key::Number(*index), Value::None);
        }
    }
    if steering.standing == Standing::Serving {
        // New rules would otherwise be on standby until the next heartbeat.
        ruleset.insert(Set::Heartbeats, Key::Number(node_id(host.address)), Value::None);
    }
    for address in &host.checkers {
        ruleset.insert(Set::Checkers, Key::Address(*address), Value::None);
    }
    for index in host
        .exits
        .iter()
        .filter(|index| Some(**index) != host.unproven_exit)
    {
        ruleset.insert(Set::Exits, Key::Number(*index), Value::None);
    }
    ruleset
        .chains
        .extend(pipeline::chains(steering, forwarding, everywhere));
    ruleset.chains.extend(flows::chains(host));
    ruleset.chains.extend(local::chains(host, ports));
    nodes::add(&mut ruleset, steering, forwarding);
    clients::add(&mut ruleset, ports);
    routed::add(&mut ruleset, steering);
    omit_unused(&mut ruleset);
    ruleset
}

/// Removes the rules that begin with a lookup in one of the sets that most clusters leave empty. Each would delay every
/// new flow.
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

/// The ingress table. Forwarding sets Don't Fragment, which would lose a datagram that exceeds the pod's MTU.
/// Newer kernels let only the netdev family clear it.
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
