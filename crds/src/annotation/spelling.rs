//! Detects unknown and misspelled annotation keys.

use std::collections::BTreeMap;

use ferrolb_core::reason::Reason;
use ferrolb_core::util::quote::quote;

use super::{
    ADDRESS_POOL, ADVERTISED_EXTERNALLY, ALLOCATED_FROM_POOL, CHECK_PORTS, CILIUM_SHARING_KEY, DRAIN,
    INITIAL_IPS, LOAD_BALANCER_IPS, MOVE_TO, REBALANCE, SHARING_KEY, Warning,
};
use crate::{GROUP, datapath};

/// Limits the Events that one version of an object can cause.
const MAX_WARNINGS: usize = 8;

/// Returns a warning for each key that seems meant for FerroLB but has no effect on this kind.
pub(super) fn check(kind: &str, annotations: &BTreeMap<String, String>) -> Vec<Warning> {
    let known = known_keys(kind);
    let is_known = |key: &str| key == ALLOCATED_FROM_POOL || known.iter().any(|(known, _)| *known == key);
    let unknown = annotations.iter().filter(|(key, _)| !is_known(key));
    let warnings = unknown.filter_map(|(key, value)| {
        let (prefix, _) = split(key);
        let has_our_prefix = prefix == GROUP;
        let advice = match suggest(key, &known) {
            // A misspelled `ferrolb.io` key.
            Some(intended) if has_our_prefix => format!("Use {intended}"),
            // Another prefix, on an object that already has the right key too.
            Some(intended) if annotations.contains_key(intended) => return None,
            Some(intended) => format!("Use {intended}"),
            // A `ferrolb.io` key that resembles no known one.
            None if has_our_prefix => {
                let mut ours: Vec<&str> = known.iter().map(|(_, ours)| *ours).collect();
                ours.dedup();
                format!("Supported {kind} annotations: {}", ours.join(", "))
            }
            // An unrelated key of another project.
            None => return None,
        };
        Some(Warning {
            reason: Reason::UnknownAnnotation.as_str(),
            message: format!(
                "{key}: {} is ignored because the key is unknown. {advice}",
                quote(value)
            ),
        })
    });
    warnings.take(MAX_WARNINGS).collect()
}

/// The keys that users can set on a kind, each with its `ferrolb.io` equivalent.
fn known_keys(kind: &str) -> Vec<(&'static str, &'static str)> {
    match kind {
        "Service" => [
            (LOAD_BALANCER_IPS, LOAD_BALANCER_IPS.key()),
            (INITIAL_IPS, LOAD_BALANCER_IPS.key()),
            (ADDRESS_POOL, ADDRESS_POOL.key()),
            (SHARING_KEY, SHARING_KEY.key()),
            (CILIUM_SHARING_KEY, SHARING_KEY.key()),
        ]
        .into_iter()
        .flat_map(|(aliases, ours)| aliases.keys().iter().map(move |key| (*key, ours)))
        .chain([
            (datapath::ANNOTATION, datapath::ANNOTATION),
            (CHECK_PORTS, CHECK_PORTS),
        ])
        .collect(),
        "Node" => vec![(DRAIN, DRAIN)],
        "AddressPool" => vec![
            (REBALANCE, REBALANCE),
            (ADVERTISED_EXTERNALLY, ADVERTISED_EXTERNALLY),
        ],
        "AddressClaim" => vec![(MOVE_TO, MOVE_TO)],
        _ => Vec::new(),
    }
}

