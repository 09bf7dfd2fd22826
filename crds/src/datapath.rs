//! What `ferrolb-proxy` reports about the path that each Service's traffic takes through its node.
//!
//! A proxy either *steers* a Service's connections to the nodes of its pods, or falls back to kube-proxy. Each proxy
//! publishes its [`Report`] as JSON in an annotation of its Lease.
//!
//! A [`Step`] is one of the paths: direct, masquerade or kube-proxy, from best to worst.

mod details;
mod step;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_core::reason::Reason;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use serde_json::json;

pub use self::details::{Clients, Details, FamilyDetails, Obstacle, ServedClient};
pub use self::step::{Cause, Step, StepDown};

/// The type of the Service condition that names the path.
pub const CONDITION: &str = "ferrolb.io/Datapath";

/// The reason of [`CONDITION`] on [`Step::Masquerade`], whatever the [`Cause`].
pub const MASQUERADED: &str = Reason::Masqueraded.as_str();

/// The message of [`CONDITION`] contains this text if the proxy's settings, not an obstacle, cause the masquerading.
/// The plugin looks for it, so it must stay the same across versions.
pub const MASQUERADED_BY_DEFAULT: &str = "because datapath.masquerade is set";

/// The label of the proxies' Leases. The annotation with the same key holds the report.
pub const LEASE_LABEL: &str = "ferrolb.io/datapath-report";

/// How often a proxy writes an unchanged report.
pub const RENEW_INTERVAL: Duration = Duration::from_secs(20);

/// A starting proxy's `/readyz` page contains this text while its node still forwards. Speakers look for it, so it must
/// stay the same across versions.
pub const RESTART_NOTICE: &str = "the previous process's rules are in force";

/// The most bytes of JSON for the fallbacks of one IP family. An object's annotations are limited to 256 KiB in all.
const MAX_BYTES_PER_FAMILY: usize = 100_000;

/// On a Service: `false` leaves its traffic to kube-proxy, and the name of a [`Step`] pins it to that step.
pub const ANNOTATION: &str = "ferrolb.io/datapath";

/// Whether a Service's annotations allow steering. An invalid value does not.
pub fn is_enabled(annotations: &BTreeMap<String, String>) -> bool {
    annotations
        .get(ANNOTATION)
        .is_none_or(|value| value.trim().eq_ignore_ascii_case("true"))
        || Step::pinned(annotations).is_some()
}

/// Why new connections are left to kube-proxy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "reason", content = "detail")]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Fallback {
    /// The Service opted out with [`ANNOTATION`].
    Disabled,
    /// No port has a serving endpoint.
    NoEndpoints,
    /// The endpoint with this address is on no node of the cluster.
    ExternalEndpoint(String),
    /// The named node has an endpoint, but its proxy does not answer: it is not running, or on another segment.
    ProxyUnreachable(String),
    /// A port uses this protocol. Except with FTP and TFTP, the Service's other ports are still steered.
    UnsupportedProtocol(String),
    /// This entry of `spec.loadBalancerSourceRanges` is not a CIDR.
    InvalidSourceRange(String),
    /// The Node object lists no address of this IP family that is on an Ethernet interface.
    NoNodeAddress,
    /// The cluster has more nodes than this limit.
    TooManyNodes(usize),
    /// This interface shows an eBPF datapath, which takes packets before netfilter.
    EbpfDatapath(String),
    /// The kernel rejected the rules with this error.
    RulesRejected(String),
}

/// One proxy's state for one IP family.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum FamilyReport {
    /// The proxy steers nothing.
    Unavailable(Fallback),
    /// The proxy steers the traffic that arrives on one interface.
    Steering {
        /// The interface that has the node's address.
        interface: String,
        /// The Services that are not steered, by `namespace/name`.
        fallbacks: BTreeMap<String, Fallback>,
    },
}

/// One proxy's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    ipv4: FamilyReport,
    ipv6: FamilyReport,
    truncated: bool,
}

/// The name of the Lease of a node's proxy.
pub fn lease_name(node: &str) -> String {
    format!("ferrolb-proxy-{node}")
}

impl Report {
    /// Combines the states of both families.
    pub const fn new(ipv4: FamilyReport, ipv6: FamilyReport) -> Self {
        Self {
            ipv4,
            ipv6,
            truncated: false,
        }
    }

    /// The state of one family.
    pub const fn family(&self, family: Family) -> &FamilyReport {
        match family {
            Family::V4 => &self.ipv4,
            Family::V6 => &self.ipv6,
        }
    }

    /// Whether fallbacks were omitted to fit the Lease.
    pub const fn is_truncated(&self) -> bool {
        self.truncated
    }

    /// Stores the report in a node's Lease.
    pub fn into_lease(mut self, node: &str, now: MicroTime) -> Lease {
        for family in [&mut self.ipv4, &mut self.ipv6] {
            if let FamilyReport::Steering { fallbacks, .. } = family {
                self.truncated |= details::truncate(fallbacks, MAX_BYTES_PER_FAMILY);
            }
        }
        let mut lease = Lease::default();
        lease.metadata.name = Some(lease_name(node));
        lease.labels_mut().insert(LEASE_LABEL.into(), String::new());
        lease
            .annotations_mut()
            .insert(LEASE_LABEL.into(), json!(self).to_string());
        lease.spec.get_or_insert_default().renew_time = Some(now);
        lease
    }

    /// Reads the report in a Lease.
    pub fn from_lease(lease: &Lease) -> Option<Self> {
        serde_json::from_str(lease.annotations().get(LEASE_LABEL)?).ok()
    }
}
