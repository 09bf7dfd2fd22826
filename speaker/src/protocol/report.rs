//! Derives the desired claim status from the election, and reports only changes.
//!
//! A *report* is the status that this node wants a claim to have, or `None` once it has nothing to say about that
//! claim. The API thread writes it.
//!
//! For example, this node takes a VIP over, and reports itself as the owner once. When a peer later takes the VIP,
//! this node reports `None`, and leaves the status to that peer.
//!
//! [Glossary](ferrolb_core::glossary): diagnosis, epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ferrolb_core::k8s::condition::Condition;
use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::net::interface::{IfIndex, MacAddress};
use ferrolb_core::net::subnet::{self, ReservedRole};
use ferrolb_core::ownership::{DesiredStatus, Diagnoses, NamedOwner, Ownership};
use ferrolb_core::placement::cluster_state::ClusterState;
use ferrolb_core::reason::MoveReason;
use ferrolb_core::resources::claim::Conflict;
use ferrolb_core::time::{self, Now};
use ferrolb_core::util::small::SmallSet;
use ferrolb_crds::convert::time::timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

use crate::netlink::Interfaces;
use crate::source::{Desired, LastMove, Owner, Reports};

/// Remembers the last report for each VIP.
#[derive(Debug, Default)]
pub(super) struct Reporter {
    reported: BTreeMap<IpAddr, Arc<Desired>>,
    /// The distinct owner values, which the reports share, since nearly all VIPs of a node use the same interfaces.
    owners: Vec<Arc<Owner>>,
    /// The conditions that say why VIPs have no owner.
    diagnoses: Diagnoses,
}

/// The inputs of a report.
pub(super) struct Context<'a> {
    pub(super) node: &'a NodeName,
    pub(super) ownership: &'a Ownership,
    pub(super) interfaces: &'a Interfaces,
    /// Provides pool names for the log.
    pub(super) cluster: &'a ClusterState,
    /// The owner in each claim's status.
    pub(super) named_owners: &'a BTreeMap<IpAddr, NamedOwner>,
    pub(super) wall: Timestamp,
}

impl Reporter {
    /// Updates the diagnoses of unowned VIPs, which [`Self::changes`] then includes.
    pub(super) fn diagnose(&mut self, ownership: &Ownership, time: time::Time, wall: Timestamp) {
        let wall = timestamp(&Time(wall));
        self.diagnoses.update(ownership, Now { time, wall });
    }

    /// When a report is due even if nothing changes.
    pub(super) const fn poll_timeout(&self) -> Option<time::Time> {
        self.diagnoses.poll_timeout()
    }

    /// The reports that changed since the last call.
    pub(super) fn changes(&mut self, context: &Context<'_>) -> Reports {
        let plan = context.ownership.plan();
        // The plan's `trials` are new VIPs that this node is still probing for conflicts.
        let owned = plan.announcements.keys().chain(plan.trials.keys());
        let vips: BTreeSet<IpAddr> = owned.chain(context.named_owners.keys()).copied().collect();
        // Each VIP that still has a status is removed from `gone` below. The remaining reports are retracted.
        let mut gone: BTreeSet<IpAddr> = self.reported.keys().copied().collect();
        let mut reports = Reports::new();
        for vip in vips {
            let named = context.named_owners.get(&vip);
            let Some(status) = context.ownership.desired_status(vip, named) else {
                continue;
            };
            gone.remove(&vip);
            let desired = self.desired(vip, status, context);
            if self.reported.get(&vip).is_none_or(|before| **before != desired) {
                reports.insert(vip, Some(desired.into()));
            }
        }
        for (vip, diagnosis) in self.diagnoses.conditions() {
            gone.remove(&vip);
            let desired = Desired::unannounced(Arc::clone(diagnosis));
            if self.reported.get(&vip).is_none_or(|before| **before != desired) {
                reports.insert(vip, Some(desired.into()));
            }
        }
        reports.extend(gone.into_iter().map(|vip| (vip, None)));
        for (vip, desired) in &reports {
            let before = self.reported.get(vip).and_then(|before| before.owner.as_deref());
            let owner = desired.as_ref().and_then(|desired| desired.owner.as_deref());
            if let Some(owner) = owner
                && let Some(role) = newly_reserved(*vip, before, owner)
            {
                warn_of_subnet(*vip, owner, role, context.cluster);
            }
            match desired {
                Some(desired) => self.reported.insert(*vip, Arc::clone(desired)),
                None => self.reported.remove(vip),
            };
        }
        // Drop the owner values that no report uses any more.
        self.owners.retain(|owner| Arc::strong_count(owner) > 1);
        reports
    }

