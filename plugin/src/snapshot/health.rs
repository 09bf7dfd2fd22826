//! What the Leases show about FerroLB's programs and the nodes.
//!
//! Three kinds of Lease matter: the controller's leader Lease, each kubelet's heartbeat, and the Lease in which
//! each node's `ferrolb-proxy` publishes the state of the datapath. For example, after `helm uninstall` the claims
//! still name owners, but the workloads are gone and the controller's Lease is released or stale, so FerroLB counts
//! as stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_core::net::subnet;
use ferrolb_crds::datapath::{Details, Fallback, FamilyReport, RENEW_INTERVAL, Report, lease_name};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use super::{Snapshot, internal_ips};

/// The namespace of the installation instructions.
pub(crate) const DEFAULT_NAMESPACE: &str = "ferrolb-system";
const CONTROLLER_LEASE: &str = "ferrolb-controller";

/// The age at which a Lease counts as abandoned. The controller applies the same limit to the proxies' Leases.
const STALE_AFTER: Duration = RENEW_INTERVAL.saturating_mul(3);

/// A kubelet renews its Lease four times per Lease duration, which is 40 s by default.
const KUBELET_INTERVAL: Duration = Duration::from_secs(10);

/// How late a kubelet's renewal may be. This covers jitter, a slow write, and timestamps in whole seconds.
const KUBELET_SLACK: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default)]
pub(crate) struct Health {
    /// Addresses are allocated, but no speaker is left to announce them. The claims' status is then stale.
    pub(crate) is_stopped: bool,
    /// By node, the InternalIPs on the LAN that its proxy finds on none of its interfaces.
    pub(crate) lost_addresses: BTreeMap<String, Vec<IpAddr>>,
    /// By node, the interfaces whose traffic its proxy steers. Nodes that steer nothing are absent.
    pub(crate) steered: BTreeMap<String, BTreeSet<String>>,
    /// By node, the age of its kubelet's Lease if a renewal is overdue.
    pub(crate) silent_kubelets: BTreeMap<String, Duration>,
}

impl Health {
    /// Derives the health from the Leases of all namespaces.
    pub(crate) fn of(snapshot: &Snapshot, leases: &[Lease]) -> Self {
        // The newest write stands for the current time, so this machine's clock does not matter. Kubernetes' own
        // components renew Leases every few seconds.
        let now = leases.iter().filter_map(written_at).max();
        let is_fresh = |lease: &&Lease| {
            let age = now.zip(written_at(lease)).map(|(now, at)| now.duration_since(at));
            age.is_some_and(|age| age.unsigned_abs() < STALE_AFTER)
        };
        let proxies = leases.iter().filter(is_fresh);
        let proxies: Vec<_> = proxies
            .filter_map(|lease| Some((lease, Report::from_lease(lease)?)))
            .collect();
        let controllers = leases.iter().filter(|lease| lease.name_any() == CONTROLLER_LEASE);
        // FerroLB can run without the chart's workloads, so look for other signs of life.
        let may_run = match controllers.max_by_key(|lease| written_at(lease)) {
            // A controller holds the Lease, and that controller or a proxy still renews its own.
            Some(lease) => is_held(lease) && (is_fresh(&lease) || !proxies.is_empty()),
            None => {
                // The controller can run without a Lease, so any trace of FerroLB counts.
                let has_namespace = snapshot.namespaces.contains_key(DEFAULT_NAMESPACE)
                    && !snapshot.terminating.contains(DEFAULT_NAMESPACE);
                !proxies.is_empty() || !snapshot.node_states.current.is_empty() || has_namespace
            }
        };
        let installation = &snapshot.installation;
        let has_allocations = snapshot
            .claims
            .values()
            .any(|claim| !claim.spec.holders.is_empty());
        // `skipped` is set if the workloads could not be read, and their absence then proves nothing.
        let lacks_speaker_workload =
            installation.skipped.is_none() && installation.workload("speaker").is_none();
        let may_run_without_chart = may_run && installation.workload("controller").is_none();
        Self {
            is_stopped: has_allocations && lacks_speaker_workload && !may_run_without_chart,
            lost_addresses: lost_addresses(snapshot, &proxies),
            steered: steered(snapshot, &proxies),
            silent_kubelets: leases
                .iter()
                .filter_map(|lease| silent_kubelet(lease, now?))
                .collect(),
        }
    }
}

