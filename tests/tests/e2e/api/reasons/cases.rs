//! Requests that fail, with the exact message expected for each.

use ferrolb_core::reason::Refused;
use serde_json::{Value, json};

use crate::tenant::{asking, merge};

/// Returns a patch that requests these addresses.
pub(super) fn addresses(text: &str) -> Value {
    json!({ "metadata": { "annotations": { "ferrolb.io/load-balancer-ips": text } } })
}

pub(super) fn with(mut base: Value, change: Value) -> Value {
    merge(&mut base, change);
    base
}

pub(super) fn both_families() -> Value {
    json!({ "spec": { "ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv4", "IPv6"] } })
}

pub(super) fn sharing(key: &str) -> Value {
    json!({ "metadata": { "annotations": { "ferrolb.io/sharing-key": key } } })
}

/// The reason, Service name, Service patch and expected message.
pub(super) type Case = (Refused, &'static str, Value, &'static str);

/// Services and why each is refused.
#[expect(clippy::too_many_lines, reason = "a table of cases")]
pub(super) fn refused() -> Vec<Case> {
    vec![
        (
            Refused::InvalidAddress,
            "nonsense",
            addresses("ten"),
            "ferrolb.io/load-balancer-ips: \"ten\" is invalid: \"ten\" is not an IP address. \
             Specify one address per IP family, separated by a comma",
        ),
        (
            Refused::ConflictingRequest,
            "torn",
            with(
                addresses("10.30.0.1"),
                json!({ "spec": { "loadBalancerIP": "10.30.0.6" } }),
            ),
            "spec.loadBalancerIP: \"10.30.0.6\" conflicts with ferrolb.io/load-balancer-ips: \"10.30.0.1\". \
             Remove one of them",
        ),
        (
            Refused::FamilyMismatch,
            "mismatch",
            addresses("fd30:1::1"),
            "The request is for IPv6, but the Service uses IPv4. Request one address for each entry of \
             spec.ipFamilies, or change spec.ipFamilyPolicy.",
        ),
        (
            Refused::PoolNotFound,
            "no-such-pool",
            asking("nowhere"),
            "Requested pool \"nowhere\" does not exist. Create it, or request an existing pool: broken, \
             dual, full, main, quota, theirs.",
        ),
        (
            Refused::NoAutoAssignPool,
            "unasked",
            json!({}),
            "No pool has autoAssign enabled (checked pools broken, dual, full, main, quota, theirs). \
             Enable it, or set the ferrolb.io/address-pool annotation.",
        ),
        (
            Refused::NotAdmitted,
            "not-admitted",
            asking("theirs"),
            "Cannot use the requested pool: pool theirs does not admit namespace reasons. Change the \
             pool's spec.allocation, or use another pool.",
        ),
        (
            Refused::AddressNotInPool,
            "nowhere",
            addresses("10.99.0.1"),
            "Requested address 10.99.0.1 is not in any pool, or is excluded (checked pools broken, dual, \
             full, main, quota, theirs). Add it to a pool, or request another address.",
        ),
        (
            Refused::AddressInOtherPool,
            "other-pool",
            with(asking("main"), addresses("10.30.1.0")),
            "Requested address 10.30.1.0 is in pool dual, not in pool \"main\". Change the address or \
             the pool.",
        ),
        (
            Refused::AddressesInTwoPools,
            "two-pools",
            with(addresses("10.30.0.1,fd30:1::1"), both_families()),
            "The requested addresses are in different pools (10.30.0.1 in pool main, fd30:1::1 in pool \
             dual). Request both from one pool.",
        ),
        (
            Refused::AddressesInTwoPools,
            "reserved-in-two",
            both_families(),
            "10.30.0.7 and fd30:1:: are reserved for the Service, but are in different pools. Reserve both \
             from one pool.",
        ),
        (
            Refused::AddressInUse,
            "in-use",
            addresses("10.30.0.0"),
            "Requested address 10.30.0.0 is held by reasons/holder. Give both Services the same sharing \
             key (ferrolb.io/sharing-key), or request another address.",
        ),
        (
            Refused::AddressReserved,
            "reserved",
            addresses("10.30.0.2"),
            "Requested address 10.30.0.2 is reserved. Add the Service to spec.reservedFor of the \
             AddressClaim, or request another address.",
        ),
        (
            Refused::SeveralReservations,
            "several",
            asking("main"),
            "10.30.0.4 and 10.30.0.5 are reserved for the Service, but it can have only one IPv4 address. \
             Remove it from spec.reservedFor of all but one AddressClaim.",
        ),
        (
            Refused::ReservationOutsidePool,
            "outside",
            asking("main"),
            "10.99.9.9 is reserved for the Service, but the address is not in any pool (checked pools broken, dual, full, \
             main, quota, theirs). Add it to a pool, or delete the AddressClaim.",
        ),
        (
            Refused::RequestOverridden,
            "overridden",
            addresses("10.30.0.6"),
            "The Service requests 10.30.0.6, but a reservation takes precedence: 10.30.0.3",
        ),
        (
            Refused::SharingRefused,
            "unshared",
            with(addresses("10.30.0.0"), sharing("k")),
            "Requested address 10.30.0.0 is held by reasons/holder, which uses TCP/80 too. Change the \
             port, or request another address.",
        ),
        (
            Refused::PoolExhausted,
            "exhausted",
            asking("full"),
            "Cannot allocate an IPv4 address: pool full has no free addresses. Add addresses to a pool, \
             or delete unused Services.",
        ),
        (
            Refused::QuotaExceeded,
            "over-quota",
            asking("quota"),
            "Cannot allocate an IPv4 address: pool quota allows at most 1 address per namespace, and \
             namespace reasons has none left. Raise the pool's spec.allocation.maxPerNamespace, or \
             delete unused Services.",
        ),
        (
            Refused::NoDualStackPool,
            "no-dual",
            with(asking("main"), both_families()),
            "Cannot allocate an IPv4 and an IPv6 address: pool main has no IPv6 addresses. Put both \
             families in one pool, or use ipFamilyPolicy PreferDualStack.",
        ),
        (
            Refused::PoolInvalid,
            "invalid-pool",
            asking("broken"),
            "Cannot allocate an IPv4 address: pool broken is invalid: spec.exclude[0]: the range \
             \"fd30::9-fd30::1\" is backwards: its first address is above its last, so swap them. \
             Correct the AddressPool.",
        ),
    ]
}