    /// Adds interface names, the conflict condition and timestamps to the election's status of a VIP.
    fn desired(&mut self, vip: IpAddr, status: DesiredStatus, context: &Context<'_>) -> Desired {
        let (epoch, owner, last_move, host) = match status {
            DesiredStatus::Try { host } => {
                // The VIP is being probed for conflicts. The epoch is not written until it is first announced.
                let last_move = LastMove {
                    from: None,
                    reason: MoveReason::Unowned,
                };
                (0, None, last_move, host)
            }
            DesiredStatus::Clear { epoch, reason } => {
                let from = context.named_owners.get(&vip).map(|named| named.node.clone());
                (epoch, None, LastMove { from, reason }, None)
            }
            DesiredStatus::Own {
                epoch,
                reason,
                from,
                interfaces,
                stranger: foreign_mac,
            } => (
                epoch,
                Some(self.shared(owner(vip, &interfaces, context.node, context.interfaces))),
                LastMove { from, reason },
                foreign_mac,
            ),
        };
        let conflict = match owner {
            Some(_) => host.map(foreign_host),
            None => host.map(in_use),
        };
        let reported = self
            .reported
            .get(&vip)
            .filter(|before| before.diagnosis.is_none());
        let conflict_before = reported.and_then(|before| before.conflict.as_deref());
        let now = timestamp(&Time(context.wall));
        // `since` is the time of the last move. A new epoch does not reset it, because an owner can raise its epoch
        // without a move.
        let since = match reported {
            Some(before) if before.last_move == last_move && before.owner.is_some() == owner.is_some() => {
                before.since
            }
            _ => context.wall,
        };
        Desired {
            epoch,
            owner,
            since,
            last_move,
            // `begin` sets the transition time, and keeps the earlier one if the conflict continues.
            conflict: conflict.map(|conflict| Box::new(conflict.begin(conflict_before, now))),
            conflicting_host: host,
            diagnosis: None,
        }
    }

    /// Interns an owner.
    fn shared(&mut self, owner: Owner) -> Arc<Owner> {
        if let Some(known) = self.owners.iter().find(|known| ***known == owner) {
            return Arc::clone(known);
        }
        let owner = Arc::new(owner);
        self.owners.push(Arc::clone(&owner));
        owner
    }
}

/// The condition for a conflict found before first use.
fn in_use(mac: MacAddress) -> Condition {
    let message = format!(
        "The host {mac} already uses the address, so it is not announced until that host releases it: \
         exclude the address in the pool"
    );
    Condition::new(true, Conflict::InUse.as_str(), message)
}

/// The condition for a host outside the cluster that uses an announced VIP.
fn foreign_host(mac: MacAddress) -> Condition {
    let message = format!(
        "The host {mac} outside this cluster also uses the address: change the host's address, or exclude the \
         address in the pool and allocate another to the Service"
    );
    Condition::new(true, Conflict::ForeignHost.as_str(), message)
}

/// The owner status for a VIP announced on the interfaces `on`.
fn owner(vip: IpAddr, on: &SmallSet<IfIndex>, node: &NodeName, interfaces: &Interfaces) -> Owner {
    let known: Vec<_> = on.iter().filter_map(|index| interfaces.get(*index)).collect();
    let subnets = known.iter().flat_map(|interface| &interface.addresses);
    Owner {
        node: node.clone(),
        interfaces: known.iter().map(|interface| interface.name.clone()).collect(),
        mac: known.first().map(|interface| interface.mac),
        subnet: subnet::smallest(subnets.copied(), vip),
    }
}

/// The VIP's reserved role in its subnet, such as broadcast address, if the subnet changed.
fn newly_reserved(vip: IpAddr, before: Option<&Owner>, owner: &Owner) -> Option<ReservedRole> {
    let subnet = owner.subnet?;
    if before.and_then(|before| before.subnet) == Some(subnet) {
        return None;
    }
    subnet::keeping(subnet, vip)
}

fn warn_of_subnet(vip: IpAddr, owner: &Owner, role: ReservedRole, cluster: &ClusterState) {
    tracing::warn!(
        event = "vip_reserved_in_subnet",
        %vip,
        pool = cluster.claims.get(&vip).map(|claim| claim.pool.as_str()),
        node = %owner.node,
        interfaces = owner.interfaces.join(", "),
        subnet = owner.subnet.map(tracing::field::display),
        keeps = role.as_str(),
        "VIP is a reserved address of its subnet and may be unreachable; exclude it in the pool"
    );
}

