//! Finds addresses that clients cannot resolve to a node.
//!
//! The main evidence is the `Announced` condition of the address's claim. For example, if it is false with the reason
//! `NoInterface`, the finding repeats its message and adds the interfaces that the nodes do have.
//!
//! [Glossary](ferrolb_core::glossary): holder.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_core::k8s::service::TrafficPolicy;
use ferrolb_core::net::address::Family;
use ferrolb_core::reason::Unannounced;
use ferrolb_crds::AddressClaim;
use ferrolb_crds::convert::claim::{ANNOUNCED, CONFLICT, claim_info};
use ferrolb_crds::convert::node::{NodeRules, node_info, own_addresses};
use serde_json::json;

use crate::finding::{Finding, Reason, Severity, see_nodes};
use crate::output::{list, short_list};
use crate::placement::Placement;
use crate::snapshot::{self, Snapshot, claim_condition};

/// The maximum number of names that a message lists.
const MAX_NAMES: usize = 8;

/// Reports the most specific reason why an address is not announced as it should be. The first case that applies
/// decides:
///
/// 1. Another host uses the address.
/// 2. It was a node's own address, and no node has it any more.
/// 3. It depends on BGP alone, so it needs routes rather than an owner.
/// 4. It needs no layer 2 and is served otherwise, as by another program. That is no problem.
/// 5. No `layer2` entry selects its Service.
/// 6. The claim says that it is unannounced, or has no owner yet.
/// 7. Its owner has no endpoint under policy Local, or seems to be down.
pub(crate) fn of_claim(snapshot: &Snapshot, address: IpAddr, claim: &AddressClaim) -> Vec<Finding> {
    let is_allocated = !claim.spec.holders.is_empty();
    let object = describe(address, claim);
    let severity = if is_allocated {
        Severity::Error
    } else {
        Severity::Warning
    };
    if let Some(conflict) = claim_condition(claim, CONFLICT).filter(|condition| condition.status == "True") {
        return vec![Finding::of_condition(severity, &object, conflict)];
    }
    if is_allocated && let Some(finding) = of_former_node(snapshot, address, claim) {
        return vec![finding];
    }
    let has_owner = claim.status.as_ref().is_some_and(|status| status.owner.is_some());
    let has_only_routes = !has_owner && snapshot.is_advertised(address);
    if snapshot.is_bgp_only(address) || has_only_routes {
        return Vec::from_iter(of_routed(snapshot, address, claim));
    }
    let pool = snapshot.pool_of(claim);
    let pool_lacks_layer2 = pool.is_some_and(|pool| pool.spec.advertisements().is_empty());
    if !snapshot.address(address).has_layer2 && snapshot.is_served_without_owner(address) {
        return Vec::new();
    }
    if is_allocated && let Some(finding) = of_unselected(snapshot, address, claim) {
        return vec![finding];
    }
    match claim_condition(claim, ANNOUNCED) {
        Some(condition) if condition.status == "False" => {
            let severity = if pool_lacks_layer2 {
                Severity::Warning
            } else {
                severity
            };
            vec![Finding {
                fix: hint(snapshot, claim, &condition.reason),
                ..Finding::of_condition(severity, &object, condition)
            }]
        }
        None if is_allocated && !has_owner && pool_lacks_layer2 => {
            let message = "Its pool has no layer2 entry, and no BGPAdvertisement selects the pool.";
            let fix = "Add the pool to a BGPAdvertisement, or remove layer2: [] from it.";
            vec![Finding::new(Reason::NoOwner, object, message).with_fix(fix)]
        }
        None if is_allocated && !has_owner => {
            let message = "No node announces the address yet.";
            vec![Finding::new(Reason::NoOwner, object, message)]
        }
        Some(_) | None => {
            let finding = of_owner_without_endpoint(snapshot, address, claim);
            Vec::from_iter(finding.or_else(|| of_owner(snapshot, address, object)))
        }
    }
}

