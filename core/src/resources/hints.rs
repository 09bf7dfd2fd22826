//! Inputs of allocation that a Service has outside its request and status.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::request::{Eligibility, Service};

/// A Service's `spec.externalIPs`, its address record, and the effects of Cilium's annotations. Empty for most Services.
///
/// The address record is an annotation that repeats the addresses in the status, because backups omit the status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceHints {
    /// `spec.externalIPs`, in its order.
    pub(crate) external_ips: Vec<IpAddr>,
    /// The addresses in the address record. Empty if they equal the addresses in the status.
    pub(crate) recorded: Vec<IpAddr>,
    /// Whether the Service needs a patch only to update the annotations in which the controller keeps its records.
    pub(crate) is_record_outdated: bool,
    /// Whether Cilium's address annotation is ignored until it is edited.
    pub(crate) has_ignored_request: bool,
    /// The other namespaces whose Services may share an address with this one. `None` allows all.
    pub(crate) sharing_namespaces: Option<BTreeSet<String>>,
}

impl ServiceHints {
    /// The hints of an ordinary Service.
    pub(crate) const NONE: &Self = &Self {
        external_ips: Vec::new(),
        recorded: Vec::new(),
        is_record_outdated: false,
        has_ignored_request: false,
        sharing_namespaces: None,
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
            has_ignored_request: false,
            sharing_namespaces: None,
        }
    }

    /// Asks for a patch even if the status and the address record are up to date, because the driver has another
    /// annotation to write with it.
    #[must_use]
    pub fn with_outdated_record(mut self) -> Self {
        self.is_record_outdated = true;
        self
    }

    /// Notes that Cilium's address annotation is ignored until it is edited.
    #[must_use]
    pub fn with_ignored_request(mut self) -> Self {
        self.has_ignored_request = true;
        self
    }

    /// Limits sharing to Services in the same namespace and in these. Like a pool's rule about namespaces, this keeps
    /// new Services from joining, and separates none that already share an address.
    #[must_use]
    pub fn with_sharing_namespaces(mut self, namespaces: BTreeSet<String>) -> Self {
        self.sharing_namespaces = Some(namespaces);
        self
    }

    /// Whether there is nothing to store.
    pub fn is_empty(&self) -> bool {
        self == Self::NONE
    }
}
