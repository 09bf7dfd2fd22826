//! Turns a Service's request into constraints on its addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::net::address::Family;
use crate::reason::{Refusal, Refused};
use crate::resources::pool::PoolName;
use crate::resources::request::{AddressRequest, FamilyPolicy, ServiceRequest};
use crate::util::small::SmallSet;

/// The constraints on a Service's addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Requirements {
    pub(crate) need: FamilyNeed,
    /// The requested addresses, IPv4 first. With PreferDualStack, one family may be left out.
    pub(crate) requested: Option<Vec<IpAddr>>,
    /// The requested pool.
    pub(crate) pool: Option<PoolName>,
    /// Reserved addresses, at most one per family. Each excludes all others of its family.
    pub(crate) reserved: BTreeSet<IpAddr>,
}

/// Which families a Service wants from a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FamilyNeed {
    /// A single family.
    One(Family),
    /// Both or nothing.
    Both,
    /// Both if possible; else the one given, else the other.
    Prefer(Family),
}

impl FamilyNeed {
    /// Every possible value.
    pub(crate) const ALL: [Self; 5] = [
        Self::One(Family::V4),
        Self::One(Family::V6),
        Self::Both,
        Self::Prefer(Family::V4),
        Self::Prefer(Family::V6),
    ];

    /// The families to allocate if all are available.
    pub(super) const fn families(self) -> &'static [Family] {
        match self {
            Self::One(Family::V4) => &[Family::V4],
            Self::One(Family::V6) => &[Family::V6],
            Self::Both | Self::Prefer(_) => &Family::ALL,
        }
    }

    /// Whether holding these families is enough.
    pub(super) fn is_met_by(self, held: &BTreeSet<Family>) -> bool {
        match self {
            Self::One(family) => held.contains(&family),
            Self::Both => held.len() == Family::ALL.len(),
            Self::Prefer(_) => !held.is_empty(),
        }
    }

    /// The minimum number of addresses that satisfies the Service.
    pub(super) const fn min_addresses(self) -> u32 {
        match self {
            Self::One(_) | Self::Prefer(_) => 1,
            Self::Both => 2,
        }
    }

    /// How many Services with this need the given numbers of free addresses can serve.
    pub(super) fn servable(self, v4: u128, v6: u128) -> u128 {
        match self {
            Self::One(Family::V4) => v4,
            Self::One(Family::V6) => v6,
            Self::Both => v4.min(v6),
            Self::Prefer(_) => v4.saturating_add(v6),
        }
    }
}

impl Requirements {
    /// The minimum number of addresses that satisfies the Service.
    pub(super) fn min_addresses(&self) -> u32 {
        match &self.requested {
            Some(addresses) => u32::try_from(addresses.len()).unwrap_or(u32::MAX),
            None => self.need.min_addresses(),
        }
    }

    /// Parses a request. Returns `None` for a headless Service.
    ///
    /// # Errors
    /// If no address could ever satisfy it.
    pub(super) fn read(request: &ServiceRequest) -> Result<Option<Self>, Refusal> {
        let Some(need) = read_families(request)? else {
            return Ok(None);
        };
        let requested = match &request.addresses {
            AddressRequest::Any => None,
            AddressRequest::Exactly(addresses) => {
                check_families(need, addresses)?;
                Some(addresses.clone())
            }
            AddressRequest::Invalid(refusal) => return Err(refusal.clone()),
        };
        Ok(Some(Self {
            need,
            requested,
            pool: request.pool.clone(),
            reserved: BTreeSet::new(),
        }))
    }

    /// Whether an address of a pool meets the constraints.
    pub(super) fn allows(&self, address: IpAddr, pool: &PoolName) -> bool {
        self.need.families().contains(&Family::of(address))
            && !displaces(self.requested.iter().flatten(), address)
            && self.pool.as_ref().is_none_or(|asked| asked == pool)
            && !displaces(&self.reserved, address)
    }