/// When a Lease was last written: by the API server's clock if possible, and otherwise by the writer's.
fn written_at(lease: &Lease) -> Option<Timestamp> {
    let writes = lease.managed_fields().iter();
    let last = writes.filter_map(|write| Some(write.time.as_ref()?.0)).max();
    last.or_else(|| Some(lease.spec.as_ref()?.renew_time.as_ref()?.0))
}

/// The node's name and the Lease's age, if this is a kubelet's Lease whose renewal is overdue.
fn silent_kubelet(lease: &Lease, now: Timestamp) -> Option<(String, Duration)> {
    if lease.namespace().as_deref() != Some("kube-node-lease") {
        return None;
    }
    let seconds = lease.spec.as_ref()?.lease_duration_seconds?;
    let interval = KUBELET_INTERVAL.max(Duration::from_secs(seconds.try_into().ok()?) / 4);
    let age = now.duration_since(written_at(lease)?).unsigned_abs();
    if age < interval + KUBELET_SLACK {
        return None;
    }
    Some((lease.name_any(), age))
}

fn is_held(lease: &Lease) -> bool {
    let holder = lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_ref());
    holder.is_some_and(|holder| !holder.is_empty())
}

/// Computes [`Health::lost_addresses`]. A proxy also reports `NoNodeAddress` for an InternalIP on a tunnel, which
/// is reachable, so only addresses in a LAN's subnet count.
fn lost_addresses(snapshot: &Snapshot, proxies: &[(&Lease, Report)]) -> BTreeMap<String, Vec<IpAddr>> {
    let claims = snapshot.claims.iter();
    let mut lans: Vec<_> = claims
        .filter_map(|(address, claim)| subnet::parse(claim.status.as_ref()?.subnet.as_ref()?, *address))
        .collect();
    for details in proxies.iter().filter_map(|(lease, _)| Details::from_lease(lease)) {
        for family in Family::ALL {
            lans.extend(&details.family(family).addresses);
        }
    }
    let reports = proxies.iter().map(|(lease, report)| (lease.name_any(), report));
    let reports: BTreeMap<_, _> = reports.collect();
    let lost = snapshot.nodes.iter().filter_map(|(name, node)| {
        let report = reports.get(&lease_name(name))?;
        let families = Family::ALL.into_iter();
        let lost: Vec<_> = families
            .filter(|family| *report.family(*family) == FamilyReport::Unavailable(Fallback::NoNodeAddress))
            .filter_map(|family| internal_ips(node).find(|address| Family::of(*address) == family))
            .filter(|address| lans.iter().any(|lan| lan.contains(address)))
            .collect();
        (!lost.is_empty()).then(|| (name.clone(), lost))
    });
    lost.collect()
}

/// Computes [`Health::steered`].
fn steered(snapshot: &Snapshot, proxies: &[(&Lease, Report)]) -> BTreeMap<String, BTreeSet<String>> {
    let leases: BTreeMap<_, _> = proxies
        .iter()
        .map(|(lease, _)| (lease.name_any(), *lease))
        .collect();
    let steered = snapshot.nodes.keys().filter_map(|node| {
        let details = Details::from_lease(leases.get(&lease_name(node))?)?;
        let families = Family::ALL.into_iter();
        let names: BTreeSet<_> = families
            .flat_map(|family| details.family(family).interfaces.clone())
            .collect();
        (!names.is_empty()).then(|| (node.clone(), names))
    });
    steered.collect()
}

#[cfg(test)]
mod tests {
    use ferrolb_crds::datapath::FamilyDetails;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
    use serde_json::json;

    use super::*;
    use crate::snapshot::fixture::{healthy, merged, node_at, state, with};

    fn at(second: i64) -> MicroTime {
        MicroTime(Timestamp::from_second(second).unwrap())
    }

