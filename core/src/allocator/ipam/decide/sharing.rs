//! Checks whether a Service is compatible with the other holders of an address.
//!
//! A Service's *terms* are its sharing key, ports, traffic policy and pod selector. An *intended holder* is a Service
//! that a decision has given the address. The stored claim follows later, so it may list other Services.
//!
//! A holder's *accepted* terms are those with which it last passed this check. The claim records them, so they
//! survive a restart. A new or edited Service is compared with the other holders' accepted terms. If an edit causes a
//! conflict, the edited Service is therefore the one that leaves, whichever is checked first. The module
//! `sharing_grace` delays that departure.
//!
//! A Service that is leaving may still have the address in its status, for as long as the claim lists it. A joining
//! Service must therefore fit that Service too: both its terms in the claim and those in its current spec.
//!
//! For example, A on port 80 and B on port 443 share an address, and B is edited to use port 80. B's new terms
//! are checked against A's and fail. A is checked against B's accepted terms, still port 443, and keeps the
//! address.

use std::collections::BTreeSet;

use crate::allocator::ipam::service::ServiceEntry;
use crate::allocator::ipam::table::address::AddressState;
use crate::allocator::registry::Registry;
use crate::k8s::service::ServiceKey;
use crate::resources::pool::Sharing;
use crate::resources::sharing::{SharingConflict, SharingSpec};

/// A Service that wants to hold an address.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Joiner<'a> {
    pub(crate) key: &'a ServiceKey,
    pub(crate) terms: &'a SharingSpec,
    pub(crate) namespace_rules: NamespaceRules,
}

/// Whether the rules about sharing across namespaces apply. They keep new Services out, but evict no holder.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NamespaceRules {
    /// The pool must allow it, with this setting. So must each of the two Services that lists namespaces.
    Enforced(Sharing),
    /// The Service already uses the address.
    Waived,
}

/// Why a Service cannot hold an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Objection {
    /// The address is reserved for other Services.
    Reserved,
    /// A holder is incompatible.
    Holder {
        holder: ServiceKey,
        clash: SharingConflict,
    },
    /// A holder is in another namespace, and one of the two Services does not list the other's.
    UnlistedNamespace {
        holder: ServiceKey,
        /// The holder or the joining Service, whichever lacks the entry.
        refusing: ServiceKey,
        namespace: String,
    },
}

/// Read access to the other Services.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Neighbors<'a>(pub(crate) &'a Registry<ServiceKey, ServiceEntry>);

/// A Service that the claim lists but that is not an intended holder.
enum Neighbor {
    /// The Service has had no decision since startup, and may keep the address.
    Undecided,
    /// The Service is leaving the address. The value is its current terms, or `None` if it no longer exists.
    Leaving(Option<SharingSpec>),
}

impl<'a> Neighbors<'a> {
    /// The other namespaces that a Service shares with. `None` allows all.
    pub(crate) fn sharing_namespaces(self, key: &ServiceKey) -> Option<&'a BTreeSet<String>> {
        self.0.get(key)?.hints().sharing_namespaces.as_ref()
    }

    /// Checks that each of two Services accepts the other's namespace.
    pub(crate) fn check_namespaces(self, joiner: &ServiceKey, holder: &ServiceKey) -> Result<(), Objection> {
        if joiner.namespace() == holder.namespace() {
            return Ok(());
        }
        for (service, namespace) in [(joiner, holder.namespace()), (holder, joiner.namespace())] {
            if let Some(listed) = self.sharing_namespaces(service)
                && !listed.contains(namespace)
            {
                return Err(Objection::UnlistedNamespace {
                    holder: holder.clone(),
                    refusing: service.clone(),
                    namespace: namespace.to_owned(),
                });
            }
        }
        Ok(())
    }

    fn of(self, key: &ServiceKey) -> Neighbor {
        match self.0.get(key) {
            None => Neighbor::Leaving(None),
            Some(entry) if !entry.is_decided => Neighbor::Undecided,
            Some(entry) => Neighbor::Leaving(Some(SharingSpec::of_request(&entry.service.request))),
        }
    }
}

impl Joiner<'_> {
    /// Checks whether the joining Service may share an address with one holder that has these terms.
    fn check(
        &self,
        holder: &ServiceKey,
        terms: &SharingSpec,
        neighbors: Neighbors<'_>,
    ) -> Result<(), Objection> {
        let objection = |clash| Objection::Holder {
            holder: holder.clone(),
            clash,
        };
        self.terms.may_share(terms).map_err(objection)?;
        let NamespaceRules::Enforced(sharing) = self.namespace_rules else {
            return Ok(());
        };
        sharing
            .may_meet(self.key.namespace(), holder.namespace())
            .map_err(objection)?;
        neighbors.check_namespaces(self.key, holder)
    }
}

impl AddressState {
    /// Whether the Service must wait for a former holder to leave the claim before it can be granted the address.
    ///
    /// This prevents a deadlock. Suppose that A and B cannot share, and swap addresses. A leaves its old claim only
    /// once its new claim lists it. But a claim never lists conflicting Services, so B must leave that claim first. B
    /// waits for A in the same way.
    pub(super) fn is_blocked_by_release(&self, key: &ServiceKey, terms: &SharingSpec) -> bool {
        let lists_former_holder = self.other_claim_entries(key).next().is_some();
        if !lists_former_holder {
            return false;
        }
        let mut entries = self.claim.iter().flat_map(|claim| &claim.spec.holders);
        entries.any(|other| other.service != *key && terms.may_share(&SharingSpec::of_holder(other)).is_err())
    }

    /// Checks whether a Service may hold the address.
    pub(crate) fn admits(&self, mut joiner: Joiner<'_>, neighbors: Neighbors<'_>) -> Result<(), Objection> {
        if self.is_reserved_for_others(joiner.key) {
            return Err(Objection::Reserved);
        }
        let is_holder = self.holders.contains_key(joiner.key);
        let record = self.claim_entry_of(joiner.key);
        if is_holder || record.is_some() {
            joiner.namespace_rules = NamespaceRules::Waived;
        }
        for (holder, terms) in self.holders.iter().filter(|(holder, _)| *holder != joiner.key) {
            joiner.check(holder, terms, neighbors)?;
        }
        // An intended holder passed the remaining checks when it was given the address.
        if is_holder {
            return Ok(());
        }
        // Now check the Services that only the claim lists. A claim's entries are compatible with each other, so
        // a Service whose terms still equal its own entry needs no check against the other entries.
        let is_as_recorded = record.is_some_and(|record| SharingSpec::of_holder(record) == *joiner.terms);
        for other in self.other_claim_entries(joiner.key) {
            let recorded = SharingSpec::of_holder(other);
            match neighbors.of(&other.service) {
                Neighbor::Undecided if is_as_recorded => {}
                Neighbor::Undecided => joiner.check(&other.service, &recorded, neighbors)?,
                // A Service that is leaving cannot push out one that the claim already lists.
                Neighbor::Leaving(_) if record.is_some() => {}
                Neighbor::Leaving(current) => {
                    joiner.check(&other.service, &recorded, neighbors)?;
                    if let Some(current) = &current {
                        joiner.check(&other.service, current, neighbors)?;
                    }
                }
            }
        }
        Ok(())
    }
}