    /// Keeps the addresses of the families that the Service wants.
    pub(super) fn of_wanted_families(&self, addresses: impl Iterator<Item = IpAddr>) -> BTreeSet<IpAddr> {
        let is_wanted = |address: &IpAddr| self.need.families().contains(&Family::of(*address));
        addresses.filter(is_wanted).collect()
    }

    /// The requested and the reserved addresses together; `None` without a request, or if they conflict.
    pub(super) fn requested_with(&self, reserved: &BTreeSet<IpAddr>) -> Option<Vec<IpAddr>> {
        let requested = self.requested.as_ref()?;
        let all: SmallSet<IpAddr> = requested.iter().chain(reserved).copied().collect();
        let conflicts = all.iter().any(|address| displaces(&all, *address));
        (!conflicts).then(|| all.into_iter().collect())
    }
}

/// Whether `chosen` has a different address of the same family.
pub(super) fn displaces<'a>(chosen: impl IntoIterator<Item = &'a IpAddr>, address: IpAddr) -> bool {
    let mut chosen = chosen.into_iter();
    chosen.any(|other| *other != address && Family::of(*other) == Family::of(address))
}

/// The families of a Service's cluster IPs.
pub(super) fn cluster_families(request: &ServiceRequest) -> BTreeSet<Family> {
    request.cluster_ips.iter().copied().map(Family::of).collect()
}

/// The families that a Service needs, or `None` for a headless Service.
fn read_families(request: &ServiceRequest) -> Result<Option<FamilyNeed>, Refusal> {
    let Some(first) = request.cluster_ips.first().copied().map(Family::of) else {
        return Ok(None);
    };
    let has_both = cluster_families(request).len() == Family::ALL.len();
    let need = match request.family_policy {
        FamilyPolicy::SingleStack => FamilyNeed::One(first),
        FamilyPolicy::PreferDualStack if has_both => {
            FamilyNeed::Prefer(request.primary_family.unwrap_or(Family::V4))
        }
        FamilyPolicy::PreferDualStack => FamilyNeed::One(first),
        FamilyPolicy::RequireDualStack if has_both => FamilyNeed::Both,
        FamilyPolicy::RequireDualStack => {
            return Err(Refusal::new(
                Refused::SingleClusterIp,
                format!(
                    "ipFamilyPolicy is RequireDualStack, but the Service has only an {} cluster IP",
                    first.as_str()
                ),
            ));
        }
    };
    Ok(Some(need))
}

/// Checks that the requested addresses cover the required families, and no others.
fn check_families(need: FamilyNeed, addresses: &[IpAddr]) -> Result<(), Refusal> {
    let asked: BTreeSet<Family> = addresses.iter().copied().map(Family::of).collect();
    let wanted: BTreeSet<Family> = need.families().iter().copied().collect();
    if asked.is_subset(&wanted) && need.is_met_by(&asked) {
        return Ok(());
    }
    Err(Refusal::new(
        Refused::FamilyMismatch,
        format!(
            "The request is for {}, but the Service uses {}. Request one address for each entry of \
             spec.ipFamilies, or change spec.ipFamilyPolicy.",
            join_families(&asked),
            join_families(&wanted)
        ),
    ))
}

