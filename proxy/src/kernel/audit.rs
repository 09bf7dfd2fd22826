//! Compares an nftables table with the ruleset that the proxy installed, to detect changes by other programs.
//!
//! The sets that the proxy fills are compared element by element. The proxy marks each of its rules with [`OWN_RULE`],
//! and a rule that another program adds or edits lacks that marker. For rules, it is therefore enough to count the
//! marked and the unmarked ones.

use std::collections::BTreeMap;
use std::io;

use ferrolb_runtime::netfilter::Socket;
use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_netfilter::NetfilterMessageInner::NfTables;
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, DataAttribute, NfTablesMessage as Message, SetElementAttribute,
    TableAttribute, TableFlags,
};

use super::command::{OWN_RULE, Scope};
use super::set;
use crate::rules::{Ruleset, Set};

/// Reads one table.
pub(super) struct Audit<'a> {
    pub(super) socket: &'a Socket,
    pub(super) scope: &'a Scope,
}

pub(super) enum Outcome {
    Intact,
    Damaged,
    Interrupted,
}

impl Audit<'_> {
    /// Compares the table with `ruleset`. `should_stop` is called after each set, and can interrupt the audit.
    pub(super) fn compare(&self, ruleset: &Ruleset, should_stop: impl Fn() -> bool) -> io::Result<Outcome> {
        for set in self.scope.role.sets().iter().filter(|set| set.is_planned()) {
            let planned = ruleset.elements(*set).iter();
            let planned = planned.filter_map(|(key, value)| entry(set::element(key, value)));
            if self.elements(*set)? != planned.collect() {
                return Ok(Outcome::Damaged);
            }
            if should_stop() {
                return Ok(Outcome::Interrupted);
            }
        }
        let rule_count = ruleset.chains.values().map(Vec::len).sum();
        if !self.has_only_own_rules(rule_count)? {
            return Ok(Outcome::Damaged);
        }
        let policies = self.chains()?;
        if policies
            .values()
            .any(|policy| *policy == Some(libc::NF_DROP as u32))
        {
            return Ok(Outcome::Damaged);
        }
        if self.is_dormant()? {
            return Ok(Outcome::Damaged);
        }
        Ok(Outcome::Intact)
    }

    /// The name of each chain, with its policy if it has a hook.
    pub(super) fn chains(&self) -> io::Result<BTreeMap<String, Option<u32>>> {
        let mut chains = BTreeMap::new();
        let table = ChainAttribute::Table(self.scope.table());
        let dump = NfTables(Message::GetChain(ChainMessage {
            attributes: Vec::new(),
        }));
        self.socket.request(dump, NLM_F_DUMP, |reply| {
            if let NfTables(Message::NewChain(chain)) = reply
                && chain.attributes.contains(&table)
            {
                let mut name = None;
                let mut policy = None;
                for attribute in chain.attributes {
                    match attribute {
                        ChainAttribute::Name(found) => name = Some(found),
                        ChainAttribute::Policy(found) => policy = Some(found),
                        _ => {}
                    }
                }
                if let Some(name) = name {
                    chains.insert(name, policy);
                }
            }
        })?;
        Ok(chains)
    }

    fn elements(&self, set: Set) -> io::Result<BTreeMap<Vec<u8>, Option<DataAttribute>>> {
        let mut found = BTreeMap::new();
        self.socket.elements(self.scope.all_elements(set), |element| {
            found.extend(entry(element));
        })?;
        Ok(found)
    }

    fn has_only_own_rules(&self, expected: usize) -> io::Result<bool> {
        let mut all = 0;
        let mut own = 0;
        self.socket.user_data(self.scope.rules(Vec::new()), |mark| {
            all += 1;
            if mark == OWN_RULE {
                own += 1;
            }
        })?;
        Ok(all == expected && own == expected)
    }

    fn is_dormant(&self) -> io::Result<bool> {
        let mut is_dormant = false;
        let request = NfTables(Message::GetTable(self.scope.table_message()));
        self.socket.request(request, 0, |reply| {
            if let NfTables(Message::NewTable(table)) = reply {
                is_dormant = table
                    .attributes
                    .contains(&TableAttribute::Flags(TableFlags::Dormant));
            }
        })?;
        Ok(is_dormant)
    }
}

/// An element's key and value.
fn entry(attributes: Vec<SetElementAttribute>) -> Option<(Vec<u8>, Option<DataAttribute>)> {
    let mut key = None;
    let mut value = None;
    for attribute in attributes {
        match attribute {
            SetElementAttribute::Key(DataAttribute::Value(found)) => key = Some(found),
            SetElementAttribute::Data(found) => value = Some(found),
            _ => {}
        }
    }
    key.map(|key| (key, value))
}
