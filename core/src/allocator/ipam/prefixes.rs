//! Moves the allocation into the current prefix of each pool with `followPrefix`.
//!
//! Such a pool has a *written* IPv6 prefix in its spec, and allocates in the *current* prefix that routers advertise.
//! Requests and reservations use the written prefix, and are translated into the current one.
//!
//! For example, the prefix changes from 2001:db8:1::/64 to 2001:db8:2::/64. The Service on 2001:db8:1::80 is granted
//! that address's *successor*, 2001:db8:2::80. This happens before any other allocation, so no pending Service can
//! take the successor. Claims and statuses then change as for any new address. If the leader changes midway, the new
//! leader derives the same successors from the old claims.
//!
//! A *holder* is a Service that an address is allocated to. A *layout* maps addresses to pools.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::decide::sharing::{Joiner, NamespaceRules, Neighbors};
use super::table::address::{AddressState, Alias};
use super::{Change, Ipam};
use crate::k8s::service::ServiceKey;
use crate::net::prefix::Prefix;
use crate::resources::claim::Claim;
use crate::resources::hints::ServiceHints;
use crate::resources::pool::PoolName;
use crate::resources::pool::layout::Layout;
use crate::resources::pool::prefix::PrefixMode;
use crate::resources::request::{AddressRequest, Service};
use crate::resources::sharing::SharingSpec;

/// The state of prefix translation. Empty unless a pool has `followPrefix`.
#[derive(Clone, Debug, Default)]
pub(super) struct Prefixes {
    /// For each pool with `followPrefix`, the prefix in its status, if there is one yet.
    modes: BTreeMap<PoolName, PrefixMode>,
    /// Each pool's current prefix, as compiled into the table's layout.
    current: BTreeMap<PoolName, Prefix>,
    /// The pools' addresses in their written prefixes.
    written: Layout,
    /// The requested addresses as the user wrote them, for each Service whose request was translated.
    requests: BTreeMap<ServiceKey, Vec<IpAddr>>,
}

impl Prefixes {
    pub(super) fn forget(&mut self, key: &ServiceKey) {
        self.requests.remove(key);
    }

    /// Moves an address from its pool's written prefix into the current one. Other addresses stay unchanged.
    fn translate(&self, address: IpAddr) -> IpAddr {
        let prefix = self
            .written
            .pool_of(address)
            .and_then(|pool| self.current.get(pool));
        prefix.map_or(address, |prefix| prefix.apply(address))
    }

    /// Translates a Service's requested addresses in place, and remembers the originals for the next prefix change.
    fn translate_request(&mut self, service: &mut Service) {
        self.forget(&service.key);
        if let AddressRequest::Exactly(addresses) = &mut service.request.addresses
            && addresses
                .iter()
                .any(|address| self.translate(*address) != *address)
        {
            let translated = addresses.iter().map(|address| self.translate(*address)).collect();
            let written = std::mem::replace(addresses, translated);
            self.requests.insert(service.key.clone(), written);
        }
    }

    /// Moves the IPv6 address in a Service's *address record* into the current prefix.
    ///
    /// The record is an annotation from which a Service gets its addresses back after a restore. The prefix may have
    /// changed since the backup. A Service that has addresses in its status is left alone.
    pub(super) fn translate_record(&self, service: &Service, hints: &mut ServiceHints) {
        if !service.status.ingress.is_empty() {
            return;
        }
        let named = service
            .status
            .allocated_from
            .as_ref()
            .or(service.request.pool.as_ref());
        // If the Service names no pool, look up its first recorded address. In a dual-stack record that is the
        // IPv4 address, which no prefix change affects. The IPv6 address comes last.
        let pool = named.or_else(|| {
            hints
                .recorded
                .first()
                .and_then(|first| self.written.pool_of(*first))
        });
        let Some((pool, prefix)) = pool.and_then(|pool| self.current.get_key_value(pool)) else {
            return;
        };
        let Some(address) = hints.recorded.last_mut() else {
            return;
        };
        let is_in_other_pool = self.written.pool_of(*address).is_some_and(|other| other != pool);
        if !is_in_other_pool {
            *address = prefix.apply(*address);
        }
    }
}

impl Ipam {
    /// Stores which prefix a pool uses. `Written`, the default, means that the pool has no `followPrefix`.
    pub(super) fn set_prefix_mode(&mut self, pool: &PoolName, mode: PrefixMode) {
        let before = match mode {
            PrefixMode::Written => self.prefixes.modes.remove(pool),
            PrefixMode::Unknown | PrefixMode::Following(_) => self.prefixes.modes.insert(pool.clone(), mode),
        };
        self.is_layout_stale |= before.unwrap_or_default() != mode;
    }

    pub(crate) fn prefix(&self, pool: &PoolName) -> Option<Prefix> {
        self.prefixes.current.get(pool).copied()
    }

    /// Moves a Service's requested addresses into the current prefix. Call this before [`Self::apply_service`].
    pub(crate) fn translate_request(&mut self, service: &mut Service) {
        self.prefixes.translate_request(service);
    }