fn join_families(families: &BTreeSet<Family>) -> String {
    let words: Vec<_> = families.iter().map(|family| family.as_str()).collect();
    words.join(" and ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::k8s::selector::Labels;
    use crate::k8s::service::TrafficPolicy;
    use crate::resources::request::Eligibility;

    const V4: &str = "10.96.0.1";
    const V6: &str = "fd00::1";

    fn mk_request(cluster_ips: &[&str], family_policy: FamilyPolicy, asked: Option<&str>) -> ServiceRequest {
        let cluster_ips: Vec<IpAddr> = cluster_ips
            .iter()
            .map(|text| text.parse().expect("an address"))
            .collect();
        ServiceRequest {
            eligibility: Eligibility::Eligible,
            family_policy,
            primary_family: cluster_ips.first().copied().map(Family::of),
            cluster_ips,
            addresses: AddressRequest::parse(asked, None),
            pool: None,
            labels: Labels::new(),
            ports: Vec::new(),
            traffic_policy: TrafficPolicy::Cluster,
            sharing_key: None,
            selector: Labels::new(),
        }
    }

    #[test]
    fn the_cluster_ips_and_the_policy_say_which_families_are_wanted() {
        use FamilyPolicy::{PreferDualStack, RequireDualStack, SingleStack};
        let one = |family| Ok(Some(FamilyNeed::One(family)));
        for (cluster_ips, policy, expected) in [
            (&[][..], RequireDualStack, Ok(None)),
            (&[V6], SingleStack, one(Family::V6)),
            (&[V6, V4], SingleStack, one(Family::V6)),
            (&[V4], PreferDualStack, one(Family::V4)),
            (
                &[V6, V4],
                PreferDualStack,
                Ok(Some(FamilyNeed::Prefer(Family::V6))),
            ),
            (&[V6, V4], RequireDualStack, Ok(Some(FamilyNeed::Both))),
            (&[V4], RequireDualStack, Err(Refused::SingleClusterIp)),
        ] {
            let read = Requirements::read(&mk_request(cluster_ips, policy, None));
            let need = read
                .map(|wants| wants.map(|wants| wants.need))
                .map_err(|refusal| refusal.reason);
            assert_eq!(need, expected, "{cluster_ips:?} {policy:?}");
        }
    }

    #[test]
    fn only_prefer_dual_stack_may_request_a_subset_of_its_families() {
        let read = |policy, asked| {
            let wants = Requirements::read(&mk_request(&[V4, V6], policy, Some(asked)));
            wants
                .map(|wants| {
                    wants
                        .and_then(|wants| wants.requested)
                        .map_or(0, |requested| requested.len())
                })
                .map_err(|refusal| refusal.reason)
        };
        for policy in [FamilyPolicy::PreferDualStack, FamilyPolicy::RequireDualStack] {
            assert_eq!(read(policy, "10.0.0.1,fd01::1"), Ok(2));
        }
        for one in ["10.0.0.1", "fd01::1"] {
            assert_eq!(read(FamilyPolicy::PreferDualStack, one), Ok(1));
            assert_eq!(
                read(FamilyPolicy::RequireDualStack, one),
                Err(Refused::FamilyMismatch)
            );
        }
        assert_eq!(read(FamilyPolicy::SingleStack, "10.0.0.1"), Ok(1));
        assert_eq!(
            read(FamilyPolicy::SingleStack, "10.0.0.1,fd01::1"),
            Err(Refused::FamilyMismatch)
        );
        assert_eq!(
            read(FamilyPolicy::SingleStack, "ten"),
            Err(Refused::InvalidAddress)
        );
    }

    #[test]
    fn an_address_is_allowed_by_family_list_and_pool() {
        let mut request = mk_request(&[V4], FamilyPolicy::SingleStack, Some("10.0.0.1"));
        request.pool = Some("a".into());
        let wants = Requirements::read(&request)
            .expect("no refusal")
            .expect("requirements");
        let allows =
            |address: &str, pool: &str| wants.allows(address.parse().expect("an address"), &pool.into());
        assert!(allows("10.0.0.1", "a"));
        assert!(!allows("10.0.0.1", "b"));
        assert!(!allows("10.0.0.2", "a"));
        assert!(!allows("fd00::1", "a"));
    }

    #[test]
    fn servable_count_follows_the_needed_families() {
        let servable = |need: FamilyNeed| need.servable(3, 5);
        assert_eq!(servable(FamilyNeed::One(Family::V4)), 3);
        assert_eq!(servable(FamilyNeed::One(Family::V6)), 5);
        assert_eq!(servable(FamilyNeed::Both), 3);
        assert_eq!(servable(FamilyNeed::Prefer(Family::V4)), 8);
        assert_eq!(FamilyNeed::Prefer(Family::V6).servable(u128::MAX, 1), u128::MAX);
    }
}