#[cfg(test)]
mod tests {
    use ferrolb_core::k8s::node::Boot;
    use ferrolb_core::k8s::service::{ServiceKey, TrafficPolicy};
    use ferrolb_core::net::interface::Interface;
    use ferrolb_core::ownership::{Config, ConflictingHost};
    use ferrolb_core::placement::cluster_state::{Advertisement, ClaimInfo, HolderInfo, NodeInfo};
    use ferrolb_core::reason::MoveReason;
    use ferrolb_core::time::Time;

    use super::*;
    use crate::source::Role;

    fn mk_interfaces() -> Interfaces {
        let mk = |index, name: &str, addresses: &[&str]| Interface {
            index: IfIndex(index),
            name: name.to_owned(),
            mac: MacAddress([2, 0, 0, 0, 0, 1]),
            port_macs: Vec::new(),
            addresses: addresses
                .iter()
                .map(|text| text.parse().expect("a literal prefix"))
                .collect(),
            default_routes: Vec::new(),
        };
        Interfaces {
            usable: vec![
                mk(
                    2,
                    "eth0",
                    &["192.0.2.11/24", "192.0.2.200/32", "2001:db8::b/64", "fe80::1/64"],
                ),
                mk(3, "eth1", &["10.0.0.11/8"]),
            ],
            ..Interfaces::default()
        }
    }

    fn mk_ownership(role: Role) -> Ownership {
        let config = Config {
            node: "n1".into(),
            boot: Boot(1),
            timing: role.timing(),
        };
        Ownership::new(config, Time::ZERO)
    }

    fn owner_on(vip: &str, on: &[u32]) -> Owner {
        let on = on.iter().copied().map(IfIndex).collect();
        owner(
            vip.parse().expect("a literal address"),
            &on,
            &"n1".into(),
            &mk_interfaces(),
        )
    }

    /// A lone speaker that owns one VIP, and its cluster state.
    fn mk_owning(vip: IpAddr, role: Role) -> (Ownership, ClusterState) {
        let holder = HolderInfo {
            service: ServiceKey::new("default", "web"),
            traffic_policy: TrafficPolicy::Cluster,
            advertisements: vec!["lan".to_owned()],
        };
        let claim = ClaimInfo {
            version: 1,
            pool: "home".to_owned(),
            holders: vec![holder],
            detects_conflicts: false,
            status_epoch: 0,
            status_owner: None,
            move_to: None,
        };
        let advertisement = Advertisement {
            name: "lan".to_owned(),
            node_selectors: Vec::new(),
            interfaces: Vec::new(),
            preferred_nodes: Vec::new(),
        };
        let cluster = ClusterState {
            complete: true,
            are_endpoints_listed: true,
            claims: BTreeMap::from([(vip, claim.into())]),
            pools: BTreeMap::from([("home".to_owned(), vec![advertisement])]),
            nodes: BTreeMap::from([("n1".into(), NodeInfo::default())]),
            interfaces: mk_interfaces().usable,
            ..ClusterState::default()
        };
        let mut ownership = mk_ownership(role);
        ownership.handle_cluster_state(Time::ZERO, Arc::new(cluster.clone()));
        while !ownership.plan().announcements.contains_key(&vip) {
            let next = ownership.poll_timeout().expect("it goes on");
            assert!(next < Time::from_millis(60_000), "it takes nothing");
            ownership.handle_timeout(next);
        }
        (ownership, cluster)
    }

    #[test]
    fn reports_a_vip_once_and_retracts_it_when_the_claim_is_gone() {
        let vip = "192.0.2.200".parse().expect("a literal address");
        let (mut ownership, cluster) = mk_owning(vip, Role::Services);
        let mut reporter = Reporter::default();
        let mut report = |ownership: &Ownership| {
            let reports = reporter.changes(&Context {
                node: &"n1".into(),
                ownership,
                interfaces: &mk_interfaces(),
                cluster: &cluster,
                named_owners: &BTreeMap::new(),
                wall: Timestamp::UNIX_EPOCH,
            });
            let reported = reports.into_iter();
            let reported = reported
                .map(|(vip, desired)| (vip, desired.is_some()))
                .collect::<Vec<_>>();
            (reported, reporter.owners.len())
        };
        assert_eq!(report(&ownership), (vec![(vip, true)], 1));
        assert_eq!(report(&ownership), (vec![], 1));
        let gone = ClusterState {
            claims: BTreeMap::new(),
            ..cluster.clone()
        };
        ownership.handle_cluster_state(Time::from_millis(60_000), Arc::new(gone));
        assert_eq!(report(&ownership), (vec![(vip, false)], 0));
        assert_eq!(report(&ownership), (vec![], 0));
    }

