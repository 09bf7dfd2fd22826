//! The rules for single clients that take a lower step than their Service. They exist only while there are such clients.

use ferrolb_crds::datapath::Step;

use super::terms::ACCEPT;
use crate::rules::Statement::{In, NotIn};
use crate::rules::{Chain, Key, Rule, Ruleset, Set, Value};
use crate::steering::{ServicePort, Subject};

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
        let translate = ruleset.chains.entry(Chain::Translate).or_default();
        translate.insert(translate.len() - 1, vec![In(Set::FallbackClients), ACCEPT]);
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