/// Shows the selectors that a Service fails to match.
fn of_unselected(snapshot: &Snapshot, address: IpAddr, claim: &AddressClaim) -> Option<Finding> {
    let entries = snapshot.pool_of(claim)?.spec.layer2.as_ref()?;
    let is_selective = !entries.is_empty() && entries.iter().all(|entry| !entry.service_selectors.is_empty());
    if !is_selective || snapshot.address(address).has_layer2 {
        return None;
    }
    let selectors = entries
        .iter()
        .map(|entry| format!("{} selects {}", entry.name, json!(entry.service_selectors)));
    let message = format!(
        "No layer2 entry of AddressPool {} selects the Service: {}.",
        claim.spec.pool.as_ref()?,
        list(selectors)
    );
    let fix = "Label the Service itself, not its pods, or change the entry's serviceSelectors.";
    Some(Finding::new(Reason::NoAdvertisement, describe(address, claim), message).with_fix(fix))
}

/// Reports a node's own address that no Node lists any more.
fn of_former_node(snapshot: &Snapshot, address: IpAddr, claim: &AddressClaim) -> Option<Finding> {
    let node = &snapshot.pool_of(claim)?.node_addresses().remove(&address)?;
    let mut nodes = snapshot.nodes.values();
    if snapshot.nodes.is_empty() || nodes.any(|node| own_addresses(node).contains(&address)) {
        return None;
    }
    let change = match snapshot.nodes.get(node) {
        Some(node) => format!("now has {}", list(own_addresses(node))),
        None => "no longer exists".to_owned(),
    };
    let message = format!(
        "It was the address of Node {node}, which {change}. No node announces it, because another host may have it."
    );
    let fix = format!(
        "Give the node this address again, or put a Node's current address in spec.addresses of AddressPool {0}. To make it an ordinary VIP, take it out of the DHCP range and run: kubectl patch addresspool {0} --subresource=status --type=merge -p '{{\"status\": {{\"nodeAddresses\": {{\"{address}\": null}}}}}}'",
        claim.spec.pool.as_deref().unwrap_or_default(),
    );
    Some(Finding::new(Reason::NoEligibleNode, describe(address, claim), message).with_fix(fix))
}

/// An address as the object of a finding.
pub(super) fn describe(address: IpAddr, claim: &AddressClaim) -> String {
    if claim.spec.holders.is_empty() {
        format!("Address {address}")
    } else {
        format!("Address {address} of {}", list(snapshot::holders(claim)))
    }
}

/// Reports on an address that depends on BGP alone, by design or because layer 2 fails.
fn of_routed(snapshot: &Snapshot, address: IpAddr, claim: &AddressClaim) -> Option<Finding> {
    // A BGP-only address with a session is left to `bgp::of_route`, which works out each node's routes and so finds
    // a more exact cause than the claim's condition has.
    let has_session = snapshot
        .connected_nodes(address)
        .is_some_and(|nodes| !nodes.is_empty());
    if has_session && snapshot.is_bgp_only(address) {
        return None;
    }
    let object = describe(address, claim);
    let condition = claim_condition(claim, ANNOUNCED).filter(|condition| condition.status == "False");
    if !snapshot.is_advertised(address) {
        let reason = Unannounced::NoBGPSession;
        let pool = claim.spec.pool.as_deref().unwrap_or_default();
        return Some(match condition {
            Some(condition) => Finding::of_condition(Severity::Error, &object, condition),
            None => Finding::reported(
                Severity::Error,
                reason.as_str(),
                object,
                reason.message(address, pool),
            ),
        });
    }
    if snapshot.is_bgp_only(address) {
        return None;
    }
    // BGP works, but the address should also be announced on layer 2.
    let reason = &condition?.reason;
    let message =
        "BGP advertises it, but no node answers ARP or NDP for it, although its pool has a layer2 entry.";
    let fix = hint(snapshot, claim, reason).unwrap_or_else(|| see_nodes(address));
    Some(Finding::reported(Severity::Warning, reason, object, message).with_fix(fix))
}