    /// Compiles the layout in the current prefixes, and moves requests, holders and reservations there.
    pub(super) fn compile_layout(&mut self) {
        let mut current = BTreeMap::new();
        for (pool, mode) in &self.prefixes.modes {
            if let Some(prefix) = self.effective_prefix(pool, *mode) {
                current.insert(pool.clone(), prefix);
            }
        }
        let written = Layout::compile(self.pools.stored());
        // Neither the new layout nor the previous one has a pool with `followPrefix`, so nothing moves.
        if current.is_empty() && self.prefixes.current.is_empty() {
            self.table.set_layout(written);
            return;
        }
        self.prefixes.current = current;
        self.prefixes.written = written;
        let pools = self
            .pools
            .stored()
            .map(|pool| pool.clone().in_prefix(self.prefix(&pool.name)));
        self.table.set_layout(Layout::compile(&Vec::from_iter(pools)));
        self.translate_services();

        let addresses = Vec::from_iter(
            self.table
                .iter()
                .map(|(address, _)| address)
                .filter(IpAddr::is_ipv6),
        );
        // An alias makes a reservation apply in the current prefix, where it could keep a holder from moving in.
        // Holders take precedence, so remove all aliases, move the holders, and only then restore the aliases.
        for address in &addresses {
            self.set_alias(*address, Alias::None);
        }
        for address in &addresses {
            self.move_holders(*address);
        }
        for address in addresses {
            self.move_reservation(address);
        }
    }

    /// The prefix that a pool should allocate in: from its status, else from its claims, else from its spec.
    fn effective_prefix(&self, pool: &PoolName, mode: PrefixMode) -> Option<Prefix> {
        match mode {
            PrefixMode::Following(prefix) => Some(prefix),
            PrefixMode::Unknown | PrefixMode::Written => {
                let written = self.pools.get(pool)?.written_prefix()?;
                Some(self.claimed_prefix(pool).unwrap_or(written))
            }
        }
    }

    /// The prefix of a pool's latest claim, preferring claims with holders. A recreated pool has lost its status, so
    /// only its claims show which prefix it used.
    fn claimed_prefix(&self, pool: &PoolName) -> Option<Prefix> {
        let claims = self.table.iter().filter_map(|(_, state)| state.claim.as_deref());
        let own = claims.filter(|claim| claim.spec.pool.as_ref() == Some(pool));
        let rank = |claim: &Claim| {
            let has_holders = !claim.is_vacant();
            let since = claim.spec.state_since?;
            let prefix = Prefix::of(claim.spec.address)?;
            Some((has_holders, since, prefix))
        };
        own.filter_map(rank).max().map(|(.., prefix)| prefix)
    }

    /// Translates every Service's request and address record again, after the current prefixes changed.
    fn translate_services(&mut self) {
        for entry in self.services.values_mut() {
            if let Some(written) = self.prefixes.requests.remove(&entry.service.key) {
                entry.service.request.addresses = AddressRequest::Exactly(written);
            }
            self.prefixes.translate_request(&mut entry.service);
            let mut hints = entry.hints().clone();
            self.prefixes.translate_record(&entry.service, &mut hints);
            entry.set_hints(hints);
        }
    }

    /// For a claimed address in a former prefix, the same address in the current prefix, and its pool.
    pub(super) fn successor(&self, address: IpAddr) -> Option<(IpAddr, PoolName)> {
        let pool = self.claim(address)?.spec.pool.as_ref()?;
        let successor = self.prefix(pool)?.apply(address);
        let is_in_pool = self.table.layout().pool_of(successor) == Some(pool);
        (successor != address && is_in_pool).then(|| (successor, pool.clone()))
    }

    /// Grants an address's successor to the Services that have not moved yet. The grant is provisional: the allocator
    /// keeps or drops it when it next evaluates each Service's request.
    fn move_holders(&mut self, address: IpAddr) {
        let Some((successor, pool)) = self.successor(address) else {
            return;
        };
        let Some(claim) = self.claim(address) else {
            return;
        };
        // The successor is unavailable if it is excluded, or in the status of another load balancer's Service.
        if self.table.is_excluded(successor)
            || self.table.in_status().foreign_service_with(successor).is_some()
        {
            return;
        }
        for holder in claim.spec.holders.clone() {
            let key = &holder.service;
            // The holder moves if it still has the old address, and may share the successor with any holders there.
            let terms = SharingSpec::of_holder(&holder);
            // These holders already share an address, so the rules about namespaces are not applied again.
            let joiner = Joiner {
                key,
                terms: &terms,
                namespace_rules: NamespaceRules::Waived,
            };
            let admits = |state: &AddressState| state.admits(joiner, Neighbors(&self.services)).is_ok();
            if self.has_in_status(key, address) && self.table.get(successor).is_none_or(admits) {
                self.table
                    .update(successor, |state| state.add_holder(key, &pool, Arc::new(terms)));
                self.changes.push(Change::Holders(successor));
            }
        }
    }

    /// Makes a reservation in the written prefix apply to the same address in the current prefix, by linking the
    /// two addresses with an [`Alias`]. Removes the link if there is no reservation.
    pub(super) fn move_reservation(&mut self, written: IpAddr) {
        let current = self.prefixes.translate(written);
        if current == written {
            return;
        }
        let claim = self.table.get(written).and_then(|state| state.claim.clone());
        if let Some(claim) = claim
            && claim.spec.reserved
        {
            self.set_alias(written, Alias::Written);
            self.set_alias(current, Alias::Current(claim));
        } else {
            self.set_alias(written, Alias::None);
            self.set_alias(current, Alias::None);
        }
        self.report_if_freed(current);
    }

    /// Changes the alias of an address, and requeues the Services that are related to it before or after.
    fn set_alias(&mut self, address: IpAddr, alias: Alias) {
        if *self.table.get(address).map_or(&Alias::None, |state| &state.alias) == alias {
            return;
        }
        let affected = self.table.update(address, |state| {
            let mut keys = state.related();
            state.alias = alias;
            keys.extend(state.related());
            keys
        });
        for key in &affected {
            self.requeue(key);
        }
    }
}
