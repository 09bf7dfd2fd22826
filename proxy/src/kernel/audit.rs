//! Compares a table in the kernel with the ruleset that the proxy installed.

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

impl Audit<'_> {
    /// `None` if `should_stop` has ended the audit. It is asked after each set.
    pub(super) fn matches(
        &self,
        ruleset: &Ruleset,
        should_stop: impl Fn() -> bool,
    ) -> io::Result<Option<bool>> {
        for set in self.scope.role.sets().iter().filter(|set| set.is_planned()) {
            let planned = ruleset.elements(*set).iter();
            let planned = planned.filter_map(|(key, value)| entry(set::element(key, value)));
            if self.elements(*set)? != planned.collect() {
                return Ok(Some(false));
            }
            if should_stop() {
                return Ok(None);
            }
        }
        let drops = |policy: &Option<u32>| *policy == Some(libc::NF_DROP as u32);
        Ok(Some(
            self.has_only_own_rules(ruleset.chains.values().map(Vec::len).sum())?
                && !self.chains()?.values().any(drops)
                && !self.is_dormant()?,
        ))
    }

    /// The name of each chain, with its policy if it has a hook.
    pub(super) fn chains(&self) -> io::Result<BTreeMap<String, Option<u32>>> {
        let (mut chains, table) = (BTreeMap::new(), ChainAttribute::Table(self.scope.table()));
        let dump = NfTables(Message::GetChain(ChainMessage {
            attributes: Vec::new(),
        }));
        self.socket.request(dump, NLM_F_DUMP, |reply| {
            if let NfTables(Message::NewChain(chain)) = reply
                && chain.attributes.contains(&table)
            {
                let (mut name, mut policy) = (None, None);
                for attribute in chain.attributes {
                    match attribute {
                        ChainAttribute::Name(found) => name = Some(found),
                        ChainAttribute::Policy(found) => policy = Some(found),
                        _ => {}
                    }
                }
                chains.extend(name.map(|name| (name, policy)));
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
        let (mut all, mut own) = (0, 0);
        self.socket.user_data(self.scope.rules(Vec::new()), |mark| {
            all += 1;
            own += usize::from(mark == OWN_RULE);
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
    let (mut key, mut value) = (None, None);
    for attribute in attributes {
        match attribute {
            SetElementAttribute::Key(DataAttribute::Value(found)) => key = Some(found),
            SetElementAttribute::Data(found) => value = Some(found),
            _ => {}
        }
    }
    Some((key?, value))
}
