//! One of FerroLB's nftables tables: installs rulesets, reads sets, and detects *damage* by other programs.
//!
//! Rules stay in the kernel when the proxy exits. They should keep steering during a restart, but not after an
//! uninstall. They therefore work only while their *permits* last: expiring set elements, one per interface, that the
//! proxy keeps renewing.
//!
//! Detecting damage takes an *audit*, which reads the whole table. The kernel counts all nftables transactions in a
//! *generation* number, so the audit is skipped while only the proxy's own renewals have advanced that number.

#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use anyhow::{Result, anyhow};
use ferrolb_runtime::netfilter::{Failure, Socket};
use netlink_packet_netfilter::NetfilterProtoFamily;
use tracing::warn;

use super::audit::{Audit, Outcome};
use super::command::Scope;
use crate::rules::diff::{self, Command};
use crate::rules::{Elements, Key, Role, Ruleset, Set, Value};
use crate::steering::Permit;

/// The sets that only proxies of version 0.4 use.
const RETIRED_SETS: [&str; 2] = ["buckets", "entries"];

thread_local! {
    /// The number of transactions that only renewed permits. The tables share this count, because they share the
    /// generation of their thread's network namespace.
    static RENEWALS: Cell<u32> = const { Cell::new(0) };
}

/// A handle to a table. Dropping it leaves the rules in force until their permits expire.
pub(super) struct Table {
    pub(super) scope: Scope,
    socket: Socket,
    /// The installed ruleset, or `None` if the kernel's state is unknown.
    applied: Option<Ruleset>,
    /// The generation at the last audit, minus [`RENEWALS`]. A renewal raises both numbers, so the difference changes
    /// only with other transactions.
    audited_generation: Option<u32>,
}

impl Table {
    pub(super) fn open(scope: Scope) -> io::Result<Self> {
        Ok(Self {
            socket: match scope.role {
                Role::Ingress => Socket::open(NetfilterProtoFamily::NetDev)?,
                Role::Steering | Role::Probes | Role::Replies => {
                    Socket::open(super::table_family(scope.family).into())?
                }
            },
            scope,
            applied: None,
            audited_generation: None,
        })
    }

    /// Installs a ruleset atomically and returns whether that changed anything. After an error the previous
    /// rules stay in force, but their permits are no longer renewed.
    pub(super) fn apply(&mut self, new: Ruleset) -> Result<bool> {
        match self.applied.take() {
            Some(old) if old == new => {
                self.applied = Some(old);
                return Ok(false);
            }
            Some(old) => {
                if let Err(error) = self.commit(&diff::update(&old, &new)) {
                    warn!(event = "update_rejected", %error, "Incremental update failed; reloading the table");
                    self.reload(&new)?;
                }
            }
            None => self.reload(&new)?,
        }
        self.applied = Some(new);
        Ok(true)
    }

    /// Renews the permits. After an error, the next [`Self::apply`] reloads the table.
    pub(super) fn renew(&mut self) -> Result<()> {
        let Some(applied) = &self.applied else {
            return Ok(());
        };
        let next = self
            .socket
            .generation()
            .map(|generation| generation.wrapping_add(1));
        if let Err(error) = self.commit(&diff::renew(applied)) {
            self.abandon();
            return Err(error);
        }
        // Count the renewal only if it advanced the generation by exactly one. Otherwise another program may have made
        // a change, and the next audit must not be skipped.
        if self.socket.generation() == next {
            RENEWALS.set(RENEWALS.get().wrapping_add(1));
        }
        Ok(())
    }

    /// Keeps the previous process's rules in force while this process cannot list the cluster's objects, and so has no
    /// rules of its own. Renews `permit` on the interfaces that still have [`Permit::Established`], which lasts
    /// longest.
    pub(super) fn renew_inherited(&self, permit: Permit) -> Result<()> {
        let set = Set::Permit(permit);
        let indexes = self
            .keys(Set::Permit(Permit::Established))
            .into_iter()
            .filter_map(|key| key.try_into().ok());
        let keys = Vec::from_iter(indexes.map(|index| Key::Number(u32::from_ne_bytes(index))));
        if keys.is_empty() {
            return Ok(());
        }
        let elements = keys.iter().map(|key| (key, &Value::None)).collect();
        self.commit(&[Command::FlushSet(set), Command::AddElements(set, elements)])
    }

