//! The rules for single clients that take a lower step than their Service. They exist only while there are such clients.

use ferrolb_crds::datapath::Step;

use crate::ruleset::Statement::{In, NotIn, Proto, Verdict, VerdictMap};
use crate::ruleset::Verdict::Accept;
use crate::ruleset::{Chain, Key, Rule, Ruleset, Set, Value};
use crate::steering::{Protocol, ServicePort, Subject};

/// Extends a ruleset that has the shared chains.
pub(super) fn add(ruleset: &mut Ruleset, ports: &[ServicePort]) {
    for port in ports {
        for (&client, step) in port.lowered_clients.iter().filter(|(_, step)| **step > port.step) {
            let set = match step {
                Step::Masquerade => Set::MasqueradedClients,
                _ => Set::FallbackClients,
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
        hide_endpoints(ruleset);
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

/// A frontend that is left to kube-proxy has no buckets, pins or endpoints. These clients must pass them by.
fn hide_endpoints(ruleset: &mut Ruleset) {
    for (chain, rules) in &mut ruleset.chains {
        let mut guarded = Vec::new();
        for mut rule in rules.drain(..) {
            match (chain, rule.last()) {
                (Chain::Steer, Some(VerdictMap(Set::Affinities))) => {
                    guarded.push(vec![
                        Proto(Protocol::Tcp),
                        In(Set::FallbackClients),
                        Verdict(Accept),
                    ]);
                }
                (_, Some(VerdictMap(Set::Affinities | Set::Pickers))) => {
                    rule.insert(0, NotIn(Set::FallbackClients));
                }
                _ => {}
            }
            guarded.push(rule);
        }
        *rules = guarded;
    }
}
