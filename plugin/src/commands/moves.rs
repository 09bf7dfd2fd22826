//! `drain`, `undrain` and `move`: set the annotations that speakers obey, and wait for the handovers.
//!
//! For example, `move web n2` *pins* the Service's address by setting `ferrolb.io/move-to: n2` on its claim, and polls
//! until the claim names n2 as the owner. The plugin runs the speakers' eligibility rules first ([`Placement`]), so
//! that it does not wait for a move that cannot happen, as when the node lacks an interface.

mod routes;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ferrolb_core::net::address::claim_name;
use ferrolb_core::ownership::Timing;
use ferrolb_crds::AddressClaim;
use ferrolb_crds::annotation::{DRAIN, MOVE_TO};
use kube::api::{Patch, PatchParams};
use kube::{Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::sleep;

use super::wait;
use crate::args::Wait;
use crate::client::{Client, FIELD_MANAGER};
use crate::finding::{Finding, Reason, has_errors, see_nodes};
use crate::output::{Report, Screen, list};
use crate::placement::{Placement, describe};
use crate::problems;
use crate::snapshot::service::is_steered;
use crate::snapshot::target::Target;
use crate::snapshot::{self, Snapshot};

/// How long a pin stays removed before it is set again. A speaker merges changes that arrive together.
const UNPINNED: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize)]
pub(super) struct Moves {
    summary: String,
    moves: Vec<Move>,
    findings: Vec<Finding>,
}

#[derive(Debug, Serialize)]
struct Move {
    address: IpAddr,
    services: Vec<String>,
    from: Option<String>,
    to: Option<String>,
}

/// Marks a node as drained, and waits until it has given up the addresses and routes that other nodes can serve.
pub(super) async fn drain(client: &Client, node: &str, wait: Wait) -> Result<Moves> {
    let before = read(client, node).await?;
    let mut after = before.clone();
    after.add_node(annotate(client, node, DRAIN, Some("true")).await?);
    // The addresses and BGP routes that no other node could serve stay here, so do not wait for them.
    let still_owned = last_resort(&after, node);
    let still_advertised = routes::last_resort(&after, node);
    let pending = |now: &Snapshot| -> Vec<IpAddr> {
        let is_pending = |address: &IpAddr| match now.owner(*address) {
            Some(owner) => owner == node,
            // The node has released the address, and no successor has taken it yet.
            None => before.owner(*address) == Some(node),
        };
        allocated(now)
            .filter(|address| !still_owned.contains(address))
            .filter(is_pending)
            .collect()
    };
    wait::for_claims(client, &mut after, wait, |now| pending(now).is_empty()).await?;
    let evicted: Vec<_> = allocated(&after)
        .filter(|address| before.owner(*address) == Some(node))
        .collect();
    let summary = format!("Node {node} is marked as drained.");
    let mut moves = Moves::between(&before, &after, &evicted, summary);
    if still_advertised.is_empty() && routes::has_any(&before, node) {
        match routes::wait_for_withdrawal(client, node, wait).await? {
            Some(timeout) => moves.findings.push(timeout),
            None => moves.summary += " It has withdrawn its BGP routes.",
        }
    }
    for address in BTreeSet::from_iter(still_owned.iter().chain(&still_advertised)) {
        let message = format!("It stays on {node}, because no other node could serve it.");
        let finding = Finding::new(Reason::LastResort, format!("Address {address}"), message);
        moves.findings.push(finding.with_fix(see_nodes(*address)));
    }
    moves
        .findings
        .extend(pending(&after).iter().map(|address| timeout(*address, wait)));
    Ok(moves)
}

/// Removes the drain annotation, and waits for the addresses that are pinned to the node to return, unless that would
/// break their connections.
pub(super) async fn undrain(client: &Client, node: &str, wait: Wait) -> Result<Moves> {
    let before = read(client, node).await?;
    let mut after = before.clone();
    after.add_node(annotate(client, node, DRAIN, None).await?);
    let placement = Placement::of(&after);
    // The annotation is gone, so a node that still counts as drained must be cordoned.
    let is_cordoned = placement
        .cluster_state()
        .nodes
        .get(node)
        .is_some_and(|info| info.is_drained);
    let returns = |address: &IpAddr| {
        placement.preference(*address, node).is_requested && placement.ineligibility(*address, node).is_none()
    };
    let (staying, pinned): (Vec<_>, Vec<_>) = allocated(&after).filter(returns).partition(|address| {
        after.owner(*address) != Some(node) && move_breaks_connections(&after, &placement, *address)
    });
    wait::for_claims(client, &mut after, wait, |now| {
        elsewhere(now, &pinned, node).is_empty()
    })
    .await?;
    let summary = format!("Node {node} is no longer marked as drained.");
    let mut moves = Moves::between(&before, &after, &pinned, summary);
    if is_cordoned {
        let message = "It stays drained, because it is cordoned and speaker.drainCordoned is set.";
        let finding = Finding::new(Reason::NodeDrained, format!("Node {node}"), message).into_error();
        moves
            .findings
            .push(finding.with_fix(format!("kubectl uncordon {node}")));
    }
    for address in staying {
        let message =
            format!("It is pinned to {node}, but stays away while a move would break its open connections.");
        let finding = Finding::new(Reason::OpenConnections, format!("Address {address}"), message);
        let fix = format!("To move it now, run: kubectl ferrolb move {address} {node} --pin");
        moves.findings.push(finding.with_fix(fix));
    }
    let pending = elsewhere(&after, &pinned, node);
    moves.findings.extend(
        pending
            .iter()
            .map(|address| late_arrival(&before, *address, node, wait)),
    );
    Ok(moves)
}