/// Further advice for a condition's reason, from objects that the condition's writer does not see.
fn hint(snapshot: &Snapshot, claim: &AddressClaim, reason: &str) -> Option<String> {
    let installation = &snapshot.installation;
    match Reason::from_code(reason)? {
        Reason::NoInterface => {
            let links = snapshot.node_states.current.values().flat_map(|report| &report.network.interfaces);
            let names: BTreeSet<_> = links.map(|link| &link.name).collect();
            let names = short_list(&Vec::from_iter(&names), MAX_NAMES);
            (!snapshot.node_states.current.is_empty())
                .then(|| format!("Choose among the nodes' interfaces, {names}. See kubectl get nodestates"))
        }
        Reason::NoSpeaker => installation.speakers().find(|pod| pod.is_ready).map(|pod| {
            format!(
                "Speaker pods are ready, but may lack RBAC permissions. helm upgrade restores those. Look for Forbidden in: kubectl -n {} logs {}",
                pod.namespace, pod.name
            )
        }),
        Reason::NoLocalEndpoint => {
            // Look for a pod on a node without a speaker. That requires knowing the speakers' DaemonSet.
            installation.workload("speaker")?;
            let slices = snapshot.slices.as_ref()?;
            let slices = snapshot::holders(claim).filter_map(|key| slices.get(&key)).flatten();
            let mut nodes = slices.flat_map(|slice| &slice.endpoints).filter_map(|endpoint| endpoint.node.as_deref());
            let node = nodes.find(|node| installation.speakers().all(|pod| pod.node != *node))?;
            Some(format!(
                "A pod runs on {node}, which has no speaker pod. Change the chart's speaker.nodeSelector, speaker.affinity or speaker.tolerations."
            ))
        }
        _ => None,
    }
}

/// Reports an owner that keeps an address with policy Local only for its open connections, because no node with a ready
/// pod can take over.
fn of_owner_without_endpoint(snapshot: &Snapshot, address: IpAddr, claim: &AddressClaim) -> Option<Finding> {
    let owner = snapshot.owner(address)?;
    let slices = snapshot.slices.as_ref()?;
    let (_, info) = claim_info(claim)?;
    // Building the placement is slow, so rule out the usual case first.
    let lacks_endpoint = info.holders.iter().any(|holder| {
        let mut endpoints = slices
            .get(&holder.service)
            .into_iter()
            .flatten()
            .flat_map(|slice| &slice.endpoints);
        holder.traffic_policy == TrafficPolicy::Local
            && endpoints.all(|endpoint| endpoint.node.as_deref() != Some(owner))
    });
    if !lacks_endpoint {
        return None;
    }
    let placement = Placement::of(snapshot);
    let has_candidate = snapshot
        .nodes
        .keys()
        .any(|node| placement.ineligibility(address, node).is_none());
    if has_candidate || placement.ineligibility(address, owner) != Some(Reason::NoLocalEndpoint) {
        return None;
    }
    let message = format!(
        "externalTrafficPolicy is Local, its owner {owner} has no ready pod, and no node with one can take over."
    );
    let fix = hint(snapshot, claim, Reason::NoLocalEndpoint.as_str()).unwrap_or_else(|| see_nodes(address));
    Some(Finding::new(Reason::NoLocalEndpoint, describe(address, claim), message).with_fix(fix))
}

/// Reports an owner that seems to be down. This is only a warning, because a speaker keeps announcing while its
/// kubelet or the API server is down.
fn of_owner(snapshot: &Snapshot, address: IpAddr, object: String) -> Option<Finding> {
    let owner = snapshot.owner(address)?;
    let rules = NodeRules::default();
    let state = match snapshot.nodes.get(owner) {
        None => "is not a Node of the cluster",
        Some(node) if !node_info(node, rules).ready => "is NotReady",
        Some(_) if snapshot.is_speaker_down(owner) => "has no ready speaker pod",
        Some(_) => return None,
    };
    let mut message = format!("Its owner {owner} {state}, and no other node has taken over.");
    // The owner's NodeState lists this wait, but does not count as current while its Node is NotReady.
    if snapshot
        .nodes
        .get(owner)
        .is_some_and(|node| !node_info(node, rules).ready)
    {
        message += " While its speaker runs, it keeps open connections until another node has a ready pod.";
    }
    let fix =
        format!("Repair that node, or see what keeps the others from it: kubectl ferrolb explain {address}");
    Some(Finding::new(Reason::OwnerNotReady, object, message).with_fix(fix))
}

