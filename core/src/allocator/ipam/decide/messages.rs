//! Condition messages for refused Services: the cause, then the fix.
//!
//! A message depends only on stored state, so that a restarted controller writes the same text.

use std::fmt::Display;
use std::net::IpAddr;

use super::Granted;
use super::sharing::Objection;
use crate::allocator::ipam::pools::Pools;
use crate::allocator::ipam::requirements::FamilyNeed;
use crate::allocator::ipam::table::AddressTable;
use crate::allocator::ipam::table::address::AddressState;
use crate::allocator::ipam::table::excluded::Exclusion;
use crate::k8s::service::ServiceKey;
use crate::reason::{Refusal, Refused};
use crate::resources::claim::ClaimSpec;
use crate::resources::pool::PoolName;
use crate::resources::pool::allocation::{AdmissionError, Applicant};
use crate::resources::pool::layout::PoolAddresses;
use crate::resources::sharing::SharingConflict;
use crate::time::Timestamp;
use crate::util::quote::quote;

/// How many items a message lists before it only counts the rest.
pub(super) const MAX_LISTED: usize = 8;

const ADD_ADDRESSES: &str = "Add addresses to a pool, or delete unused Services";

/// Why one address or pool cannot be used.
pub(super) struct Unavailability {
    reason: Refused,
    /// The middle of a sentence, such as "is being released". [`Unavailability::after`] adds the opening.
    cause: String,
    fix: &'static str,
}

/// The Service requests no pool, and no pool with autoAssign admits it.
pub(super) fn no_automatic_pool(pools: &Pools, applicant: Applicant<'_>) -> Refusal {
    if pools.is_empty() {
        return no_pool();
    }
    if let Some(rejections) = rejections(pools, applicant, |_| true) {
        return Refusal::new(
            Refused::NotAdmitted,
            format!(
                "No pool admits the Service: {rejections}. Change spec.allocation of a pool, or add a pool."
            ),
        );
    }
    Refusal::new(
        Refused::NoAutoAssignPool,
        format!(
            "No pool has autoAssign enabled (checked {}). Enable it, or set the ferrolb.io/address-pool \
             annotation.",
            name_pools(pools.names())
        ),
    )
}

pub(super) fn pool_not_found(asked: &PoolName, pools: &Pools) -> Refusal {
    let alternative = if pools.is_empty() {
        String::new()
    } else {
        format!(", or request an existing pool: {}", list(pools.names(), ", "))
    };
    let asked = quote(asked.as_str());
    Refusal::new(
        Refused::PoolNotFound,
        format!("Requested pool {asked} does not exist. Create it{alternative}."),
    )
}

/// A restored Service waits for the pool of its former address.
pub(super) fn awaited_pool(address: IpAddr, pool: &PoolName, until: Timestamp) -> Refusal {
    let until = jiff::Timestamp::from_second(until.0).unwrap_or(jiff::Timestamp::MAX);
    Refusal::new(
        Refused::PoolNotFound,
        format!(
            "The Service had {address} from pool {}, which does not exist, and waits for it until {until:.0}. \
             Restore the pool. To get another address now, remove the annotation status.ferrolb.io/addresses \
             and any AddressClaim of the old one.",
            quote(pool.as_str())
        ),
    )
}

/// A Service waits for any pool that contains its former address.
pub(super) fn awaited_address(address: IpAddr, until: Timestamp) -> Refusal {
    let until = jiff::Timestamp::from_second(until.0).unwrap_or(jiff::Timestamp::MAX);
    Refusal::new(
        Refused::PoolNotFound,
        format!(
            "The Service had {address}, which is in no pool. It gets another address unless that pool is \
             restored by {until:.0}."
        ),
    )
}

/// Adds to a refusal that the address was requested through `spec.externalIPs`.
pub(super) fn from_external_ips(refusal: Refusal) -> Refusal {
    let Refusal { reason, message } = refusal;
    Refusal::new(reason, format!("{message} The request is in spec.externalIPs."))
}

/// The pool does not admit the Service. `subject` names what was requested or reserved.
pub(super) fn not_admitted(
    subject: &str,
    pool: &PoolName,
    unadmitted: AdmissionError,
    applicant: Applicant<'_>,
) -> Refusal {
    let cause = rejection(pool, unadmitted, applicant);
    Refusal::new(
        Refused::NotAdmitted,
        format!("Cannot use {subject}: {cause}. Change the pool's spec.allocation, or use another pool."),
    )
}