/// Pins the target's addresses to a node, and waits for them to arrive. Without `pin`, then removes the annotation
/// again.
pub(super) async fn move_to(
    client: &Client,
    target: &Target,
    node: &str,
    pin: bool,
    wait: Wait,
) -> Result<Moves> {
    let before = read(client, node).await?;
    let addresses = movable(&before, target, node)?;
    let mut after = before.clone();
    let moved: Result<()> = async {
        remove_earlier_pins(client, &before, &addresses, node).await?;
        for address in &addresses {
            annotate::<AddressClaim>(client, &claim_name(*address), MOVE_TO, Some(node)).await?;
        }
        wait::for_claims(client, &mut after, wait, |now| {
            elsewhere(now, &addresses, node).is_empty()
        })
        .await
    }
    .await;
    let pending = elsewhere(&after, &addresses, node);
    for address in &addresses {
        // After a failure, restore the previous annotation, so that the move cannot happen later. After a success,
        // keep the new one only with `pin`.
        let value = if moved.is_err() || pending.contains(address) {
            pinned_to(&before, *address)
        } else {
            pin.then_some(node)
        };
        annotate::<AddressClaim>(client, &claim_name(*address), MOVE_TO, value).await?;
    }
    moved?;
    let arrived = addresses.iter().filter(|address| !pending.contains(address));
    let verb = if pin { "Pinned to" } else { "Announced by" };
    let summary = format!("{verb} {node}: {}", list(arrived));
    let mut moves = Moves::between(&before, &after, &addresses, summary);
    moves
        .findings
        .extend(pending.iter().map(|address| timeout(*address, wait)));
    Ok(moves)
}

/// Unpins the addresses that are pinned to `node` but owned by another. An owner breaks connections only for a pin that
/// was set after it took the address.
async fn remove_earlier_pins(
    client: &Client,
    snapshot: &Snapshot,
    addresses: &[IpAddr],
    node: &str,
) -> Result<()> {
    let mut pinned = elsewhere(snapshot, addresses, node);
    pinned.retain(|address| pinned_to(snapshot, *address) == Some(node));
    for address in &pinned {
        annotate::<AddressClaim>(client, &claim_name(*address), MOVE_TO, None).await?;
    }
    if !pinned.is_empty() {
        sleep(UNPINNED).await;
    }
    Ok(())
}

/// Whether an address has an owner and a pod that serves, and the datapath does not steer all its Services.
fn move_breaks_connections(snapshot: &Snapshot, placement: &Placement<'_>, address: IpAddr) -> bool {
    let cluster = placement.cluster_state();
    let (Some(claim), Some(_)) = (cluster.claims.get(&address), snapshot.owner(address)) else {
        return false;
    };
    let mut services = claim.holders.iter().map(|holder| &holder.service);
    let has_pod = services.clone().any(|key| {
        cluster
            .hosts_of(key, address)
            .is_some_and(|hosts| !hosts.is_empty())
    });
    has_pod && !services.all(|key| snapshot.services.get(key).is_some_and(is_steered))
}

async fn read(client: &Client, node: &str) -> Result<Snapshot> {
    let mut snapshot = Snapshot::read(client).await?;
    snapshot.require_crds()?;
    ensure!(
        snapshot.nodes.contains_key(node),
        "Node {node:?} does not exist. See kubectl get nodes"
    );
    snapshot.read_endpoints(client).await?;
    Ok(snapshot)
}

/// Sets or removes an annotation, and returns the object.
async fn annotate<K>(client: &Client, name: &str, key: &str, value: Option<&str>) -> Result<K>
where
    K: Resource<DynamicType = ()> + DeserializeOwned + Clone + Debug,
{
    let patch = Patch::Merge(json!({"metadata": {"annotations": {key: value}}}));
    let params = PatchParams::apply(FIELD_MANAGER);
    client.send(client.api().patch(name, &params, &patch)).await
}