/// The `ferrolb.io` key that the user probably meant. Prefix and name are matched separately, because users combine
/// one project's prefix with another's name.
fn suggest(key: &str, known: &[(&str, &'static str)]) -> Option<&'static str> {
    let (prefix, name) = split(key);
    // Cilium's older keys have the component in the name instead of the prefix.
    let name = name.strip_prefix("lb-ipam-").unwrap_or(name);
    let (_, ours) = known.iter().find(|(known_key, _)| {
        let (_, known_name) = split(known_key);
        is_similar(name, known_name)
    })?;
    let has_known_prefix = known.iter().any(|(known_key, _)| {
        let (known_prefix, _) = split(known_key);
        is_similar(prefix, known_prefix) || is_similar(project(prefix), project(known_prefix))
    });
    has_known_prefix.then_some(*ours)
}

/// Splits a key into its prefix, which may be empty, and its name.
fn split(key: &str) -> (&str, &str) {
    key.split_once('/').unwrap_or(("", key))
}

/// The first label of a prefix other than `io`, such as `metallb` or `cilium`.
fn project(prefix: &str) -> &str {
    prefix.split('.').find(|label| *label != "io").unwrap_or_default()
}

/// Ignores case and punctuation, and allows one typo, or two in a long word.
fn is_similar(written: &str, known: &str) -> bool {
    let typos = if known.len() > 10 { 2 } else { 1 };
    let letters = |text: &str| text.bytes().filter(u8::is_ascii_alphanumeric).count();
    let normalize = |text: &str| text.replace(['-', '_', '.'], "").to_ascii_lowercase();
    letters(written).abs_diff(letters(known)) <= typos
        && strsim::osa_distance(&normalize(written), &normalize(known)) <= typos
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(kind: &str, keys: &[&str]) -> Vec<String> {
        let annotations = keys
            .iter()
            .map(|key| ((*key).to_owned(), "x".to_owned()))
            .collect();
        check(kind, &annotations)
            .into_iter()
            .map(|warning| warning.message)
            .collect()
    }

    #[test]
    fn near_misses_name_the_right_key() {
        for (kind, key, name) in [
            ("Service", "ferrolb.io/loadBalancerIPs", "load-balancer-ips"),
            ("Service", "ferrolb.io/ip", "load-balancer-ips"),
            ("Service", "metallb.io/loadbalancerIPs", "load-balancer-ips"),
            (
                "Service",
                "metallb.universe.io/loadBalancerIP",
                "load-balancer-ips",
            ),
            ("Service", "kube-vip.io/loadBalancerIPs", "load-balancer-ips"),
            ("Service", "cilium.io/lb-ipam-ips", "load-balancer-ips"),
            ("Service", "ferolb.io/adress_pool", "address-pool"),
            ("Service", "metallb.io/ip-address-pool", "address-pool"),
            ("Service", "ferrolb.io/allow-shared-ip", "sharing-key"),
            ("Service", "lbipam.cilium.io/sharingkey", "sharing-key"),
            ("Service", "cilium.io/lb-ipam-sharing-key", "sharing-key"),
            ("Node", "ferrolb.io/drian", "drain"),
            ("AddressPool", "ferrolb.io/re-balance", "rebalance"),
            ("AddressClaim", "ferrolb.io/moveTo", "move-to"),
        ] {
            let expected =
                format!("{key}: \"x\" is ignored because the key is unknown. Use ferrolb.io/{name}");
            assert_eq!(messages(kind, &[key]), [expected]);
        }
    }

    #[test]
    fn other_keys_with_our_prefix_list_the_supported_ones() {
        let message = messages("Service", &[MOVE_TO]).concat();
        let list = ": ferrolb.io/load-balancer-ips, ferrolb.io/address-pool, ferrolb.io/sharing-key, \
                    ferrolb.io/datapath, ferrolb.io/check-ports";
        assert!(message.ends_with(list), "{message}");
    }

    #[test]
    fn valid_and_unrelated_keys_cause_no_warning() {
        let unrelated = [
            ALLOCATED_FROM_POOL,
            crate::annotation::ADDRESS_RECORD,
            "metallb.io/ip-allocated-from-pool",
            "metallb.universe.tf/ip-allocated-from-pool",
            "kube-vip.io/vipHost",
            "kube-vip.io/loadbalancerHostname",
            crate::annotation::IGNORED_IPS,
            "lbipam.cilium.io/sharing-cross-namespace",
            "service.cilium.io/global",
            "projectcalico.org/loadBalancerIPs",
            "io.example/address-pool",
            "ips",
        ];
        for key in known_keys("Service")
            .into_iter()
            .map(|(key, _)| key)
            .chain(unrelated)
        {
            assert_eq!(messages("Service", &[key]), [""; 0]);
        }
        assert_eq!(
            messages("Service", &["lbipam.cilium.io/sharingkey", SHARING_KEY.key()]),
            [""; 0]
        );
    }
}