/// `wanted` more addresses would exceed the namespace's quota in the pool.
pub(super) fn quota(
    pool_addresses: Option<&PoolAddresses>,
    pool: &PoolName,
    key: &ServiceKey,
    wanted: u32,
) -> Refusal {
    let limit = pool_addresses.and_then(|pool| pool.quota).unwrap_or_default();
    Unavailability::quota(pool, key, limit, wanted).after("Cannot grant the request:")
}

/// The pool allocates nothing, because its spec is invalid.
pub(super) fn frozen(pool: &PoolName, pool_addresses: &PoolAddresses) -> Refusal {
    Unavailability::frozen(pool, pool_addresses).after("Cannot allocate the address:")
}

pub(super) fn not_in_pool(address: IpAddr, pools: &Pools) -> Refusal {
    if pools.is_empty() {
        return no_pool();
    }
    Refusal::new(
        Refused::AddressNotInPool,
        format!(
            "Requested address {address} is not in any pool, or is excluded (checked {}). Add it to a pool, \
             or request another address.",
            name_pools(pools.names())
        ),
    )
}

pub(super) fn in_other_pool(address: IpAddr, pool: &PoolName, asked: &PoolName) -> Refusal {
    Refusal::new(
        Refused::AddressInOtherPool,
        format!(
            "Requested address {address} is in pool {pool}, not in pool {}. Change the address or the pool.",
            quote(asked.as_str())
        ),
    )
}

pub(super) fn in_two_pools(addresses: &Granted) -> Refusal {
    let places = addresses
        .iter()
        .map(|(address, pool)| format!("{address} in pool {pool}"));
    Refusal::new(
        Refused::AddressesInTwoPools,
        format!(
            "The requested addresses are in different pools ({}). Request both from one pool.",
            list(places, ", ")
        ),
    )
}

pub(super) fn reserved(address: IpAddr, reservation: &ClaimSpec) -> Refusal {
    let cause = if reservation.reserved_for.is_empty() {
        "is reserved".to_owned()
    } else {
        format!("is reserved for {}", list(reservation.beneficiaries(), ", "))
    };
    let unavailability = Unavailability {
        reason: Refused::AddressReserved,
        cause,
        fix: "Add the Service to spec.reservedFor of the AddressClaim, or request another address",
    };
    unavailability.of_requested(address)
}

/// Why an address of `pool` is not free. `objection` says why the Service cannot share it, if that is known.
pub(super) fn usage(
    state: &AddressState,
    objection: Option<&Objection>,
    pool: &PoolName,
    pools: &Pools,
) -> Unavailability {
    if let Some(Objection::Holder { holder, clash }) = objection {
        return Unavailability::clash(holder, *clash);
    }
    if let Some(Objection::UnlistedNamespace {
        holder,
        refusing,
        namespace,
    }) = objection
    {
        return Unavailability {
            reason: Refused::SharingRefused,
            cause: format!(
                "is held by {holder}, and the annotation lbipam.cilium.io/sharing-cross-namespace of {refusing} \
                 does not list namespace {namespace}"
            ),
            fix: "Add the namespace there, or request another address",
        };
    }
    if state.holders.is_empty() && state.is_in_use_elsewhere() {
        return Unavailability::in_use(
            "is used by a host outside the cluster".to_owned(),
            "Remove it from that host, or use another address",
        );
    }
    if !state.holders.is_empty() {
        return Unavailability::in_use(
            format!("is held by {}", list(state.holders.keys(), ", ")),
            "Release it there, or use another address",
        );
    }
    let Some(spec) = state.quarantined() else {
        return unavailable();
    };
    let end = spec.state_since.and_then(|since| {
        let since = jiff::Timestamp::from_second(since.0).ok()?;
        since.checked_add(pools.quarantine(Some(pool))).ok()
    });
    let until = end.map(|end| format!(" until {end:.0}")).unwrap_or_default();
    let last = spec.last_holder.as_ref();
    let after = last
        .map(|last| format!(" after use by {last}"))
        .unwrap_or_default();
    Unavailability::in_use(
        format!("is quarantined in pool {pool}{until}{after}"),
        "Wait, or shorten the pool's spec.quarantine",
    )
}

/// The address has lost its last holder, and its quarantine has not begun.
pub(super) fn unavailable() -> Unavailability {
    Unavailability::in_use(
        "is being released".to_owned(),
        "The controller retries automatically",
    )
}

pub(super) fn in_status_of(other: &ServiceKey) -> Unavailability {
    Unavailability::in_use(
        format!("is in the status of Service {other}"),
        "Release it there, or use another address",
    )
}

pub(super) fn external_ip_of(other: &ServiceKey) -> Unavailability {
    Unavailability::in_use(
        format!("is in spec.externalIPs of Service {other}"),
        "Remove it there, or use another address",
    )
}