/// Reports a layer 2 address outside the subnets of its owner's interface, for which the claim's status has no
/// subnet. An address with a BGP route needs no subnet.
pub(crate) fn of_subnet(snapshot: &Snapshot, address: IpAddr, claim: &AddressClaim) -> Option<Finding> {
    // A change of the LAN's IPv6 prefix is the more specific explanation.
    if let Some(finding) = super::prefixes::of_address(snapshot, address, claim) {
        return Some(finding);
    }
    let status = claim.status.as_ref()?;
    if status.subnet.is_some() || snapshot.is_advertised(address) {
        return None;
    }
    let owner = status.owner.as_ref()?;
    let message = format!(
        "{address} is in no {} subnet of the interface on which {} announces it, so hosts send its traffic to their router.",
        Family::of(address).as_str(),
        owner.node
    );
    let pool = claim.spec.pool.as_ref()?;
    let object = format!("AddressPool {pool}");
    Some(Finding::new(Reason::OutsideSubnet, object, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::fixture::{
        VIP, claim, conditioned, local_claim, pool, reporting, slice, state, with,
    };

    #[test]
    fn shows_the_selectors_that_a_service_does_not_match() {
        let (mut snapshot, mut unselected) = (reporting(&[]), claim());
        snapshot.add(&pool(
            json!({"layer2": [{"serviceSelectors": [{"matchLabels": {"link": "fast"}}]}]}),
        ));
        let address = VIP.parse().unwrap();
        assert!(of_claim(&snapshot, address, &snapshot.claims[&address]).is_empty());
        unselected["spec"]["holders"][0]["advertisements"] = json!([]);
        unselected["status"] = json!({});
        snapshot.add(&unselected);
        let message = of_claim(&snapshot, address, &snapshot.claims[&address])
            .remove(0)
            .message;
        assert!(message.contains(r#"{"link":"fast"}"#), "{message}");
    }

    #[test]
    fn reports_an_owner_without_a_local_endpoint_if_no_node_can_take_over() {
        for (pod_node, is_reported) in [("n1", false), ("n2", false), ("n3", true)] {
            let mut snapshot = with(&[local_claim()]);
            snapshot.slices.as_mut().unwrap().clear();
            snapshot.add(&slice(pod_node));
            snapshot.installation.pods.retain(|pod| pod.node != "n3");
            let address = VIP.parse().unwrap();
            let findings = of_claim(&snapshot, address, &snapshot.claims[&address]);
            assert_eq!(
                findings.iter().any(|it| it.reason == "NoLocalEndpoint"),
                is_reported,
                "{pod_node}"
            );
        }
    }

    #[test]
    fn adds_what_the_cluster_shows_to_the_reason_of_an_unannounced_address() {
        for (reason, speakers, expected) in [
            ("NoInterface", 0..3, Some("interfaces, eth0.")),
            ("NoSpeaker", 0..3, Some("RBAC")),
            ("NoSpeaker", 0..0, None),
            ("NoLocalEndpoint", 1..3, Some("n1, which has no speaker pod")),
            ("NoLocalEndpoint", 0..3, None),
        ] {
            let mut snapshot = reporting(&[state("n1", &[])]);
            snapshot.installation.pods = snapshot.installation.pods[speakers].to_vec();
            snapshot.add(&conditioned(claim(), ANNOUNCED, "False", reason));
            let address = VIP.parse().unwrap();
            let fix = of_claim(&snapshot, address, &snapshot.claims[&address])
                .remove(0)
                .fix;
            assert_eq!(fix.is_some(), expected.is_some(), "{reason}");
            assert!(
                fix.zip(expected).is_none_or(|(fix, text)| fix.contains(text)),
                "{reason}"
            );
        }
    }
}