    fn lease(name: &str, holder: &str, second: i64) -> Lease {
        let spec = json!({"holderIdentity": holder, "renewTime": at(second)});
        serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap()
    }

    /// The Lease of a proxy that finds no address of either family.
    fn without_address(node: &str, second: i64) -> Lease {
        let off = || FamilyReport::Unavailable(Fallback::NoNodeAddress);
        Report::new(off(), off()).into_lease(node, at(second))
    }

    #[test]
    fn lists_the_steered_interfaces_of_nodes_that_have_any() {
        let reporting = |node, interfaces: &[&str]| {
            let (mut lease, mut ipv4) = (without_address(node, 1000), FamilyDetails::default());
            ipv4.interfaces = interfaces.iter().map(|name| (*name).to_owned()).collect();
            Details::new(ipv4, FamilyDetails::default()).add_to(&mut lease);
            lease
        };
        let health = Health::of(&healthy(), &[reporting("n1", &["eth0"]), reporting("n2", &[])]);
        assert_eq!(json!(health.steered), json!({"n1": ["eth0"]}));
    }

    #[test]
    fn an_internal_ip_is_lost_only_if_it_is_on_the_lan_and_the_report_is_fresh() {
        for (address, second, is_lost) in [
            ("192.0.2.13", 990, true),
            ("192.0.2.13", 900, false),
            ("100.64.0.13", 990, false),
        ] {
            let leases = [lease("n1", "n1", 1000), without_address("n3", second)];
            let health = Health::of(&with(&[node_at("n3", address)]), &leases);
            assert_eq!(
                health.lost_addresses.contains_key("n3"),
                is_lost,
                "{address} {second}"
            );
            assert!(health.lost_addresses.values().flatten().all(IpAddr::is_ipv4));
        }
    }

    #[test]
    fn a_wrong_clock_on_a_node_makes_no_lease_stale() {
        let mut leases = [lease("n1", "n1", 90_000), without_address("n3", 0)];
        for lease in &mut leases {
            let writes = json!([{"time": "2026-01-01T00:00:00Z"}]);
            lease.metadata.managed_fields = serde_json::from_value(writes).unwrap();
        }
        let health = Health::of(&with(&[node_at("n3", "192.0.2.13")]), &leases);
        assert!(health.lost_addresses.contains_key("n3"));
    }

    #[test]
    fn tells_a_removed_installation_from_one_without_the_chart() {
        assert!(!Health::of(&healthy(), &[]).is_stopped);
        let mut snapshot = healthy();
        snapshot.installation.workloads.pop();
        assert!(Health::of(&snapshot, &[]).is_stopped, "no DaemonSet");

        snapshot.installation.workloads.clear();
        assert!(Health::of(&snapshot, &[]).is_stopped, "no namespace");
        snapshot.set_states(&[merged(state("n1", &[]), json!({"speaker": {"pod": null}}))]);
        assert!(!Health::of(&snapshot, &[]).is_stopped, "a speaker outside a pod");
        snapshot.set_states(&[]);
        snapshot
            .namespaces
            .insert(DEFAULT_NAMESPACE.to_owned(), [].into());
        for (leases, is_stopped) in [
            (vec![], false),
            (vec![lease(CONTROLLER_LEASE, "a", 990)], false),
            (vec![lease(CONTROLLER_LEASE, "", 990)], true),
            (vec![lease(CONTROLLER_LEASE, "a", 900)], true),
            (
                vec![lease(CONTROLLER_LEASE, "a", 900), without_address("n1", 990)],
                false,
            ),
        ] {
            let leases = [leases, vec![lease("n1", "n1", 1000)]].concat();
            assert_eq!(
                Health::of(&snapshot, &leases).is_stopped,
                is_stopped,
                "{leases:?}"
            );
        }
        snapshot.terminating.insert(DEFAULT_NAMESPACE.to_owned());
        assert!(
            Health::of(&snapshot, &[]).is_stopped,
            "a namespace that is being deleted"
        );
        snapshot.claims.clear();
        assert!(!Health::of(&snapshot, &[]).is_stopped, "nothing is allocated yet");
    }
}
