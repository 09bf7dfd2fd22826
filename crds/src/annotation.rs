//! The annotation keys, label keys and condition types that FerroLB uses.
//!
//! Services can also use MetalLB's and Cilium's keys, so that a cluster can migrate without editing them. FerroLB's key
//! takes precedence.

mod check;
mod spelling;

use std::collections::BTreeMap;

use kube::core::ObjectMeta;

pub use self::check::{Warning, check_keys, check_service};

/// The default `loadBalancerClass`.
pub const DEFAULT_LOAD_BALANCER_CLASS: &str = "ferrolb.io/layer2";

/// Written on a Service: the pool that its addresses were allocated from.
pub const ALLOCATED_FROM_POOL: &str = "ferrolb.io/allocated-from-pool";

/// Written on a Service: its address record, `NAMESPACE/NAME=ADDRESS[,ADDRESS]`, which survives a backup.
///
/// The prefix differs because older releases warn about unknown `ferrolb.io/` keys.
pub const ADDRESS_RECORD: &str = "status.ferrolb.io/addresses";

/// Written on a Service: the value of Cilium's address annotation that is ignored until it is edited, because the
/// Service had another address when the controller first saw it. Empty otherwise.
pub const IGNORED_IPS: &str = "status.ferrolb.io/ignored-ips";

/// The type of the Service condition that records the latest change of its addresses.
pub const SERVICE_RENUMBERED: &str = "ferrolb.io/Renumbered";

/// The type of the Service condition that reports the result of allocation.
pub const ADDRESS_ASSIGNED: &str = "ferrolb.io/AddressAssigned";

/// The type of the condition that a Service has while one of its addresses is not announced.
pub const SERVICE_ANNOUNCED: &str = "ferrolb.io/Announced";

/// On a Node: hands its VIPs over to other nodes.
pub const DRAIN: &str = "ferrolb.io/drain";

/// On a claim: moves the address to the named node, if that node is eligible.
pub const MOVE_TO: &str = "ferrolb.io/move-to";

/// Written on a claim, as `true`, while one of its Services has `loadBalancerSourceRanges`. Speakers check a VIP by
/// connecting to it, and the ranges may admit one node and block another. Speakers need this annotation because they
/// cannot read Services.
pub const HAS_SOURCE_RANGES: &str = "status.ferrolb.io/source-ranges";

/// Written on a claim, as `true`, while one of its Services has session affinity. All test connections from one
/// speaker then reach the same pod.
pub const HAS_SESSION_AFFINITY: &str = "status.ferrolb.io/session-affinity";

/// On a Service: `false` stops the address check from sending TCP SYNs to its pods.
pub const CHECK_PORTS: &str = "ferrolb.io/check-ports";

/// Written on a claim: its Services that have turned [`CHECK_PORTS`] off, as `NAMESPACE/NAME[,NAMESPACE/NAME]`.
pub const UNCHECKED_SERVICES: &str = "status.ferrolb.io/unchecked-services";

/// Written on a claim while Cilium's annotations limit its Services to some nodes: their names, separated by commas.
pub const EXPOSED_NODES: &str = "status.ferrolb.io/exposed-nodes";

/// On a pool: keeps its addresses evenly spread over the nodes.
pub const REBALANCE: &str = "ferrolb.io/rebalance";

/// On a pool: another program advertises the addresses that FerroLB is not configured to announce.
pub const ADVERTISED_EXTERNALLY: &str = "ferrolb.io/advertised-externally";

/// A claim label with the name of the pool, if that is a valid label value.
pub const POOL_LABEL: &str = "ferrolb.io/pool";

/// Maximum length of a label value.
const MAX_LABEL_VALUE: usize = 63;

/// Keys that request specific addresses, at most one per family.
pub const LOAD_BALANCER_IPS: AnnotationKeys = AnnotationKeys(&[
    "ferrolb.io/load-balancer-ips",
    "metallb.io/loadBalancerIPs",
    "metallb.universe.tf/loadBalancerIPs",
]);

/// Cilium's address keys. Cilium writes the second one for a Gateway's `spec.addresses`.
pub(crate) const CILIUM_IPS: AnnotationKeys =
    AnnotationKeys(&["lbipam.cilium.io/ips", "io.cilium/lb-ipam-ips"]);

/// The address keys of Cilium and kube-vip. They choose a Service's first address. An edit moves the address only with
/// Cilium's keys.
pub const INITIAL_IPS: AnnotationKeys = AnnotationKeys(&[
    "lbipam.cilium.io/ips",
    "io.cilium/lb-ipam-ips",
    "kube-vip.io/loadbalancerIPs",
]);

/// Keys that request a specific pool.
pub const ADDRESS_POOL: AnnotationKeys = AnnotationKeys(&[
    "ferrolb.io/address-pool",
    "metallb.io/address-pool",
    "metallb.universe.tf/address-pool",
]);

