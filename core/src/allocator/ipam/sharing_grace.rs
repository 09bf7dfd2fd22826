//! Lets the Services on one address change their sharing terms one at a time, as `kubectl apply` writes them.
//!
//! A Service's *terms* are its sharing key, ports, traffic policy and pod selector. For example, a user changes the
//! sharing key of two Services. Between the two writes the keys differ, yet neither Service should lose the address.
//!
//! A holder whose edit conflicts with the others keeps the address under its previous terms, so the claim never lists
//! incompatible holders. Once all new terms agree, they take effect together. Otherwise the edited holder leaves when
//! its grace period ends. A new leader takes the previous terms from the claim, and starts the period again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::decide::sharing::{Joiner, NamespaceRules, Neighbors};
use super::service::{Decision, ServiceEntry};
use super::{Change, Ipam};
use crate::k8s::service::ServiceKey;
use crate::resources::sharing::SharingSpec;
use crate::time::Time;
use crate::util::small::SmallMap;

/// How long an edited holder waits for the other holders to be edited too.
const GRACE: Duration = Duration::from_secs(10);

/// The addresses that a Service may keep only under its previous terms, and those terms.
pub(crate) type PreviousTerms = SmallMap<IpAddr, Arc<SharingSpec>>;

/// The holders that wait for the others to be edited.
#[derive(Clone, Debug, Default)]
pub(super) struct SharingGrace {
    deadlines: BTreeMap<ServiceKey, Time>,
    /// The addresses to check for whether their holders' new terms are now compatible.
    to_check: BTreeSet<IpAddr>,
}

impl SharingGrace {
    /// Notes addresses whose holders changed.
    pub(super) fn observe<'a>(&mut self, addresses: impl IntoIterator<Item = &'a IpAddr>) {
        if !self.deadlines.is_empty() {
            self.to_check.extend(addresses);
        }
    }

    /// Begins, continues or ends a Service's grace period after its decision. Returns the deadline.
    pub(super) fn update(
        &mut self,
        key: &ServiceKey,
        decision: &Decision,
        previous: &PreviousTerms,
        now: Time,
    ) -> Option<Time> {
        let needs_previous_terms = previous
            .keys()
            .any(|address| decision.addresses.contains_key(address));
        let deadline = if needs_previous_terms {
            Some(*self.deadlines.entry(key.clone()).or_insert(now + GRACE))
        } else {
            self.remove(key);
            None
        };
        self.observe(decision.addresses.keys());
        deadline
    }

    pub(super) fn remove(&mut self, key: &ServiceKey) {
        self.deadlines.remove(key);
    }
}

impl Ipam {
    /// The addresses that a Service keeps under its previous terms. Empty unless an edit conflicts with other
    /// holders and the grace period has not ended.
    pub(super) fn previous_terms(&self, entry: &ServiceEntry, now: Time) -> PreviousTerms {
        let key = &entry.service.key;
        if let Some(end) = self.sharing_grace.deadlines.get(key)
            && *end <= now
        {
            return PreviousTerms::default();
        }
        let previous_on = |address: IpAddr| {
            let state = self.table.get(address)?;
            let is_shared = state.users().any(|user| user != key);
            if !is_shared {
                return None;
            }
            let previous = match state.holders.get(key) {
                Some(terms) => Arc::clone(terms),
                // An earlier decision has already taken the address from the Service.
                None if entry.is_decided => return None,
                // Before the first decision after a restart, only the claim has the previous terms.
                None => Arc::new(SharingSpec::of_holder(state.claim_entry_of(key)?)),
            };
            let fits = |terms: &SharingSpec| {
                let joiner = Joiner {
                    key,
                    terms,
                    namespace_rules: NamespaceRules::Waived,
                };
                state.admits(joiner, Neighbors(&self.services)).is_ok()
            };
            let current = SharingSpec::of_request(&entry.service.request);
            let edit_conflicts = current != *previous && !fits(&current);
            (edit_conflicts && fits(&previous)).then_some((address, previous))
        };
        let ingress = entry.service.status.ingress.iter();
        ingress
            .filter_map(|ingress| ingress.address)
            .filter_map(previous_on)
            .collect()
    }

    /// Applies the new terms on the next address whose holders agree. Returns whether there was such an address.
    ///
    /// Call this only while the decision queue is empty, so that every holder's terms are up to date.
    pub(super) fn accept_agreed_terms(&mut self) -> bool {
        while let Some(address) = self.sharing_grace.to_check.pop_first() {
            let Some(holders) = self.agreed_terms(address) else {
                continue;
            };
            for key in holders.keys() {
                self.requeue(key);
            }
            self.table.update(address, |state| state.holders = holders);
            self.changes.push(Change::Holders(address));
            return true;
        }
        false
    }

    /// The holders' current terms, if they are compatible and not yet in effect.
    fn agreed_terms(&self, address: IpAddr) -> Option<SmallMap<ServiceKey, Arc<SharingSpec>>> {
        let holders = &self.table.get(address)?.holders;
        let is_any_waiting = holders
            .keys()
            .any(|key| self.sharing_grace.deadlines.contains_key(key));
        if !is_any_waiting {
            return None;
        }
        let mut agreed: SmallMap<ServiceKey, Arc<SharingSpec>> = SmallMap::default();
        for key in holders.keys() {
            let terms = &self.services.get(key)?.decision.terms;
            if agreed.values().any(|other| terms.may_share(other).is_err()) {
                return None;
            }
            agreed.insert(key.clone(), Arc::clone(terms));
        }
        (agreed != *holders).then_some(agreed)
    }

    /// Requeues a Service whose grace period is over. Otherwise returns when to call again.
    pub(crate) fn expire_sharing_grace(&mut self, key: &ServiceKey, now: Time) -> Option<Time> {
        let end = *self.sharing_grace.deadlines.get(key)?;
        if end > now {
            return Some(end);
        }
        self.requeue(key);
        None
    }
}