    /// Leaves the rules in force without renewing their permits.
    pub(super) fn abandon(&mut self) {
        self.applied = None;
    }

    pub(super) const fn is_applied(&self) -> bool {
        self.applied.is_some()
    }

    pub(super) fn exists(&self) -> bool {
        !self.chains().is_empty()
    }

    /// The number of rules and set elements that the proxy has installed.
    pub(super) fn size(&self) -> u32 {
        let Some(applied) = &self.applied else {
            return 0;
        };
        let rules: usize = applied.chains.values().map(Vec::len).sum();
        let elements: usize = applied.sets.values().map(Elements::len).sum();
        (rules + elements) as u32
    }

    pub(super) fn flush(&self, set: Set) -> Result<()> {
        self.commit(&[Command::FlushSet(set)])
    }

    /// The keys in a set. Empty if the set does not exist.
    pub(super) fn keys(&self, set: Set) -> Vec<Vec<u8>> {
        self.keys_expiring(set, Duration::MAX)
    }

    /// The keys that expire within this time.
    pub(super) fn keys_expiring(&self, set: Set, within: Duration) -> Vec<Vec<u8>> {
        self.socket.keys(self.scope.all_elements(set), within)
    }

    pub(super) fn delete(&mut self) -> Result<()> {
        self.applied = None;
        // Adding the table first makes the deletion succeed even if it does not exist.
        self.commit(&[Command::AddTable, Command::DeleteTable])
    }

    /// Returns true if another program has changed the table. The next
    /// [`Self::apply`] then reloads the table.
    pub(super) fn detect_damage(&mut self) -> bool {
        self.detect_damage_until(|| false)
    }

    /// Like [`Self::detect_damage`], but returns false once `should_stop` is true. The next call then starts over.
    pub(super) fn detect_damage_until(&mut self, should_stop: impl Fn() -> bool) -> bool {
        let Some(applied) = &self.applied else {
            return false;
        };
        let generation = self
            .socket
            .generation()
            .map(|generation| generation.wrapping_sub(RENEWALS.get()));
        if generation.is_some() {
            if generation == self.audited_generation {
                return false;
            }
            self.audited_generation = generation;
        }
        // An interrupted audit must run again. After damage, forgetting the ruleset forces a reload.
        match self.audit().compare(applied, should_stop) {
            Ok(Outcome::Intact) => {}
            Ok(Outcome::Interrupted) => self.audited_generation = None,
            Ok(Outcome::Damaged) | Err(_) => self.applied = None,
        }
        self.applied.is_none()
    }

    const fn audit(&self) -> Audit<'_> {
        Audit {
            socket: &self.socket,
            scope: &self.scope,
        }
    }

    /// Replaces all rules, and keeps the set elements that traffic has added. If that fails, recreates the table.
    fn reload(&self, new: &Ruleset) -> Result<()> {
        self.commit(&diff::reload(self.scope.role, self.chains(), new))
            .or_else(|_| self.commit(&diff::recreate(self.scope.role, new)))?;
        if self.scope.role == Role::Steering {
            // This fails unless an older proxy created the table.
            let _ = self.commit(&RETIRED_SETS.map(Command::DeleteSet));
        }
        Ok(())
    }

    /// The names of the table's chains, or none if the dump fails. A reload then at worst leaves empty chains behind,
    /// and its own error reports the cause.
    fn chains(&self) -> BTreeSet<String> {
        self.audit().chains().unwrap_or_default().into_keys().collect()
    }

    fn commit(&self, commands: &[Command<'_>]) -> Result<()> {
        let messages = commands.iter().map(|command| self.scope.encode(command));
        self.socket.batch(messages).map_err(|Failure { index, error }| {
            let object = index.and_then(|index| commands.get(index)?.object());
            let hint = match error.kind() {
                io::ErrorKind::PermissionDenied => {
                    "; the proxy needs NET_ADMIN outside any user namespace, such as an unprivileged LXC container's, and no other program may own the table"
                }
                io::ErrorKind::NotFound | io::ErrorKind::Unsupported => {
                    "; the kernel may lack an nftables module, be kept from loading one by SELinux, or be older than Linux 5.9"
                }
                _ => "",
            };
            anyhow!(
                "{}: {error}{hint}",
                object.unwrap_or_else(|| format!("table {}", self.scope.table()))
            )
        })
    }
}