/// Keys that set a Service's sharing key.
pub const SHARING_KEY: AnnotationKeys = AnnotationKeys(&[
    "ferrolb.io/sharing-key",
    "metallb.io/allow-shared-ip",
    "metallb.universe.tf/allow-shared-ip",
]);

/// Cilium's sharing key, which applies to a Service without [`SHARING_KEY`].
pub const CILIUM_SHARING_KEY: AnnotationKeys =
    AnnotationKeys(&["lbipam.cilium.io/sharing-key", "io.cilium/lb-ipam-sharing-key"]);

/// The other namespaces in which [`CILIUM_SHARING_KEY`] matches, separated by commas, or `*` for all.
pub const CILIUM_SHARING_NAMESPACES: AnnotationKeys = AnnotationKeys(&[
    "lbipam.cilium.io/sharing-cross-namespace",
    "io.cilium/lb-ipam-sharing-cross-namespace",
]);

/// The alternative keys of one annotation, in order of precedence.
#[derive(Clone, Copy, Debug)]
pub struct AnnotationKeys(&'static [&'static str]);

impl AnnotationKeys {
    /// Returns the first key that is present and its trimmed value.
    ///
    /// A blank value counts as absent.
    pub fn find(self, annotations: &BTreeMap<String, String>) -> Option<(&'static str, &str)> {
        self.0.iter().find_map(|key| {
            let value = annotations.get(*key)?.trim();
            (!value.is_empty()).then_some((*key, value))
        })
    }

    /// All keys, in order of precedence.
    pub const fn keys(self) -> &'static [&'static str] {
        self.0
    }

    /// The key with the highest precedence.
    pub const fn key(self) -> &'static str {
        match self.0 {
            [ours, ..] => ours,
            [] => "",
        }
    }
}

/// The annotation that sets a Service's sharing key, in any spelling, and its value.
pub fn sharing_key(annotations: &BTreeMap<String, String>) -> Option<(&'static str, &str)> {
    SHARING_KEY
        .find(annotations)
        .or_else(|| CILIUM_SHARING_KEY.find(annotations))
}

/// Whether a boolean annotation is present with any value other than "false".
pub fn is_set(object: &ObjectMeta, key: &str) -> bool {
    let value = object
        .annotations
        .as_ref()
        .and_then(|annotations| annotations.get(key));
    value.is_some_and(|value| !value.trim().eq_ignore_ascii_case("false"))
}

/// Whether the address check may send SYNs to a Service. Any value of [`CHECK_PORTS`] but "true" forbids it, because
/// that is the only reason to set the annotation.
pub fn checks_ports(service: &ObjectMeta) -> bool {
    let value = service
        .annotations
        .as_ref()
        .and_then(|annotations| annotations.get(CHECK_PORTS));
    value.is_none_or(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// The value of a claim's pool label, or `None` if the name is not a valid label value.
///
/// Real pool names are always valid. But a user can put any text in a claim's `spec.pool`, and an invalid
/// label would make the API server reject every write.
pub fn pool_label(pool: &str) -> Option<&str> {
    let is_valid_edge = |edge: Option<char>| edge.is_none_or(|edge| edge.is_ascii_alphanumeric());
    let is_value = pool.len() <= MAX_LABEL_VALUE
        && is_valid_edge(pool.chars().next())
        && is_valid_edge(pool.chars().next_back())
        && pool
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'));
    is_value.then_some(pool)
}

/// Renamed to [`AnnotationKeys`].
#[deprecated(note = "use `AnnotationKeys`")]
pub type Wish = AnnotationKeys;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_first_key_that_is_not_blank() {
        let (ours, theirs) = ("ferrolb.io/address-pool", "metallb.io/address-pool");
        let (new, old) = (
            "metallb.io/allow-shared-ip",
            "metallb.universe.tf/allow-shared-ip",
        );
        for (keys, pairs, expected) in [
            (
                ADDRESS_POOL,
                vec![(theirs, "a"), (ours, " b ")],
                Some((ours, "b")),
            ),
            (SHARING_KEY, vec![(new, "k")], Some((new, "k"))),
            (SHARING_KEY, vec![(old, "k")], Some((old, "k"))),
            (
                LOAD_BALANCER_IPS,
                vec![("ferrolb.io/load-balancer-ips", "  ")],
                None,
            ),
        ] {
            let annotations = pairs.iter().map(|&(key, value)| (key.into(), value.into()));
            assert_eq!(keys.find(&annotations.collect()), expected, "{pairs:?}");
        }
    }

    #[test]
    fn pool_label_requires_a_valid_label_value() {
        let (longest, too_long) = ("p".repeat(63), "p".repeat(64));
        for name in ["home", "a", "h-1.example", "Home_2", "", &longest] {
            assert_eq!(pool_label(name), Some(name));
        }
        for name in [
            "my pool", " home", "-home", "home.", "_", "a/b", "größe", &too_long,
        ] {
            assert_eq!(pool_label(name), None, "{name}");
        }
    }
}