    #[test]
    fn control_plane_reports_a_conflicting_host_until_it_is_quiet_for_a_minute() {
        let vip: IpAddr = "192.0.2.200".parse().expect("a literal address");
        let (mut ownership, cluster) = mk_owning(vip, Role::ControlPlane);
        let reported = |ownership: &Ownership| {
            let reports = Reporter::default().changes(&Context {
                node: &"n1".into(),
                ownership,
                interfaces: &mk_interfaces(),
                cluster: &cluster,
                named_owners: &BTreeMap::new(),
                wall: Timestamp::UNIX_EPOCH,
            });
            reports[&vip].as_ref().expect("it owns the VIP").conflicting_host
        };
        let mac = MacAddress([2, 0, 0, 0, 0, 9]);
        let host = ConflictingHost {
            mac,
            node: None,
            answers: false,
        };
        let mut now = Time::from_millis(60_000);
        ownership.handle_conflicting_host(now, vip, IfIndex(2), Some(host));
        assert_eq!(reported(&ownership), Some(mac));
        while reported(&ownership).is_some() {
            now = now.max(ownership.poll_timeout().expect("it goes on"));
            assert!(now <= Time::from_millis(121_000), "the conflict lasts");
            ownership.handle_timeout(now);
        }
        assert!(now >= Time::from_millis(120_000), "the conflict ends early");
    }

    #[test]
    fn owner_includes_the_subnet_of_the_vip() {
        for (vip, on, expected) in [
            ("192.0.2.200", &[2][..], Some("192.0.2.0/24")),
            ("192.0.2.255", &[2, 3], Some("192.0.2.0/24")),
            ("2001:db8::", &[2], Some("2001:db8::/64")),
            ("10.255.255.255", &[3], Some("10.0.0.0/8")),
            ("10.255.255.255", &[2], None),
            ("198.51.100.1", &[2, 3], None),
            ("192.0.2.255", &[7], None),
        ] {
            let expected = expected.map(|text| text.parse().expect("a literal subnet"));
            assert_eq!(owner_on(vip, on).subnet, expected, "{vip} on {on:?}");
        }
    }

    #[test]
    fn raising_the_epoch_keeps_the_owner_timestamp() {
        let vip = "192.0.2.200".parse().expect("a literal address");
        let ownership = mk_ownership(Role::Services);
        let mut reporter = Reporter::default();
        let second = |second| Timestamp::from_second(second).expect("a second");
        for (now, epoch, from, since) in [(1, 1, "n2", 1), (2, 3, "n2", 1), (3, 5, "n3", 3)] {
            let status = DesiredStatus::Own {
                epoch,
                reason: MoveReason::NodeDown,
                from: Some(from.into()),
                interfaces: [IfIndex(2)].into_iter().collect(),
                stranger: None,
            };
            let context = Context {
                node: &"n1".into(),
                ownership: &ownership,
                interfaces: &mk_interfaces(),
                cluster: &ClusterState::default(),
                named_owners: &BTreeMap::new(),
                wall: second(now),
            };
            let desired = reporter.desired(vip, status, &context);
            assert_eq!((desired.epoch, desired.since), (epoch, second(since)));
            reporter.reported.insert(vip, desired.into());
        }
    }

    #[test]
    fn warns_of_a_reserved_address_once_per_subnet() {
        let vip = "192.0.2.255";
        let address = vip.parse().expect("a literal address");
        let owner = owner_on(vip, &[2]);
        assert_eq!(
            newly_reserved(address, None, &owner),
            Some(ReservedRole::Broadcast)
        );
        let elsewhere = owner_on(vip, &[3]);
        assert_eq!(
            newly_reserved(address, Some(&elsewhere), &owner),
            Some(ReservedRole::Broadcast)
        );
        let with_another_mac = Owner {
            mac: None,
            ..owner.clone()
        };
        assert_eq!(newly_reserved(address, Some(&with_another_mac), &owner), None);
        assert_eq!(newly_reserved(address, None, &elsewhere), None);
        let usual = owner_on("192.0.2.200", &[2]);
        let address = "192.0.2.200".parse().expect("a literal address");
        assert_eq!(newly_reserved(address, None, &usual), None);
    }
}
