//! Explains why a Service's addresses change.
//!
//! The cause is not stored. It is derived just before the Service's new status is written. At that time the old address
//! is still in the status, and its claim still lists the Service.
//!
//! For example, after a user shrinks a pool, the `Renumbered` condition says "Changed from 192.0.2.20 to
//! 192.0.2.10: no pool contains 192.0.2.20."

use std::net::IpAddr;

use super::Ipam;
use super::requirements::Requirements;
use super::service::{ServiceEntry, StatusAddresses};
use super::table::address::AddressState;
use crate::k8s::condition::Condition;
use crate::k8s::selector::Labels;
use crate::k8s::service::ServiceKey;
use crate::reason::Reason;
use crate::resources::pool::allocation::Applicant;
use crate::resources::request::Service;

/// The most addresses that a message lists. Another load balancer may have written any number into a status.
const MAX_LISTED: usize = 8;

/// A reason code, and the clause that explains it in the message.
type Cause = (Reason, String);

impl Ipam {
    /// The `Renumbered` condition for a Service that is about to get the addresses `after`. `None` if the Service
    /// loses no address, or is left without any.
    pub(crate) fn renumbering(&self, key: &ServiceKey, after: &[IpAddr]) -> Option<Condition> {
        if after.is_empty() {
            return None;
        }
        let entry = self.services.get(key)?;
        let before = self.published(entry);
        let lost = *before.iter().find(|address| !after.contains(address))?;
        let is_gained = |address: &IpAddr| after.contains(address) && !before.contains(address);
        // The successor is the same host address in the pool's new IPv6 prefix.
        let successor = self.successor(lost).filter(|(address, _)| is_gained(address));
        let (reason, cause) = match (successor, self.table.reserved_for(key).find(is_gained)) {
            (Some((_, pool)), _) => (
                Reason::PrefixChanged,
                format!("pool {pool} follows the IPv6 prefix"),
            ),
            (None, Some(reserved)) => (
                Reason::AddressReserved,
                format!("{reserved} is reserved for the Service"),
            ),
            (None, None) => self.cause_of_loss(&entry.service, lost),
        };
        let message = format!("Changed from {} to {}: {cause}.", join(&before), join(after));
        Some(Condition::new(true, reason.as_str(), message))
    }

    /// The addresses that the controller last gave the Service.
    ///
    /// They are in the status, and repeated in an annotation, the address record. If the two disagree, another
    /// client edited one of them. The status is then trusted only as far as claims confirm it.
    fn published(&self, entry: &ServiceEntry) -> Vec<IpAddr> {
        let in_status = StatusAddresses::of(&entry.service).addresses.into_iter();
        let recorded = &entry.hints().recorded;
        if recorded.is_empty() {
            return in_status.collect();
        }
        let is_claimed = |address: &IpAddr| {
            self.claim(*address)
                .is_some_and(|claim| claim.names(&entry.service.key))
        };
        let claimed: Vec<IpAddr> = in_status.filter(is_claimed).collect();
        if claimed.is_empty() {
            recorded.clone()
        } else {
            claimed
        }
    }

    /// Why the Service cannot keep an address. Decisions do not record that, so this repeats their checks and
    /// reports the first that fails.
    fn cause_of_loss(&self, service: &Service, address: IpAddr) -> Cause {
        let Service { key, request, .. } = service;
        let Some(pool) = self.table.layout().pool_of(address) else {
            return (Reason::AddressNotInPool, format!("no pool contains {address}"));
        };
        let requirements = Requirements::read(request).ok().flatten();
        let no_labels = Labels::new();
        let applicant = Applicant {
            namespace: key.namespace(),
            namespace_labels: self.namespaces.get(key.namespace()).unwrap_or(&no_labels),
            labels: &request.labels,
        };
        if requirements.is_none_or(|requirements| !requirements.allows(address, pool)) {
            let cause = format!("{address} does not match the requested address, pool or IP families");
            (Reason::RequestChanged, cause)
        } else if self.conflicted.contains(address) {
            (
                Reason::AddressConflict,
                format!("a host outside the cluster uses {address}"),
            )
        } else if !self.pools.lets_keep(pool, applicant) {
            (
                Reason::NotAdmitted,
                format!("pool {pool} does not admit the Service"),
            )
        } else if let Some(cause) = self.other_use(key, address) {
            cause
        } else if self.table.is_over_quota(pool, key, 1) {
            let cause = format!(
                "namespace {} has reached its quota in pool {pool}",
                key.namespace()
            );
            (Reason::QuotaExceeded, cause)
        } else {
            (
                Reason::PoolChanged,
                format!("pool {pool} cannot supply all of the Service's addresses"),
            )
        }
    }

    /// The cause, if the Service lost the address to a reservation, to another Service or to a quarantine.
    fn other_use(&self, key: &ServiceKey, address: IpAddr) -> Option<Cause> {
        let state = self.table.get(address);
        if state.is_some_and(|state| state.is_reserved_for_others(key)) {
            return Some((
                Reason::AddressReserved,
                format!("{address} is reserved, and not for the Service"),
            ));
        }
        let is_listed = state.is_some_and(|state| state.claim_lists(key));
        let users = state.into_iter().flat_map(AddressState::users);
        match users
            .chain(self.table.in_status().services_with(address))
            .find(|other| *other != key)
        {
            // The claim still lists this Service, so the two have shared the address until now.
            Some(other) if is_listed => Some((
                Reason::SharingRefused,
                format!("the Service can no longer share {address} with {other}"),
            )),
            Some(other) => Some((Reason::AddressInUse, format!("Service {other} has {address}"))),
            // No Service uses the address, but it is still taken, and this Service was not its last holder.
            None if !is_listed && state.is_some_and(|state| !state.is_quarantined_for(key)) => Some((
                Reason::AddressInUse,
                format!("{address} is quarantined after use by another Service"),
            )),
            None => None,
        }
    }
}

fn join(addresses: &[IpAddr]) -> String {
    let texts: Vec<String> = addresses
        .iter()
        .take(MAX_LISTED)
        .map(ToString::to_string)
        .collect();
    texts.join(" and ")
}