/// The addresses that Services hold.
fn allocated(snapshot: &Snapshot) -> impl Iterator<Item = IpAddr> {
    let claims = snapshot
        .claims
        .iter()
        .filter(|(_, claim)| !claim.spec.holders.is_empty());
    claims.map(|(address, _)| *address)
}

fn pinned_to(snapshot: &Snapshot, address: IpAddr) -> Option<&str> {
    Some(snapshot.claims.get(&address)?.annotations().get(MOVE_TO)?)
}

/// The `addresses` that `node` does not own.
fn elsewhere(snapshot: &Snapshot, addresses: &[IpAddr], node: &str) -> Vec<IpAddr> {
    addresses
        .iter()
        .copied()
        .filter(|address| snapshot.owner(*address) != Some(node))
        .collect()
}

/// The addresses that a drained node keeps. Such a node remains a candidate only if no other node could serve the
/// address.
fn last_resort(snapshot: &Snapshot, node: &str) -> Vec<IpAddr> {
    let placement = Placement::of(snapshot);
    let stays = |address: &IpAddr| {
        snapshot.owner(*address) == Some(node) && placement.ineligibility(*address, node).is_none()
    };
    allocated(snapshot).filter(stays).collect()
}

/// The target's addresses, if the node is a candidate for all of them.
fn movable(snapshot: &Snapshot, target: &Target, node: &str) -> Result<Vec<IpAddr>> {
    let addresses = match target {
        Target::Address(address) => vec![*address],
        Target::Service(key) => {
            let service = snapshot.services.get(key);
            let addresses = snapshot::ingress(
                service.with_context(|| format!("there is no LoadBalancer Service {key}"))?,
            );
            ensure!(
                !addresses.is_empty(),
                "Service {key} has no address. See kubectl ferrolb explain {key}"
            );
            addresses
        }
    };
    let placement = Placement::of(snapshot);
    if let Some(finding) = problems::nodes::unreachable(snapshot, node) {
        bail!("cannot move to {node} ({}): {}", finding.reason, finding.message);
    }
    for address in &addresses {
        ensure!(
            !snapshot.is_bgp_only(*address),
            "cannot move {address}: it uses only BGP, so it has no owner, and every eligible node advertises it. To keep traffic off a node, drain it or change the BGPAdvertisement's nodeSelectors"
        );
        if let Some(reason) = snapshot.address_check_ineligibility(*address, node) {
            bail!(
                "cannot move {address} to {node} ({reason}): it has failed the address check. {} {}",
                reason.meaning(),
                reason.fix()
            );
        }
        if let Some(reason) = placement.ineligibility(*address, node) {
            bail!("cannot move {address} to {node} ({reason}): {}", describe(reason));
        }
    }
    Ok(addresses)
}

fn timeout(address: IpAddr, wait: Wait) -> Finding {
    let message = format!("The handover did not finish within {:?}.", wait.timeout);
    Finding::new(Reason::Timeout, format!("Address {address}"), message).with_fix(see_nodes(address))
}

/// The finding for a pinned address that has not returned to `node` in time. Speakers first wait for a hold-down period
/// against flapping, so the finding suggests a longer timeout.
fn late_arrival(before: &Snapshot, address: IpAddr, node: &str, wait: Wait) -> Finding {
    let is_returning = pinned_to(before, address) == Some(node);
    let owner = match before.owner(address) {
        Some(owner) if is_returning => owner,
        _ => return timeout(address, wait),
    };
    let Timing {
        hold_down,
        restless: longest_hold_down,
        ..
    } = Timing::default();
    let message = format!(
        "It did not return from {owner} within {:?}. A pinned address returns by itself after a hold-down of \
         {hold_down:?}, or of up to {longest_hold_down:?} if it moved recently, unless that would break connections.",
        wait.timeout
    );
    let fix = format!(
        "Run this again with --timeout {longest_hold_down:?}. {}",
        see_nodes(address)
    );
    Finding::new(Reason::Timeout, format!("Address {address}"), message).with_fix(fix)
}

impl Moves {
    /// Lists the changes of owner among `addresses`. Other addresses may have moved too, but not because of this
    /// command.
    fn between(before: &Snapshot, after: &Snapshot, addresses: &[IpAddr], summary: String) -> Self {
        let moved = addresses
            .iter()
            .filter(|address| before.owner(**address) != after.owner(**address));
        let moves = moved.filter_map(|address| {
            let holders = snapshot::holders(after.claims.get(address)?);
            Some(Move {
                address: *address,
                services: holders.map(|key| key.to_string()).collect(),
                from: before.owner(*address).map(str::to_owned),
                to: after.owner(*address).map(str::to_owned),
            })
        });
        Self {
            summary,
            moves: moves.collect(),
            findings: Vec::new(),
        }
    }
}

