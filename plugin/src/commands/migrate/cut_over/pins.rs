//! Pins each address to the node on which the predecessor announces it, so that its connections survive the cut-over.
//! A pin is the claim's `ferrolb.io/move-to` annotation, and is removed once the address has an owner.
//!
//! kube-proxy and Cilium keep each connection's NAT state on the announcing node, so a change of node would break it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context, Result};
use ferrolb_core::net::address::claim_name;
use ferrolb_crds::AddressClaim;
use ferrolb_crds::annotation::MOVE_TO;
use futures::{StreamExt, TryStreamExt, stream};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::Predecessor;
use super::announcers::{self, Contested};
use crate::client::{Client, is_forbidden};
use crate::finding::{Finding, Reason, see_nodes};
use crate::output::list;
use crate::placement::{self, Placement};
use crate::snapshot::{self, Snapshot};

/// The field manager that tells these pins from the user's, so that a second run can remove the pins of an
/// interrupted one.
const FIELD_MANAGER: &str = "kubectl-ferrolb-cut-over";
const CONCURRENT_PATCHES: usize = 8;

pub(super) struct Pins {
    predecessor: Predecessor,
    /// The addresses that had no owner.
    addresses: Vec<IpAddr>,
    /// The node on which the predecessor announces each address, where known. `Err` if a permission was missing.
    nodes: Result<BTreeMap<IpAddr, String>>,
    contested: Contested,
}

impl Pins {
    /// Pins the addresses. Also adds the EndpointSlices to the snapshot.
    pub(super) async fn set(
        client: &Client,
        predecessor: Predecessor,
        namespace: &str,
        snapshot: &mut Snapshot,
        addresses: Vec<IpAddr>,
    ) -> Result<Self> {
        // A missing permission does not stop the cut-over. It is stored, and becomes a warning.
        let (nodes, contested) = match pin(client, predecessor, namespace, snapshot, &addresses).await {
            Ok((nodes, contested)) => (Ok(nodes), contested),
            Err(error) if is_forbidden(&error) => (Err(error), Contested::new()),
            Err(error) => return Err(error),
        };
        Ok(Self {
            predecessor,
            addresses,
            nodes,
            contested,
        })
    }

    /// Whether every pinned address is on its node, or cannot get there. If another node took the address first, it
    /// is still worth waiting: the former node keeps its NAT state, so connections that sent nothing
    /// meanwhile work again once the address is back.
    pub(super) fn have_settled(&self, now: &Snapshot) -> bool {
        let placement = Placement::planned(now);
        self.nodes.iter().flatten().all(|(address, node)| {
            if now.owner(*address) == Some(node) {
                return true;
            }
            let is_pinned = placement.preference(*address, node).is_requested;
            let may_still_move = is_pinned && placement.ineligibility(*address, node).is_none();
            !may_still_move
        })
    }

    /// Names the addresses whose connections could not be kept.
    pub(super) fn warnings(&self, now: &Snapshot) -> Vec<Finding> {
        let nodes = match &self.nodes {
            Ok(nodes) => nodes,
            Err(error) => return Vec::from_iter(unpinned(now, self.addresses.iter(), &format!("{error:#}"))),
        };
        let placement = Placement::planned(now);
        let changed = nodes.iter().filter_map(|(address, node)| {
            let change = change(now, &placement, *address, node)?;
            let message = format!("{} announced it on {node}. {change}", self.predecessor.title());
            let object = format!("Address {}", describe(now, *address));
            Some(Finding::new(Reason::NodeChanged, object, message).with_fix(see_nodes(*address)))
        });
        let unknown = self
            .addresses
            .iter()
            .filter(|address| !nodes.contains_key(address));
        let cause = match self.predecessor {
            Predecessor::MetalLb => "MetalLB names no node in a ServiceL2Status or a nodeAssigned Event",
            Predecessor::Cilium => "no node holds Cilium's Lease for the Service",
        };
        let contested = self.contested.iter().filter_map(|(address, nodes)| {
            let owner = now.owner(*address)?;
            let message = format!(
                "Cilium announced it on several nodes ({}), because each of its Services has its own Lease. Only {owner} announces it for FerroLB, so connections through another node may break.",
                list(nodes)
            );
            let object = format!("Address {}", describe(now, *address));
            Some(Finding::new(Reason::NodeChanged, object, message).with_fix("Reconnect its clients after the next step."))
        });
        changed
            .chain(contested)
            .chain(unpinned(now, unknown, cause))
            .collect()
    }

