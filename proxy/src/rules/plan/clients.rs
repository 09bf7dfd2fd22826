//! The rules for single clients that are masqueraded or left to kube-proxy, because a firewall or route blocks them.
//!
//! The main chains handle such fallbacks only for whole Service ports, by the sets `Masqueraded` and `Fallbacks`. While
//! there are blocked clients, this file rewrites those chains to look at `MasqueradedClients` and `FallbackClients`
//! too. Other clusters do not pay for the extra lookups.
//!
//! For example, the rule `[In(Fallbacks), goto(Decline)]` gets the twin `[In(FallbackClients), goto(Decline)]`. A rule
//! runs from left to right until a statement does not match.
//!
//! The remaining rules keep a fallback to kube-proxy in force. Say that n2 has the pod, and has found a client blocked.
//! The client's packets arrive on n1, which now leaves them to kube-proxy. n2 then no longer sees the client's address,
//! and would forget the client as idle after ten minutes. So n1 sends n2 a notice every 2 s.
//!
//! The rules pass what they see to the proxy in two sets. `Served` has the active clients. `Attempts` has the flows
//! that await a reply, whose clients the proxy may test for a block.
//!
//! A rule that requires a permit stops matching once the proxy is gone.
//!
//! [Glossary](ferrolb_core::glossary): entry node, notice, permit.

use std::mem;

use ferrolb_crds::datapath::Step;

use super::flows::THROTTLE;
use super::terms::{DROP, ESTABLISHED_PERMIT, UDP, goto, phase};
use crate::rules::Statement::{Add, Dispatch, In, MidStream, NotIn, Sample};
use crate::rules::{Chain, Key, Phase, Rule, Ruleset, Set, Value};
use crate::steering::{ServicePort, Subject};

/// Amends a ruleset that already has the main chains.
pub(super) fn add(ruleset: &mut Ruleset, ports: &[ServicePort]) {
    for port in ports {
        for (&client, step) in &port.client_steps {
            let set = match step {
                Step::KubeProxy => Set::FallbackClients,
                Step::Masquerade if port.step == Step::Direct => Set::MasqueradedClients,
                _ => continue,
            };
            let frontend = port.frontend;
            ruleset.insert(set, Key::Client(Subject { frontend, client }), Value::None);
        }
    }
    if ruleset.sets.contains_key(&Set::MasqueradedClients) {
        apply_to_clients(ruleset, Set::Masqueraded, Set::MasqueradedClients);
    }
    if ruleset.sets.contains_key(&Set::FallbackClients) {
        apply_to_clients(ruleset, Set::Fallbacks, Set::FallbackClients);
        watch_fallback_clients(ruleset);
    }
}

/// Tells the pods' nodes that a client on kube-proxy is still active. They no longer see its traffic, and would
/// otherwise end its fallback.
fn watch_fallback_clients(ruleset: &mut Ruleset) {
    ruleset.chains.insert(Chain::FallbackClient, report_activity());
    let for_fallback_client =
        |action: &[_]| [&[In(Set::FallbackClients), In(ESTABLISHED_PERMIT)], action].concat();
    // On the entry node, the client's tracked flows pass the chain `Known`, and its new ones pass `Translate`.
    for chain in [Chain::Known, Chain::Translate] {
        ruleset
            .rules_mut(chain)
            .insert(0, for_fallback_client(&[goto(Chain::FallbackClient)]));
    }
    // On the pod's node, notices arrive in the chain `Learn`. The new rule marks the client as active and drops the
    // notice. The existing rules must see it first: from a notice about an established TCP connection (`MidStream`),
    // they record which node has that connection.
    let learn = ruleset.rules_mut(Chain::Learn);
    let after_connections = learn
        .iter()
        .position(|rule| *rule == [MidStream, DROP])
        .map_or(0, |index| index + 1);
    learn.insert(after_connections, for_fallback_client(&[Add(Set::Served), DROP]));
}

/// The chain for each packet of a client that is left to kube-proxy. It records the client's activity for the proxies,
/// and does not change the packet's path.
fn report_activity() -> Vec<Rule> {
    vec![
        // A peer may still steer one of the client's UDP flows here. List that flow in `Attempts`, so that the proxy
        // notices if it gets no reply. The client's other flows are left out: their replies may arrive through a
        // tunnel, and would look missing.
        vec![
            UDP,
            // The TTL shows that a peer has steered the packet here.
            phase(Phase::Direct),
            // Two rate limits: `THROTTLE` puts this flow into `Throttled` for a while, and `Sample` limits all flows.
            NotIn(Set::Throttled),
            Sample,
            Add(Set::Attempts),
            THROTTLE,
        ],
        // Whenever the client's element in `Served` has expired, renew it and send a notice. The map `Audiences`
        // leads to the chain that copies the packet to the peers.
        vec![NotIn(Set::Served), Add(Set::Served), Dispatch(Set::Audiences)],
    ]
}

/// Makes every rule treat a client in the set `clients` as if its Service port were in the set `frontends`.
fn apply_to_clients(ruleset: &mut Ruleset, frontends: Set, clients: Set) {
    for rules in ruleset.chains.values_mut() {
        for mut rule in mem::take(rules) {
            // "In neither set" is two matches in one rule.
            if let Some(index) = rule.iter().position(|statement| *statement == NotIn(frontends)) {
                rule.insert(index, NotIn(clients));
            }
            // "In either set" needs a second rule.
            if rule.contains(&In(frontends)) {
                rules.push(rule.clone());
                for statement in rule.iter_mut().filter(|statement| **statement == In(frontends)) {
                    *statement = In(clients);
                }
            }
            rules.push(rule);
        }
    }
}
