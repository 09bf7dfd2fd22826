//! A Service and its allocation decision.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use crate::reason::Refusal;
use crate::resources::claim::{Claim, ClaimSpec};
use crate::resources::hints::ServiceHints;
use crate::resources::pool::PoolName;
use crate::resources::request::{Eligibility, Service};
use crate::resources::sharing::SharingSpec;
use crate::time::Timestamp;
use crate::util::small::{SmallMap, SmallSet};

/// The last known version of a Service, and the addresses that it should have.
#[derive(Clone, Debug)]
pub(crate) struct ServiceEntry {
    pub(crate) service: Service,
    pub(crate) decision: Decision,
    /// False until the first decision after startup.
    pub(super) is_decided: bool,
    /// `spec.externalIPs` and the address record, an annotation that lets the addresses survive a backup. Boxed,
    /// because most Services need neither.
    hints: Option<Box<ServiceHints>>,
}

/// Which addresses a Service should have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Decision {
    /// The addresses and their pools, IPv4 first.
    pub(crate) addresses: SmallMap<IpAddr, PoolName>,
    /// Why the request is not satisfied.
    pub(crate) refusal: Option<Refusal>,

    /// The Service's current sharing key, ports and policy. If an edit made them conflict with other holders, the
    /// address table keeps the previous terms for a grace period.
    pub(crate) terms: Arc<SharingSpec>,
    /// The minimum number of addresses that satisfies the Service.
    pub(crate) min_addresses: u32,
    /// The pools that the Service waits for, and in which its namespace had too little quota left at the time of
    /// the decision. If that changes, the refusal's message must be updated.
    pub(crate) over_quota: SmallSet<PoolName>,
    /// The deadline for a Service that was restored from a backup before its pool. It waits for that pool, so that it
    /// can get its former addresses back.
    pub(crate) awaits_pool_until: Option<Timestamp>,
}

/// The addresses in a Service's status.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct StatusAddresses {
    pub(crate) addresses: SmallSet<IpAddr>,
    /// The Service has another class, so another load balancer assigned the addresses.
    pub(crate) is_foreign: bool,
}

impl ServiceEntry {
    pub(super) fn new(service: Service) -> Self {
        Self {
            service,
            decision: Decision::default(),
            is_decided: false,
            hints: None,
        }
    }

    pub(crate) fn hints(&self) -> &ServiceHints {
        self.hints.as_deref().unwrap_or(ServiceHints::NONE)
    }

    pub(super) fn set_hints(&mut self, hints: ServiceHints) {
        self.hints = (!hints.is_empty()).then(|| Box::new(hints));
    }

    /// The addresses in the Service's address record. Empty if its status has an address, because the record must
    /// never move a Service.
    pub(super) fn recorded_addresses(&self) -> &[IpAddr] {
        let recorded = self.hints().recorded.as_slice();
        let mut ingress = self.service.status.ingress.iter();
        if recorded.is_empty() || ingress.any(|entry| entry.address.is_some()) {
            &[]
        } else {
            recorded
        }
    }

    /// The addresses to withhold from automatic allocation: an outstanding request, and `spec.externalIPs`.
    pub(super) fn withheld(&self, requested: Option<SmallSet<IpAddr>>) -> SmallSet<IpAddr> {
        let requested = requested.unwrap_or_default();
        let external = &self.hints().external_ips;
        if external.is_empty() {
            return requested;
        }
        // A `SmallSet` takes quadratic time to collect a long list, unless that is sorted.
        let sorted: BTreeSet<IpAddr> = external.iter().copied().chain(requested).collect();
        sorted.into_iter().collect()
    }

    pub(crate) fn has_in_status(&self, address: IpAddr) -> bool {
        self.service
            .status
            .ingress
            .iter()
            .any(|entry| entry.address == Some(address))
    }

    /// Whether a new version only publishes the granted addresses, so that the decision still holds.
    /// False after a refusal, which may depend on the status.
    pub(super) fn is_unaffected_by_version(&self, after: &Service) -> bool {
        let before = StatusAddresses::of(&self.service).addresses;
        let decided = &self.decision.addresses;
        self.is_decided
            && self.decision.refusal.is_none()
            && self.service.request == after.request
            && before.iter().all(|address| decided.contains_key(address))
            && StatusAddresses::of(after).addresses.iter().eq(decided.keys())
    }

    /// Whether a new claim only records the granted address, so that the decision still holds.
    pub(super) fn is_unaffected_by_claim(&self, claim: &Claim) -> bool {
        let ClaimSpec {
            address,
            reserved,
            reserved_for,
            pool,
            holders,
            ..
        } = &claim.spec;
        let granted = self.decision.addresses.get(address);
        let is_alone = matches!(&holders[..], [holder] if holder.service == self.service.key);
        self.is_decided
            && self.decision.refusal.is_none()
            && granted.is_some_and(|granted| pool.as_ref() == Some(granted))
            && is_alone
            && !reserved
            && reserved_for.is_empty()
    }
}

impl StatusAddresses {
    pub(crate) fn of(service: &Service) -> Self {
        let ingress = service.status.ingress.iter();
        Self {
            addresses: ingress.filter_map(|entry| entry.address).collect(),
            is_foreign: service.request.eligibility == Eligibility::ForeignClass,
        }
    }
}
