//! The rules for single clients that take a lower step than their Service. They exist only while there are such clients.

use ferrolb_crds::datapath::Step;

use super::flows::THROTTLE;
use super::terms::{DROP, ESTABLISHED_PERMIT, UDP, goto, phase};
use crate::rules::Statement::{Add, Dispatch, In, MidStream, NotIn, Sample};
use crate::rules::{Chain, Key, Phase, Rule, Ruleset, Set, Value};
use crate::steering::{ServicePort, Subject};

/// Extends a ruleset that has the shared chains.
pub(super) fn add(ruleset: &mut Ruleset, ports: &[ServicePort]) {
    for port in ports {
        for (&client, step) in &port.lowered_clients {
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
        extend(ruleset, Set::Masqueraded, Set::MasqueradedClients);
    }
    if ruleset.sets.contains_key(&Set::FallbackClients) {
        extend(ruleset, Set::Fallbacks, Set::FallbackClients);
        watch_fallback_clients(ruleset);
    }
}

/// Tells the holders that a client on kube-proxy is still active, so that its verdict lasts.
///
/// Its flows are not sampled, because their replies may arrive through a tunnel. The exception is a flow that a peer
/// still sends here.
fn watch_fallback_clients(ruleset: &mut Ruleset) {
    let rules = vec![
        vec![
            UDP,
            phase(Phase::Direct),
            NotIn(Set::Throttled),
            Sample,
            Add(Set::Attempts),
            THROTTLE,
        ],
        vec![NotIn(Set::Served), Add(Set::Served), Dispatch(Set::Audiences)],
    ];
    ruleset.chains.insert(Chain::FallbackClient, rules);
    let is_client = [In(Set::FallbackClients), In(ESTABLISHED_PERMIT)];
    for (chain, action) in [
        (Chain::Known, vec![goto(Chain::FallbackClient)]),
        (Chain::Translate, vec![goto(Chain::FallbackClient)]),
        (Chain::Learn, vec![Add(Set::Served), DROP]),
    ] {
        let rules = ruleset.chains.entry(chain).or_default();
        let at = rules
            .iter()
            .position(|rule| *rule == [MidStream, DROP])
            .map_or(0, |at| at + 1);
        rules.insert(at, [&is_client[..], &action].concat());
    }
}

/// Makes every rule treat the clients in one set like all clients of the frontends in another.
fn extend(ruleset: &mut Ruleset, frontends: Set, clients: Set) {
    let variants = |mut rule: Rule| {
        if let Some(at) = rule.iter().position(|statement| *statement == NotIn(frontends)) {
            rule.insert(at, NotIn(clients));
        }
        let replace = |statement: &_| match *statement {
            In(set) if set == frontends => In(clients),
            _ => Clone::clone(statement),
        };
        let copy = Some(Rule::from_iter(rule.iter().map(replace))).filter(|copy| *copy != rule);
        [rule].into_iter().chain(copy)
    };
    for rules in ruleset.chains.values_mut() {
        *rules = rules.drain(..).flat_map(variants).collect();
    }
}