    /// Removes the pins of this run and of earlier ones, and reports those that must stay. An address without an
    /// owner needs its pin for the next run.
    pub(super) async fn remove(&self, client: &Client, now: &Snapshot) -> Result<Option<Finding>> {
        let claims = now.claims.iter();
        let done =
            claims.filter(|(address, claim)| is_pinned_by_cut_over(claim) && now.owner(**address).is_some());
        let (kept, removed): (Vec<IpAddr>, Vec<IpAddr>) = done
            .map(|(address, _)| *address)
            .partition(|address| self.must_stay(now, *address));
        annotate(client, removed.into_iter().map(|address| (address, None))).await?;
        Ok(still_pinned(now, &kept))
    }

    /// Whether the address would follow its pods to another node once it is unpinned, and break connections. The
    /// datapath makes such moves because it keeps its own connections and kube-proxy's, but it cannot keep Cilium's.
    fn must_stay(&self, now: &Snapshot, address: IpAddr) -> bool {
        if self.predecessor != Predecessor::Cilium || now.installation.workload("proxy").is_none() {
            return false;
        }
        let (Some(owner), Some(claim)) = (now.owner(address), now.claims.get(&address)) else {
            return false;
        };
        let slices = snapshot::holders(claim).filter_map(|key| now.slices.as_ref()?.get(&key));
        let endpoints = slices.flatten().flat_map(|slice| &slice.endpoints);
        let ready = endpoints.filter(|endpoint| endpoint.is_ready);
        let hosts = Vec::from_iter(ready.filter_map(|endpoint| endpoint.node.as_deref()));
        let is_on_pinned_node = claim.annotations().get(MOVE_TO).is_some_and(|node| node == owner);
        is_on_pinned_node && !hosts.is_empty() && !hosts.contains(&owner)
    }
}

/// Pins the addresses that the user has not pinned. Returns the predecessor's node for each address, where known,
/// and the addresses that it announces on several nodes.
async fn pin(
    client: &Client,
    predecessor: Predecessor,
    namespace: &str,
    snapshot: &mut Snapshot,
    addresses: &[IpAddr],
) -> Result<(BTreeMap<IpAddr, String>, Contested)> {
    snapshot.read_endpoints(client).await?;
    if addresses.is_empty() {
        return Ok((BTreeMap::new(), Contested::new()));
    }
    let (nodes, contested) = match predecessor {
        Predecessor::MetalLb => (
            announcers::of_metallb(client, snapshot, addresses).await?,
            Contested::new(),
        ),
        Predecessor::Cilium => announcers::of_cilium(client, namespace, snapshot, addresses).await?,
    };
    let may_pin =
        |claim: &AddressClaim| is_pinned_by_cut_over(claim) || !claim.annotations().contains_key(MOVE_TO);
    let pins = nodes
        .iter()
        .filter(|(address, _)| snapshot.claims.get(address).is_some_and(may_pin));
    annotate(
        client,
        pins.map(|(address, node)| (*address, Some(node.as_str()))),
    )
    .await?;
    Ok((nodes, contested))
}

fn still_pinned(now: &Snapshot, addresses: &[IpAddr]) -> Option<Finding> {
    if addresses.is_empty() {
        return None;
    }
    let message = format!(
        "These addresses stay pinned to Cilium's node, because moving them to their pods would break the connections from before the cut-over: {}.",
        list(addresses.iter().map(|address| describe(now, *address)))
    );
    let claims = Vec::from_iter(addresses.iter().map(|address| claim_name(*address)));
    let fix = format!(
        "They still fail over. Once those connections may break, let them follow their pods: kubectl annotate addressclaims {} {MOVE_TO}-",
        claims.join(" ")
    );
    Some(
        Finding::new(Reason::Requested, "Cluster", message)
            .into_info()
            .with_fix(fix),
    )
}

