//! Computes the nftables commands that install or update a ruleset.

use std::collections::BTreeSet;

use super::{Chain, Elements, Key, Role, Rule, Ruleset, Set, Value};
use crate::steering::Permit;

/// The most elements in one command, which must fit the 64 KiB of a netlink attribute.
const ELEMENTS_PER_COMMAND: usize = 256;

/// One change in an nftables transaction. Adding an object that exists has no effect, except for rules.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Command<'a> {
    AddTable,
    DeleteTable,
    /// Deletes all rules.
    FlushTable,
    AddSet(Set),
    DeleteSet(&'a str),
    FlushSet(Set),
    AddElements(Set, Vec<(&'a Key, &'a Value)>),
    DeleteElements(Set, Vec<(&'a Key, &'a Value)>),
    AddChain(Chain),
    FlushChain(Chain),
    DeleteChain(String),
    AddRule(Chain, &'a Rule),
}

impl Command<'_> {
    /// Names the set or chain that the command changes.
    pub(crate) fn object(&self) -> Option<String> {
        match self {
            Self::AddTable | Self::DeleteTable | Self::FlushTable => None,
            Self::AddSet(set)
            | Self::FlushSet(set)
            | Self::AddElements(set, _)
            | Self::DeleteElements(set, _) => Some(format!("set {set}")),
            Self::AddChain(chain) | Self::FlushChain(chain) | Self::AddRule(chain, _) => {
                Some(format!("chain {chain}"))
            }
            Self::DeleteSet(set) => Some(format!("set {set}")),
            Self::DeleteChain(chain) => Some(format!("chain {chain}")),
        }
    }
}

/// Turns `old` into `new`. A chain is added before its first reference and deleted after its last.
pub(crate) fn update<'a>(old: &'a Ruleset, new: &'a Ruleset) -> Vec<Command<'a>> {
    let added = new.chains.keys().filter(|chain| !old.chains.contains_key(chain));
    let mut commands: Vec<Command<'a>> = added.copied().map(Command::AddChain).collect();
    for (chain, rules) in &new.chains {
        if old.chains.get(chain) != Some(rules) {
            commands.push(Command::FlushChain(*chain));
            commands.extend(rules.iter().map(|rule| Command::AddRule(*chain, rule)));
        }
    }
    for &set in old.sets.keys().chain(new.sets.keys()).collect::<BTreeSet<_>>() {
        let old = old.elements(set);
        let new = new.elements(set);
        if old == new {
            continue;
        }
        // Delete only from planned sets, which the proxy alone fills. The elements of the other sets expire, and
        // deleting one that is gone would fail the transaction.
        if set.is_planned() {
            for chunk in difference(old, new).chunks(ELEMENTS_PER_COMMAND) {
                commands.push(Command::DeleteElements(set, chunk.to_vec()));
            }
        }
        for chunk in difference(new, old).chunks(ELEMENTS_PER_COMMAND) {
            commands.push(Command::AddElements(set, chunk.to_vec()));
        }
    }
    let removed = old.chains.keys().filter(|chain| !new.chains.contains_key(chain));
    commands.extend(removed.clone().copied().map(Command::FlushChain));
    commands.extend(removed.map(|chain| Command::DeleteChain(chain.to_string())));
    commands
}

/// Replaces the unknown contents of a table. `chains` names the chains that it has now. Hooks stay in place, and the
/// sets that the traffic fills keep their elements.
pub(crate) fn reload(role: Role, mut chains: BTreeSet<String>, new: &Ruleset) -> Vec<Command<'_>> {
    static EMPTY: Ruleset = Ruleset::EMPTY;
    // Leave only the obsolete chains in `chains`.
    for chain in new.chains.keys() {
        chains.remove(&chain.to_string());
    }
    let mut commands = vec![Command::AddTable, Command::FlushTable];
    let sets = role.sets().iter().copied();
    commands.extend(sets.clone().map(Command::AddSet));
    commands.extend(sets.filter(|set| set.is_planned()).map(Command::FlushSet));
    commands.extend(chains.into_iter().map(Command::DeleteChain));
    commands.extend(update(&EMPTY, new));
    commands
}

/// Replaces the table itself, for example one whose sets have the types of another version.
pub(crate) fn recreate(role: Role, new: &Ruleset) -> Vec<Command<'_>> {
    // Add the table first, because deleting a missing table would fail the transaction.
    let mut commands = vec![Command::AddTable, Command::DeleteTable];
    commands.extend(reload(role, BTreeSet::new(), new));
    commands
}

/// Restarts the timeouts of the permits. The rules steer only while these expiring set elements exist, so that
/// steering survives a restart of the proxy, but not an uninstall.
pub(crate) fn renew(ruleset: &Ruleset) -> Vec<Command<'_>> {
    let renew = |set| {
        [
            Command::FlushSet(set),
            Command::AddElements(set, ruleset.elements(set).iter().collect()),
        ]
    };
    Permit::ALL.into_iter().map(Set::Permit).flat_map(renew).collect()
}

/// The elements of `these` that `others` lacks, or has with another value.
fn difference<'a>(these: &'a Elements, others: &Elements) -> Vec<(&'a Key, &'a Value)> {
    these
        .iter()
        .filter(|(key, value)| others.get(key) != Some(value))
        .collect()
}