impl Report for Moves {
    fn render(&self, screen: &mut Screen) {
        screen.line(&self.summary);
        let row = |moved: &Move| {
            vec![
                moved.address.to_string(),
                list(&moved.services),
                list(&moved.from),
                list(&moved.to),
            ]
        };
        let rows: Vec<_> = self.moves.iter().map(row).collect();
        screen.table(&["ADDRESS", "SERVICES", "FROM", "TO"], &rows, 20);
        screen.findings(&self.findings, 20);
    }

    fn is_success(&self) -> bool {
        !has_errors(&self.findings)
    }
}

#[cfg(test)]
mod tests {
    use ferrolb_crds::datapath;
    use serde_json::Value;

    use super::*;
    use crate::snapshot::fixture::bgp::{routed, routed_pool};
    use crate::snapshot::fixture::{
        VIP, annotated, checked, claim, condition, healthy, local_claim, merged, node, service, slice, with,
    };

    #[test]
    fn a_drained_node_keeps_only_what_no_other_can_serve() {
        let drained = annotated(node("n1"), DRAIN, "true");
        let kept =
            |more: &[Value]| last_resort(&with(&[std::slice::from_ref(&drained), more].concat()), "n1").len();
        assert_eq!(kept(&[]), 0);
        assert_eq!(kept(&[local_claim()]), 1);
        assert_eq!(kept(&[local_claim(), slice("n2")]), 0);
    }

    #[test]
    fn only_an_unsteered_address_with_a_pod_has_connections_to_break() {
        let breaks = |objects: &[Value]| {
            let mut snapshot = with(objects);
            snapshot.slices = None;
            for object in objects {
                snapshot.add(object);
            }
            move_breaks_connections(&snapshot, &Placement::of(&snapshot), VIP.parse().unwrap())
        };
        let steered = json!({"status": {"conditions": [condition(datapath::CONDITION, "True", "Direct")]}});
        assert!(!breaks(&[]));
        assert!(breaks(&[slice("n2")]));
        assert!(!breaks(&[
            slice("n2"),
            merged(service("web", Some(VIP)), steered)
        ]));
    }

    #[test]
    fn lists_only_the_addresses_of_the_command() {
        let on_n3 = merged(claim(), json!({"status": {"owner": {"node": "n3"}}}));
        let other = json!({"metadata": {"name": "192.0.2.201"}, "spec": {"address": "192.0.2.201"}});
        let after = with(&[merged(on_n3.clone(), other), on_n3]);
        let moves = Moves::between(&healthy(), &after, &[VIP.parse().unwrap()], String::new());
        let expected = json!([{"address": VIP, "services": ["default/web"], "from": "n1", "to": "n3"}]);
        assert_eq!(json!(moves.moves), expected);
    }

    #[test]
    fn a_timeout_names_the_hold_down_of_an_earlier_pin() {
        let wait = Wait {
            timeout: Duration::from_secs(60),
        };
        let before = with(&[annotated(claim(), MOVE_TO, "n2")]);
        let late = |node| late_arrival(&before, VIP.parse().unwrap(), node, wait);
        assert!(late("n2").message.contains("hold-down of 10s, or of up to 180s"));
        assert!(late("n2").fix.unwrap().contains("--timeout 180s"));
        assert_eq!(late("n3").message, "The handover did not finish within 60s.");
    }

    #[test]
    fn refuses_a_move_to_an_ineligible_node() {
        let web = Target::parse("web", "default").unwrap();
        assert_eq!(list(movable(&healthy(), &web, "n2").unwrap()), VIP);
        let error = movable(&with(&[local_claim()]), &web, "n2")
            .unwrap_err()
            .to_string();
        assert!(error.contains("NoLocalEndpoint"), "{error}");
        let free = Target::parse("192.0.2.201", "default").unwrap();
        assert!(
            movable(&healthy(), &free, "n2")
                .unwrap_err()
                .to_string()
                .contains("NoHolder")
        );
    }

    #[test]
    fn refuses_a_move_to_a_node_that_failed_the_check() {
        let web = Target::parse("web", "default").unwrap();
        let snapshot = checked(&[
            ("n2", "NotForwarded", Some(80)),
            ("n3", "CheckInconclusive", None),
        ]);
        let error = movable(&snapshot, &web, "n2").unwrap_err().to_string();
        assert!(
            error.contains("(NotForwarded): it has failed the address check"),
            "{error}"
        );
        assert!(movable(&snapshot, &web, "n3").is_ok());
    }

    #[test]
    fn says_that_a_bgp_only_address_has_no_owner_to_move() {
        let web = Target::parse("web", "default").unwrap();
        let error = movable(&routed(&[]), &web, "n2").unwrap_err().to_string();
        assert!(error.contains("only BGP, so it has no owner"), "{error}");
        let both = routed(&[routed_pool(json!({"layer2": [{"name": "default"}]}))]);
        assert!(movable(&both, &web, "n2").is_ok());
    }
}