fn is_pinned_by_cut_over(claim: &AddressClaim) -> bool {
    let key = format!("f:{MOVE_TO}");
    let entries = claim.managed_fields().iter();
    let mut own = entries.filter(|entry| entry.manager.as_deref() == Some(FIELD_MANAGER));
    own.any(|entry| {
        let annotations = entry
            .fields_v1
            .as_ref()
            .and_then(|fields| fields.0.pointer("/f:metadata/f:annotations"));
        annotations.is_some_and(|managed| managed.get(&key).is_some())
    })
}

/// Pins each address to its node, or removes its pin if the node is `None`.
async fn annotate(client: &Client, pins: impl Iterator<Item = (IpAddr, Option<&str>)>) -> Result<()> {
    let claims = client.api::<AddressClaim>();
    let params = PatchParams::apply(FIELD_MANAGER);
    let patches = stream::iter(pins).map(async |(address, node)| {
        let patch = Patch::Merge(json!({"metadata": {"annotations": {MOVE_TO: node}}}));
        let patched = client
            .find(claims.patch(&claim_name(address), &params, &patch))
            .await;
        patched
            .map(drop)
            .with_context(|| format!("cannot annotate the AddressClaim of {address}"))
    });
    patches.buffer_unordered(CONCURRENT_PATCHES).try_collect().await
}

/// How an owned address has left the predecessor's node, or will.
fn change(now: &Snapshot, placement: &Placement<'_>, address: IpAddr, node: &str) -> Option<String> {
    let owner = now.owner(address)?;
    if owner != node {
        let cause = match placement.ineligibility(address, node) {
            Some(reason) => format!("{} ({reason})", placement::describe(reason)),
            None => format!("The speaker on {node} did not take it"),
        };
        return Some(format!(
            "It moved to {owner}, which breaks its connections. {cause}."
        ));
    }
    if let Some(first) = snapshot::last_move(now.claims.get(&address)?).and_then(|moved| moved.from) {
        return Some(format!(
            "It went to {first} first, which breaks the connections that were active meanwhile."
        ));
    }
    let weight = |node: &str| placement.preference(address, node).weight;
    let own = weight(node);
    let preferred = now
        .nodes
        .keys()
        .find(|other| weight(other) > own && placement.ineligibility(address, other).is_none())?;
    Some(format!(
        "The pool's preferredNodes rank {preferred} higher, so it will move, which breaks its connections."
    ))
}

/// One warning for the owned addresses that were not pinned.
fn unpinned<'a>(now: &Snapshot, addresses: impl Iterator<Item = &'a IpAddr>, cause: &str) -> Option<Finding> {
    let owned = addresses.filter(|address| now.owner(**address).is_some());
    let names: Vec<_> = owned.map(|address| describe(now, *address)).collect();
    if names.is_empty() {
        return None;
    }
    let message = format!(
        "These addresses may have changed nodes, which breaks their connections: {}. Cause: {cause}.",
        list(&names)
    );
    Some(Finding::new(Reason::NodeNotKept, "Cluster", message))
}