pub(super) fn excluded(why: Exclusion) -> Unavailability {
    let (cause, fix) = match why {
        Exclusion::ControlPlaneVip => (
            "is the control plane VIP of the ferrolb-control-plane pods in namespace kube-system",
            "Use another address. If those pods no longer have it, restart the controller",
        ),
        Exclusion::Bgp => (
            "is in spec.address or spec.nextHops of a BGPPeer",
            "Remove it there, or use another address",
        ),
    };
    Unavailability::in_use(cause.to_owned(), fix)
}

/// None of the `tried` pools can supply the needed families. `notes` are further causes.
pub(super) fn exhausted(
    table: &AddressTable,
    need: FamilyNeed,
    tried: &[&PoolName],
    key: &ServiceKey,
    notes: Vec<String>,
) -> Refusal {
    let (named, rest) = tried.split_at(tried.len().min(MAX_LISTED));
    let unavailability = |pool: &&PoolName| Unavailability::in_pool(pool, table, need, key);
    let unavailabilities: Vec<Unavailability> = named.iter().filter_map(unavailability).collect();
    let is_exhausted = |unavailability: &Unavailability| unavailability.reason == Refused::PoolExhausted;
    let is_any_exhausted = || {
        unavailabilities.iter().any(is_exhausted)
            || rest
                .iter()
                .filter_map(unavailability)
                .any(|unlisted| is_exhausted(&unlisted))
    };
    // The reason and the fix come from a quota, else from a full pool, else from the first pool's unavailability.
    let over_quota = unavailabilities
        .iter()
        .find(|unavailability| unavailability.reason == Refused::QuotaExceeded);
    let (reason, fix) = match (over_quota, unavailabilities.first()) {
        (Some(quota), _) => (quota.reason, quota.fix),
        (None, Some(first)) if !is_any_exhausted() => (first.reason, first.fix),
        (None, _) => (Refused::PoolExhausted, ADD_ADDRESSES),
    };
    let wanted = match need {
        FamilyNeed::One(family) => family.as_str(),
        FamilyNeed::Both => "IPv4 and an IPv6",
        FamilyNeed::Prefer(_) => "IPv4 or IPv6",
    };
    let mut causes: Vec<String> = unavailabilities
        .into_iter()
        .map(|unavailability| unavailability.cause)
        .collect();
    match rest.len() {
        0 => {}
        1 => causes.push("1 more pool was tried".to_owned()),
        more => causes.push(format!("{more} more pools were tried")),
    }
    causes.extend(notes);
    Refusal::new(
        reason,
        format!(
            "Cannot allocate an {wanted} address: {}. {fix}.",
            causes.join("; ")
        ),
    )
}

/// A note on the pools that admit the Service's namespace but not its labels. The user may have meant them to match.
pub(super) fn label_mismatches(pools: &Pools, applicant: Applicant<'_>) -> Option<String> {
    rejections(pools, applicant, |cause| cause == AdmissionError::Labels)
}

pub(super) fn none_to_share(key: &str) -> String {
    format!("no address with sharing key {} is compatible", quote(key))
}

/// Formats "pool a" or "pools a, b".
pub(super) fn name_pools<'a>(names: impl Iterator<Item = &'a PoolName>) -> String {
    let names: Vec<&PoolName> = names.collect();
    let word = if names.len() == 1 { "pool" } else { "pools" };
    format!("{word} {}", list(names.iter(), ", "))
}

impl Unavailability {
    /// The refusal of an address that the Service requests.
    pub(super) fn of_requested(self, address: IpAddr) -> Refusal {
        self.after(format_args!("Requested address {address}"))
    }

    /// The refusal of an address that is reserved for the Service.
    pub(super) fn of_reserved(self, address: IpAddr) -> Refusal {
        self.after(format_args!("{address} is reserved for the Service, but"))
    }

    /// The refusal whose message is `opening`, followed by the cause and the fix.
    fn after(self, opening: impl Display) -> Refusal {
        Refusal::new(self.reason, format!("{opening} {}. {}.", self.cause, self.fix))
    }

    fn in_use(cause: String, fix: &'static str) -> Self {
        let reason = Refused::AddressInUse;
        Self { reason, cause, fix }
    }

