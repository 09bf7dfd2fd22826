//! Addresses that a Service names outside its request and status.

use std::net::IpAddr;

use super::request::{Eligibility, Service};

/// A Service's `spec.externalIPs` and its address record. Empty for most Services.
///
/// The address record is an annotation that repeats the addresses in the status, because backups omit the status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceHints {
    /// `spec.externalIPs`, in its order.
    pub(crate) external_ips: Vec<IpAddr>,
    /// The addresses in the address record. Empty if they equal the addresses in the status.
    pub(crate) recorded: Vec<IpAddr>,
    /// Whether the status has addresses, and the address record is missing or differs from them.
    pub(crate) is_record_outdated: bool,
}

impl ServiceHints {
    /// The hints of an ordinary Service.
    pub(crate) const NONE: &Self = &Self {
        external_ips: Vec::new(),
        recorded: Vec::new(),
        is_record_outdated: false,
    };

    /// Creates the hints for one version of a Service. `recorded` has at most one address per family, IPv4 first.
    pub fn new(service: &Service, external_ips: Vec<IpAddr>, recorded: Vec<IpAddr>) -> Self {
        let in_status = || service.status.ingress.iter().filter_map(|entry| entry.address);
        let is_managed = service.request.eligibility == Eligibility::Eligible;
        let record_differs = is_managed && in_status().ne(recorded.iter().copied());
        Self {
            external_ips,
            recorded: if record_differs { recorded } else { Vec::new() },
            is_record_outdated: record_differs && in_status().next().is_some(),
        }
    }

    /// Whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        self == Self::NONE
    }
}