fn describe(now: &Snapshot, address: IpAddr) -> String {
    let holders = now.claims.get(&address).into_iter().flat_map(snapshot::holders);
    format!("{address} of {}", list(holders))
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;
    use serde_json::{Value, from_value};

    use super::*;
    use crate::snapshot::fixture::{
        VIP, annotated, claim, healthy, local_claim, merged, pool, slice, with, workload,
    };

    fn pins(node: Option<&str>) -> Pins {
        let vip = VIP.parse().unwrap();
        Pins {
            predecessor: Predecessor::MetalLb,
            addresses: vec![vip],
            contested: Contested::new(),
            nodes: Ok(node.iter().map(|node| (vip, (*node).to_owned())).collect()),
        }
    }

    fn warning(pins: &Pins, objects: &[Value]) -> String {
        let warnings = pins.warnings(&with(objects));
        list(warnings.iter().map(|it| format!("{}: {}", it.object, it.message)))
    }

    #[test]
    fn names_each_address_that_leaves_its_node() {
        assert_eq!(pins(Some("n1")).warnings(&healthy()), []);
        let last_move = json!({"from": "n3", "reason": "Requested", "at": "2026-01-01T00:00:00.000000Z"});
        let detour = merged(claim(), json!({"status": {"lastMove": last_move}}));
        let preferred = json!([{"weight": 1, "selector": {"matchLabels": {"name": "n3"}}}]);
        let preferring = pool(json!({"layer2": [{"preferredNodes": preferred}]}));
        for (node, object, expected) in [
            (Some("n2"), local_claim(), "no ready endpoint (NoLocalEndpoint)"),
            (Some("n2"), claim(), "on n2. It moved to n1"),
            (Some("n1"), detour, "It went to n3 first"),
            (Some("n1"), preferring, "rank n3 higher"),
            (None, claim(), "MetalLB names no node"),
        ] {
            let found = warning(&pins(node), &[object]);
            assert!(
                found.contains(expected) && found.contains("192.0.2.200 of default/web"),
                "{found}"
            );
        }
        let forbidden = Pins {
            nodes: Err(anyhow!("missing permission")),
            ..pins(None)
        };
        assert!(warning(&forbidden, &[]).contains("default/web. Cause: missing permission"));
    }

    #[test]
    fn warns_of_an_address_that_cilium_announced_on_several_nodes() {
        let mut pins = pins(Some("n1"));
        let nodes = ["n1", "n3"].map(str::to_owned);
        pins.contested.insert(VIP.parse().unwrap(), nodes.into());
        let found = warning(&pins, &[]);
        assert!(
            found.contains("several nodes (n1, n3)") && found.contains("Only n1"),
            "{found}"
        );
    }

    #[test]
    fn waits_only_for_a_node_that_can_take_the_address() {
        let pinned = |claim| with(&[annotated(claim, MOVE_TO, "n2")]);
        assert!(!pins(Some("n2")).have_settled(&pinned(claim())));
        assert!(pins(Some("n2")).have_settled(&pinned(local_claim())));
        assert!(
            pins(Some("n3")).have_settled(&pinned(claim())),
            "the user's pin wins"
        );
    }

    #[test]
    fn keeps_the_pin_only_where_the_datapath_would_break_ciliums_connections() {
        for (predecessor, has_datapath, pod, expected) in [
            (Predecessor::Cilium, true, "n2", true),
            (Predecessor::Cilium, true, "n1", false),
            (Predecessor::Cilium, false, "n2", false),
            (Predecessor::MetalLb, true, "n2", false),
        ] {
            let mut now = with(&[annotated(claim(), MOVE_TO, "n1")]);
            now.slices = None;
            now.add(&slice(pod));
            if has_datapath {
                now.installation.workloads.push(workload("proxy", &json!({})));
            }
            let pins = Pins {
                predecessor,
                ..pins(None)
            };
            assert_eq!(pins.must_stay(&now, VIP.parse().unwrap()), expected, "{pod}");
        }
    }

    #[test]
    fn recognizes_only_its_own_pins() {
        let is_own = |manager: &str, key: &str| {
            let entry = json!({"manager": manager, "fieldsV1": {"f:metadata": {"f:annotations": {key: {}}}}});
            is_pinned_by_cut_over(
                &from_value(merged(claim(), json!({"metadata": {"managedFields": [entry]}}))).unwrap(),
            )
        };
        assert!(is_own(FIELD_MANAGER, "f:ferrolb.io/move-to"));
        assert!(!is_own("kubectl-ferrolb", "f:ferrolb.io/move-to"));
        assert!(!is_own(FIELD_MANAGER, "."), "the user has overwritten it");
    }
}