    /// The Service `holder` has the address, and `clash` keeps the two Services from sharing it.
    fn clash(holder: &ServiceKey, clash: SharingConflict) -> Self {
        let has_same_sharing_key = clash.is_among_sharers();
        let reason = if has_same_sharing_key {
            Refused::SharingRefused
        } else {
            Refused::AddressInUse
        };
        let fix = match clash {
            SharingConflict::NotAsked | SharingConflict::NoKey | SharingConflict::OtherKey => {
                "Give both Services the same sharing key (ferrolb.io/sharing-key), or request another address"
            }
            SharingConflict::Namespace => "Change the pool's spec.sharing, or request another address",
            SharingConflict::Port(_) => "Change the port, or request another address",
            SharingConflict::Policy(_) => "Use the same policy, or request another address",
            SharingConflict::Selector => "Use the same selector, or request another address",
        };
        // `clash` prints as a clause that continues the sentence.
        let cause = format!("is held by {holder}{clash}");
        Self { reason, cause, fix }
    }

    /// Why a pool could not serve a Service. `None` for an unknown pool.
    fn in_pool(pool: &PoolName, table: &AddressTable, need: FamilyNeed, key: &ServiceKey) -> Option<Self> {
        let pool_addresses = table.layout().pool_addresses(pool)?;
        if pool_addresses.is_frozen() {
            return Some(Self::frozen(pool, pool_addresses));
        }
        let missing_family = need
            .families()
            .iter()
            .find(|family| !table.covers_any(pool, **family))
            .map(|family| family.as_str());
        let wanted = need.min_addresses();
        let exceeded_limit = if table.is_over_quota(pool, key, wanted) {
            pool_addresses.quota
        } else {
            None
        };
        let lacks = |kind: &str| Self {
            reason: Refused::PoolExhausted,
            cause: format!("pool {pool} has no {kind} addresses"),
            fix: ADD_ADDRESSES,
        };
        Some(match (need, missing_family, exceeded_limit) {
            (FamilyNeed::One(_), Some(family), _) => lacks(family),
            (FamilyNeed::Both, Some(family), _) => Self {
                reason: Refused::NoDualStackPool,
                fix: "Put both families in one pool, or use ipFamilyPolicy PreferDualStack",
                ..lacks(family)
            },
            (_, _, Some(limit)) => Self::quota(pool, key, limit, wanted),
            (FamilyNeed::Both, None, None) => lacks("free pair of"),
            (FamilyNeed::One(_), None, None) | (FamilyNeed::Prefer(_), _, None) => lacks("free"),
        })
    }

    /// The namespace has reached its quota. The message omits the current usage, because every change to the usage
    /// would rewrite the status of all pending Services.
    fn quota(pool: &PoolName, key: &ServiceKey, limit: u32, wanted: u32) -> Self {
        let left = if wanted == 1 { "none" } else { "fewer than two" };
        let addresses = if limit == 1 { "address" } else { "addresses" };
        Self {
            reason: Refused::QuotaExceeded,
            cause: format!(
                "pool {pool} allows at most {limit} {addresses} per namespace, and namespace {} has {left} left",
                key.namespace()
            ),
            fix: "Raise the pool's spec.allocation.maxPerNamespace, or delete unused Services",
        }
    }

    fn frozen(pool: &PoolName, pool_addresses: &PoolAddresses) -> Self {
        let entry = pool_addresses.invalid.first().map(ToString::to_string);
        Self {
            reason: Refused::PoolInvalid,
            cause: format!("pool {pool} is invalid: {}", entry.unwrap_or_default()),
            fix: "Correct the AddressPool",
        }
    }
}

pub(super) fn no_pool() -> Refusal {
    Refusal::new(Refused::NoPool, "No AddressPool exists. Create one.")
}

/// Why the restricted pools reject the Service, limited to the reasons that pass `filter`.
fn rejections(pools: &Pools, applicant: Applicant<'_>, filter: fn(AdmissionError) -> bool) -> Option<String> {
    let causes = pools.restricted().filter_map(|pool| {
        let unadmitted = pools.allocation(pool)?.unadmitted(applicant)?;
        filter(unadmitted).then(|| rejection(pool, unadmitted, applicant))
    });
    Some(list(causes, "; ")).filter(|text| !text.is_empty())
}

fn rejection(pool: &PoolName, unadmitted: AdmissionError, applicant: Applicant<'_>) -> String {
    match unadmitted {
        AdmissionError::Namespace => format!("pool {pool} does not admit namespace {}", applicant.namespace),
        AdmissionError::Labels => format!("pool {pool} does not match the Service's labels"),
    }
}

/// Joins the first [`MAX_LISTED`] items and counts the rest.
fn list(mut items: impl Iterator<Item: Display>, separator: &str) -> String {
    let mut texts: Vec<String> = items
        .by_ref()
        .take(MAX_LISTED)
        .map(|item| item.to_string())
        .collect();
    match items.count() {
        0 => {}
        more => texts.push(format!("and {more} more")),
    }
    texts.join(separator)
}
