//! `explain`: why a Service has its address, which node announces it, and how traffic reaches its pods.
//!
//! The report has the findings, a section per Service and a section per address. [`Placement`] tells which nodes
//! can announce an address on layer 2, and [`Routing`] which nodes advertise it by BGP.

mod check;
mod nodes;
mod pods;
mod ports;
mod survival;
mod wait;

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result};
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::net::address::Family;
use ferrolb_core::resources::request::{AddressRequest, Eligibility, ServiceRequest};
use ferrolb_crds::address_claim::{ClaimMove, ClaimOwner};
use ferrolb_crds::annotation::{ADDRESS_ASSIGNED, SERVICE_RENUMBERED};
use ferrolb_crds::node_state::AddressWait;
use ferrolb_crds::{AddressClaim, datapath};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use serde::Serialize;

use self::check::CheckReport;
use self::nodes::NodeReport;
use self::survival::Survival;
use super::status::bgp::SessionReport;
use super::status::control_plane::ControlPlaneReport;
use crate::client::Client;
use crate::finding::{self, Finding, Reason, Severity, has_errors};
use crate::forecast::{self, Forecast};
use crate::output::{Report, Screen, list, short_list};
use crate::placement::Placement;
use crate::problems;
use crate::routing::{Route, Routing};
use crate::snapshot::service::{external_ips, is_local};
use crate::snapshot::target::Target;
use crate::snapshot::{self, Snapshot, service_condition};

/// The number of port ranges that are shown without `-o wide`.
const PORTS: usize = 10;
/// The number of advertising nodes that the BGP line names. The table of nodes has all of them.
const NODES: usize = 8;
/// The number of rows per table that are shown without `-o wide`.
const ROWS: usize = 20;

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Explanation {
    findings: Vec<Finding>,
    services: Vec<ServiceReport>,
    addresses: Vec<AddressReport>,
    /// Only for a control plane address.
    #[serde(skip_serializing_if = "Option::is_none")]
    control_plane: Option<ControlPlaneReport>,
    /// The sessions that are meant to carry the addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    bgp_sessions: Vec<SessionReport>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ServiceReport {
    service: String,
    addresses: Vec<IpAddr>,
    /// When and why the controller changed the Service's address.
    #[serde(skip_serializing_if = "Option::is_none")]
    renumbered: Option<Renumbering>,
    request: String,
    ports: Vec<String>,
    #[serde(skip)]
    port_ranges: Vec<String>,
    /// A sentence on how traffic gets to the pods.
    path: String,
    /// The nodes with a serving endpoint.
    endpoint_nodes: Vec<String>,
    /// The nodes in `endpoint_nodes` that cannot be reached at their InternalIP.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unreachable_nodes: Vec<String>,
    /// Whether the Service would survive the loss of a node.
    #[serde(skip_serializing_if = "Option::is_none")]
    node_loss: Option<Survival>,
}

#[derive(Debug, Serialize)]
struct Renumbering {
    at: Time,
    reason: String,
    message: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct AddressReport {
    address: IpAddr,
    pool: Option<String>,
    state: String,
    owner: Option<ClaimOwner>,
    last_move: Option<ClaimMove>,
    /// Why the owner is a node without any of the Service's pods, if it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    away_from_pods: Option<String>,
    /// Why the address does not return to its pinned or preferred node, if it does not.
    #[serde(skip_serializing_if = "Option::is_none")]
    away_from_choice: Option<String>,
    /// Why the speakers are delaying a move of the address, if they are.
    #[serde(skip_serializing_if = "Option::is_none")]
    wait: Option<AddressWait>,
    /// The result of the address check, in which other speakers test the address through its owner.
    #[serde(skip_serializing_if = "Option::is_none")]
    check: Option<CheckReport>,
    /// What a ping to the address would show.
    #[serde(skip)]
    ping: Option<&'static str>,
    nodes: Vec<NodeReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bgp: Option<Route>,
}

pub(super) async fn run(client: &Client, target: &Target) -> Result<Explanation> {
    let mut snapshot = Snapshot::read_all(client).await?;
    if let Some(explanation) = Explanation::of_control_plane(&snapshot, target) {
        return Ok(explanation);
    }
    snapshot.require_crds()?;
    if let Target::Service(key) = target
        && !snapshot.services.contains_key(key)
    {
        // The snapshot has only Services of type LoadBalancer.
        let services = client.api::<Service>().constrain(key.namespace());
        let service = client.find(services.get(key.name())).await?;
        let service =
            service.with_context(|| format!("Service {key} does not exist. Check the name, and -n"))?;
        snapshot.add_service(service);
    }
    Ok(Explanation::of(&snapshot, target))
}

impl Explanation {
    /// `None` unless the target is a control plane address, which needs neither the chart nor the CRDs.
    fn of_control_plane(snapshot: &Snapshot, target: &Target) -> Option<Self> {
        let address = match target {
            Target::Address(address) if snapshot.control_plane.addresses().contains(address) => *address,
            _ => return None,
        };
        let addresses = BTreeSet::from([address]);
        let mut findings = problems::control_plane::check(snapshot, &addresses);
        finding::sort(&mut findings);
        Some(Self {
            findings,
            addresses: vec![AddressReport {
                address,
                pool: None,
                state: "The control plane VIP, which no pool allocates".to_owned(),
                owner: None,
                last_move: None,
                away_from_pods: None,
                away_from_choice: None,
                wait: None,
                check: None,
                ping: None,
                nodes: Vec::new(),
                bgp: None,
            }],
            control_plane: ControlPlaneReport::of(snapshot, &addresses),
            ..Self::default()
        })
    }

    fn of(snapshot: &Snapshot, target: &Target) -> Self {
        let placement = Placement::of(snapshot);
        let services = snapshot.services.iter().filter(|(key, service)| match target {
            Target::Service(wanted) => *key == wanted,
            Target::Address(address) => snapshot::ingress(service).contains(address),
        });
        let mut explanation = Self {
            findings: problems::of_installation(snapshot),
            ..Self::default()
        };
        let control_plane_vips = snapshot.control_plane.addresses();
        for (key, service) in services {
            explanation.add_service(snapshot, &placement, key, service);
            let conflicts = problems::control_plane::of_services(&control_plane_vips, [(key, service)]);
            explanation.findings.extend(conflicts);
        }
        let addresses: Vec<IpAddr> = match target {
            Target::Service(_) => explanation
                .services
                .iter()
                .flat_map(|service| service.addresses.clone())
                .collect(),
            Target::Address(address) => vec![*address],
        };
        let routing = Routing::of(snapshot);
        for address in &addresses {
            explanation.add_address(snapshot, &placement, &routing, *address);
        }
        explanation.bgp_sessions = sessions(snapshot, &addresses);
        // Check `spec.externalIPs` of every Service that FerroLB handles, because another Service may list the
        // target's address there. Keep only the findings about the target.
        let ours = snapshot
            .services
            .iter()
            .filter(|(_, service)| service_condition(service, ADDRESS_ASSIGNED).is_some());
        for (key, address, finding) in problems::external_ips::check(snapshot, ours) {
            if addresses.contains(&address) || matches!(target, Target::Service(wanted) if wanted == key) {
                explanation.findings.push(finding);
            }
        }
        // Also tell the user what could not be read.
        explanation.findings.extend_from_slice(&snapshot.skipped);
        finding::sort(&mut explanation.findings);
        // If FerroLB does not run at all, the other findings are stale or only symptoms.
        if let Some(finding) = problems::of_missing_installation(snapshot) {
            explanation.findings = vec![finding];
        }
        explanation
    }

    fn add_service(
        &mut self,
        snapshot: &Snapshot,
        placement: &Placement<'_>,
        key: &ServiceKey,
        service: &Service,
    ) {
        // Parse the Service's request and annotations as the controller does.
        let projected = snapshot.installation.classes().project(service);
        let request = &projected.request;
        let ports = snapshot::service::ports(service);
        let addresses = snapshot::ingress(service);
        let families = Family::ALL.into_iter();
        let hosts = families.filter_map(|family| placement.cluster_state().hosts_in(family, key));
        let mut endpoint_nodes: Vec<_> = hosts
            .flat_map(|hosts| hosts.keys().map(ToString::to_string))
            .collect();
        endpoint_nodes.sort();
        endpoint_nodes.dedup();

        let findings = &mut self.findings;
        // Report an unmet request. If the controller has written no condition, `Forecast` predicts its decision.
        let reported = problems::of_service(key, service, || Forecast::of(snapshot).decision(key));
        findings.extend(reported.or_else(|| unhandled(snapshot, key, service, request)));
        findings.extend(problems::of_annotations(key, service, &projected));
        let traffic = problems::of_traffic(snapshot, key, service, &addresses, Severity::Error);
        findings.extend(traffic);
        // The datapath mistakes a node that is cut off from the Service's network for an IP filter. Report the
        // datapath's own diagnosis only in other cases.
        if !problems::networks::explains_datapath_fallback(snapshot, placement, service) {
            findings.extend(problems::datapath::check([(key, service)]));
        }
        let mut unreachable_nodes = Vec::new();
        for node in &endpoint_nodes {
            if let Some(finding) = problems::nodes::unreachable(snapshot, node) {
                findings.push(finding);
                unreachable_nodes.push(node.clone());
            }
        }
        self.services.push(ServiceReport {
            service: key.to_string(),
            addresses,
            renumbered: service_condition(service, SERVICE_RENUMBERED).map(|condition| Renumbering {
                at: condition.last_transition_time.clone(),
                reason: condition.reason.clone(),
                message: condition.message.clone(),
            }),
            request: describe_request(service, request),
            ports: ports.iter().map(|port| ports::describe(port, port)).collect(),
            port_ranges: ports::ranges(ports),
            path: describe_path(snapshot, service),
            endpoint_nodes,
            unreachable_nodes,
            node_loss: Survival::of(snapshot, key, service),
        });
    }

    fn add_address(
        &mut self,
        snapshot: &Snapshot,
        placement: &Placement<'_>,
        routing: &Routing<'_>,
        address: IpAddr,
    ) {
        let findings = &mut self.findings;
        findings.extend(problems::bgp::of_address(snapshot, address));
        findings.extend(problems::bgp::of_route(snapshot, routing, address));
        let claim = snapshot.claims.get(&address);
        let containing_pool = || Some(forecast::layout(snapshot).pool_of(address)?.to_string());
        let pool = claim
            .and_then(|claim| claim.spec.pool.clone())
            .or_else(containing_pool);
        if let Some((name, pool)) = pool.as_ref().and_then(|name| snapshot.pools.get_key_value(name)) {
            findings.extend(problems::of_pool(name, pool.status.as_ref()));
        }
        if let Some(claim) = claim {
            findings.extend(problems::of_claim(snapshot, address, claim));
            findings.extend(problems::checks::of_address(snapshot, address));
            findings.extend(problems::of_subnet(snapshot, address, claim));
        }
        let state = describe_state(claim, pool.is_some());
        let is_allocated = claim.is_some_and(|claim| !claim.spec.holders.is_empty());
        let mut nodes = Vec::new();
        if is_allocated {
            for node in snapshot.nodes.keys() {
                nodes.push(NodeReport::of(snapshot, placement, routing, address, node));
            }
        }
        // The nodes that serve the address go first.
        nodes.sort_by_key(|node| !node.role.serves());
        let owner = snapshot.owner_details(address);
        findings.extend(problems::networks::of_address(snapshot, placement, address));
        let wait = wait::find(snapshot, address, Timestamp::now());
        self.addresses.push(AddressReport {
            address,
            pool,
            state,
            owner: owner.cloned(),
            last_move: claim.and_then(snapshot::last_move),
            away_from_pods: pods::away_from_pods(snapshot, placement, address, &nodes),
            away_from_choice: wait
                .as_ref()
                .and_then(|wait| wait::away_from_choice(snapshot, placement, address, wait)),
            wait,
            check: is_allocated.then(|| CheckReport::of(snapshot, address)),
            ping: check::ping(snapshot, address),
            nodes,
            bgp: routing.route(address),
        });
    }
}

fn describe_state(claim: Option<&AddressClaim>, has_pool: bool) -> String {
    let claim = match claim {
        None if has_pool => return "Not allocated by FerroLB".to_owned(),
        None => return "In no pool, or excluded from its pool".to_owned(),
        Some(claim) => claim,
    };
    let spec = &claim.spec;
    let mut parts = if spec.holders.is_empty() {
        Vec::from_iter(spec.state.iter().map(|state| format!("{state:?}")))
    } else {
        vec![format!("Allocated to {}", list(snapshot::holders(claim)))]
    };
    let names = spec.reserved_for.iter();
    let names = list(names.map(|service| format!("{}/{}", service.namespace, service.name)));
    if spec.reserved {
        parts.push(format!("Reserved for {names}"));
    }
    parts.join(". ")
}

/// The BGP sessions with the routers that should get routes to `addresses`.
fn sessions(snapshot: &Snapshot, addresses: &[IpAddr]) -> Vec<SessionReport> {
    let exports = addresses
        .iter()
        .flat_map(|address| snapshot.bgp_exports(*address));
    let peers: BTreeSet<_> = exports.map(|(_, peer)| peer.name.as_str()).collect();
    // If the speakers' BGP configuration is unknown, any session may carry the routes, so list them all.
    let is_unknown = snapshot.is_bgp_unknown() && addresses.iter().any(|address| snapshot.uses_bgp(*address));
    SessionReport::list(snapshot, |peer| is_unknown || peers.contains(peer))
}

/// Why the controller ignores a Service, if it does.
fn unhandled(
    snapshot: &Snapshot,
    key: &ServiceKey,
    service: &Service,
    request: &ServiceRequest,
) -> Option<Finding> {
    let object = format!("Service {key}");
    let spec = service.spec.as_ref()?;
    match request.eligibility {
        Eligibility::NotLoadBalancer => {
            let message = format!("Its type is {}.", spec.type_.as_deref().unwrap_or("ClusterIP"));
            Some(Finding::new(Reason::NotLoadBalancer, object, message))
        }
        Eligibility::ForeignClass => problems::of_class(snapshot, key, service, request),
        Eligibility::Deleting => Some(Finding::new(
            Reason::Deleting,
            object,
            "The Service is being deleted.",
        )),
        Eligibility::Eligible => None,
    }
}

fn describe_request(service: &Service, request: &ServiceRequest) -> String {
    let mut granted = snapshot::ingress(service);
    granted.retain(|address| external_ips(service).any(|external| external == *address));
    let mut text = match (&request.addresses, &request.pool) {
        (AddressRequest::Exactly(addresses), _) => format!("Exactly {}", list(addresses)),
        (AddressRequest::Invalid(_), _) => "An invalid address".to_owned(),
        (AddressRequest::Any, _) if !granted.is_empty() => format!("The external IP {}", list(granted)),
        (AddressRequest::Any, Some(_)) => "Any address".to_owned(),
        (AddressRequest::Any, None) => "Any address from a pool with autoAssign".to_owned(),
    };
    if let Some(pool) = &request.pool {
        text += &format!(" from pool {pool}");
    }
    if let Some(key) = &request.sharing_key {
        text += &format!(", with the sharing key {key}");
    }
    text
}

/// Describes the node at which a Service's traffic enters, and how it gets from there to the pods.
fn describe_path(snapshot: &Snapshot, service: &Service) -> String {
    let addresses = snapshot::ingress(service);
    let has_owner = addresses.iter().any(|address| snapshot.owner(*address).is_some());
    let has_route = addresses.iter().any(|address| snapshot.is_advertised(*address));
    let is_advertised_externally = || {
        addresses
            .iter()
            .any(|address| snapshot.is_served_without_owner(*address))
    };
    let entry = match (has_owner, has_route) {
        (true, false) => "the owner",
        (true, true) => "the owner, or the node that the router chooses,",
        (false, true) => "the node that the router chooses",
        (false, false) if is_advertised_externally() => {
            return "Unknown, because the pool says that another program advertises the address".to_owned();
        }
        (false, false) => return "None, because FerroLB announces no address of the Service".to_owned(),
    };
    let endpoints = if is_local(service) {
        "its own endpoints (externalTrafficPolicy: Local)"
    } else {
        "endpoints on any node"
    };
    let by_service_proxy = format!("{} on {entry} forwards to {endpoints}", snapshot.service_proxy());
    let Some(condition) = service_condition(service, datapath::CONDITION) else {
        return by_service_proxy;
    };
    let steered = format!("FerroLB's datapath steers from {entry} to the pods' nodes, which");
    let path = if condition.reason == datapath::MASQUERADED {
        format!("{steered} masquerade and reply directly")
    } else if condition.status == "True" {
        // The normal case needs no reason.
        return format!("{steered} reply directly");
    } else if condition.status == "Unknown" {
        "Unknown".to_owned()
    } else {
        by_service_proxy
    };
    format!("{path}. Datapath {}: {}", condition.reason, condition.message)
}

fn describe_route(route: &Route) -> String {
    let mut text = match &route.nodes {
        Some(nodes) if nodes.is_empty() => "No node advertises it".to_owned(),
        Some(nodes) => format!("Advertised by {}", short_list(nodes, NODES)),
        None => "The advertising nodes are unknown".to_owned(),
    };
    if !route.advertisements.is_empty() {
        text += &format!(" (BGPAdvertisement {})", list(&route.advertisements));
    }
    if route.only {
        text += ". It uses only BGP, so it needs no owner";
    }
    text
}

impl Report for Explanation {
    fn render(&self, screen: &mut Screen) {
        screen.findings(&self.findings, usize::MAX);
        for service in &self.services {
            screen.heading(&format!("Service {}", service.service));
            screen.field("Request", &service.request);
            screen.field("Addresses", &list(&service.addresses));
            if let Some(change) = &service.renumbered {
                screen.field(
                    "Renumbered",
                    &format!("{:.0} {}. {}", change.at.0, change.reason, change.message),
                );
            }
            screen.list_field("Ports", &service.port_ranges, PORTS);
            screen.field("Path", &service.path);
            let nodes = service.endpoint_nodes.iter().map(|node| {
                if service.unreachable_nodes.contains(node) {
                    format!("{node} (unreachable)")
                } else {
                    node.clone()
                }
            });
            screen.field("Pods on", &list(nodes));
            if let Some(survival) = &service.node_loss {
                screen.field("Node loss", &survival.message);
            }
        }
        for address in &self.addresses {
            screen.heading(&format!("Address {}", address.address));
            screen.field("Pool", &list(&address.pool));
            screen.field("State", &address.state);
            if let Some(owner) = &address.owner {
                let interfaces = list(&owner.interfaces);
                let mac = list(&owner.mac_address);
                screen.field("Owner", &format!("{} on {interfaces}, MAC {mac}", owner.node));
            }
            if let Some(check) = &address.check {
                screen.field("Check", &check.message);
            }
            if let Some(text) = address.ping {
                screen.field("Ping", text);
            }
            if let Some(text) = address
                .away_from_choice
                .as_ref()
                .or(address.away_from_pods.as_ref())
            {
                screen.field("Placement", text);
            }
            if let Some(pending) = &address.wait {
                screen.field("Waiting", &wait::describe(pending));
            }
            if let Some(route) = &address.bgp {
                screen.field("BGP", &describe_route(route));
            }
            if let Some(moved) = &address.last_move {
                let from = moved
                    .from
                    .as_ref()
                    .map(|node| format!(", from {node}"))
                    .unwrap_or_default();
                screen.field("Last move", &format!("{:.0} {}{from}", moved.at.0, moved.reason));
            }
            let nodes = address.nodes.iter();
            let rows: Vec<_> = nodes
                .map(|report| {
                    vec![
                        report.node.clone(),
                        report.role.as_str().to_owned(),
                        report.detail.clone(),
                    ]
                })
                .collect();
            screen.table(&["NODE", "ROLE", "DETAIL"], &rows, ROWS);
        }
        SessionReport::render(&self.bgp_sessions, screen, ROWS);
        if let Some(control_plane) = &self.control_plane {
            control_plane.render(screen);
        }
    }

    fn is_success(&self) -> bool {
        !has_errors(&self.findings)
    }
}

#[cfg(test)]
mod tests {
    use ferrolb_crds::convert::claim::ANNOUNCED;
    use ferrolb_crds::node_state::{Fault, FaultReason};
    use serde_json::{Value, json};

    use super::*;
    use crate::finding::reasons;
    use crate::output::plain;
    use crate::snapshot::fixture::bgp::{
        advertisement, failed, local, routed, routed_claim, routed_pool, set_sessions,
    };
    use crate::snapshot::fixture::{
        API_VIP, VIP, annotated, assert_has, checked, cilium, claim, condition, healthy, local_claim, merged,
        node, only_control_plane, pool, reporting, service, slice, state, stopped, unreachable, with,
        with_control_plane,
    };

    fn explain(snapshot: &Snapshot, target: &str) -> Explanation {
        Explanation::of(snapshot, &Target::parse(target, "default").unwrap())
    }

    fn roles(objects: &[Value]) -> Vec<String> {
        let nodes = explain(&with(objects), "web").addresses.remove(0).nodes;
        nodes
            .into_iter()
            .map(|node| node.role.as_str().to_owned())
            .collect()
    }

    #[test]
    fn names_cilium_where_it_replaces_kube_proxy() {
        let mut snapshot = healthy();
        let service = snapshot.services.values().next().unwrap().clone();
        for (replaces, expected) in [(true, "Cilium on the owner"), (false, "kube-proxy on the owner")] {
            let settings = format!("kube-proxy-replacement={replaces}");
            snapshot.cilium = Some(cilium(&settings));
            assert!(describe_path(&snapshot, &service).starts_with(expected));
        }
    }

    #[test]
    fn gives_the_result_of_the_address_check() {
        let (mut alone, mut idle) = (checked(&[]), checked(&[]));
        alone.nodes.retain(|name, _| name == "n1");
        idle.slices = Some([].into());
        let inconclusive = |port| checked(&[("n1", "CheckInconclusive", port)]);
        for (snapshot, parts) in [
            (
                checked(&[]),
                ["found no fault in ARP or TCP", "answerPing is false"],
            ),
            (idle, ["!no fault", "a TCP port has no ready pod"]),
            (alone, ["Not checked", "needs a second node"]),
            (reporting(&[state("n1", &[])]), ["Not checked", "checkAddresses"]),
            (healthy(), ["no current NodeState", "!Ping"]),
            (inconclusive(None), ["Inconclusive: no peer", "!warning"]),
            (
                inconclusive(Some(80)),
                ["port 80 fails for an unknown reason", "!warning"],
            ),
            (
                checked(&[("n1", "PortClosed", Some(80))]),
                ["Failed with PortClosed", "targetPort 8080"],
            ),
        ] {
            assert_has(plain(&explain(&snapshot, "web")), &parts);
        }
        let moved = explain(&checked(&[("n2", "Unanswered", None)]), "web");
        assert_eq!(moved.addresses[0].nodes[1].role.as_str(), "Unanswered");
    }

    #[test]
    fn says_why_an_address_is_away_from_its_pod() {
        assert_has(plain(&explain(&healthy(), "web")), &["!Placement"]);
        let n1 = json!({"weight": 5, "selector": {"matchLabels": {"name": "n1"}}});
        let steered = json!({"status": {"conditions": [condition(datapath::CONDITION, "True", "Direct")]}});
        for (object, cause) in [
            (claim(), "would break its open connections"),
            (claim(), "kubectl ferrolb move 192.0.2.200 n2"),
            (annotated(claim(), "ferrolb.io/move-to", "n1"), "move-to pins it"),
            (
                annotated(node("n2"), "ferrolb.io/drain", "true"),
                "why n2 is passed over",
            ),
            (
                pool(json!({"layer2": [{"name": "default", "preferredNodes": [n1]}]})),
                "preferredNodes of pool home",
            ),
            (
                merged(service("web", Some(VIP)), steered),
                "keeps its connections",
            ),
        ] {
            let mut snapshot = with(&[object]);
            snapshot.slices = None;
            snapshot.add(&slice("n2"));
            let text = explain(&snapshot, "web")
                .addresses
                .remove(0)
                .away_from_pods
                .unwrap();
            assert_has(text, &["on n1, but its pod runs on n2", cause]);
        }
    }

    #[test]
    fn says_how_to_return_an_address_to_its_pinned_or_preferred_node() {
        let n2 = json!({"weight": 5, "selector": {"matchLabels": {"name": "n2"}}});
        let waits = json!({"waits": [{"address": VIP, "node": "n2", "reason": "OpenConnections"}]});
        for (object, parts) in [
            (
                annotated(claim(), "ferrolb.io/move-to", "n2"),
                ["is pinned to n2", "move 192.0.2.200 n2 --pin"],
            ),
            (
                pool(json!({"layer2": [{"name": "default", "preferredNodes": [n2]}]})),
                ["prefers n2", "!--pin"],
            ),
            (claim(), ["Waiting", "!Placement"]),
        ] {
            let mut snapshot = reporting(&[merged(state("n1", &[]), waits.clone())]);
            snapshot.add(&object);
            assert_has(plain(&explain(&snapshot, "web")), &parts);
        }
    }

    #[test]
    fn gives_each_node_its_reason() {
        assert_eq!(roles(&[]), ["Owner", "Candidate", "Candidate"]);
        assert_eq!(
            roles(&[local_claim()]),
            ["Owner", "NoLocalEndpoint", "NoLocalEndpoint"]
        );
        let drained = annotated(node("n2"), "ferrolb.io/drain", "");
        let down = merged(node("n3"), json!({"status": {"conditions": []}}));
        assert_eq!(roles(&[drained, down]), ["Owner", "NodeDrained", "NodeNotReady"]);

        let selectors = json!([{"matchLabels": {"name": "n1"}}, {"matchLabels": {"name": "n2"}}]);
        let selective = pool(json!({"layer2": [{"nodeSelectors": selectors, "interfaces": ["eth9"]}]}));
        let status = json!({"owner": null, "conditions": [condition(ANNOUNCED, "False", "NoInterface")]});
        let unowned = merged(claim(), json!({"status": status}));
        assert_eq!(
            roles(&[selective, unowned]),
            ["NoInterface", "NoInterface", "NodeNotSelected"]
        );

        let mut snapshot = healthy();
        snapshot.installation.pods.pop();
        assert_eq!(
            explain(&snapshot, VIP).addresses[0].nodes[2].role.as_str(),
            "SpeakerDown"
        );
    }

    #[test]
    fn judges_each_node_by_its_own_interfaces_and_settings() {
        let link = |name, subnet, routes: &[&str]| {
            let link = json!({"name": name, "macAddress": "", "subnets": [subnet], "defaultRoutes": routes});
            json!({"network": {"interfaces": [link]}})
        };
        let unhealthy = json!({"faults": [Fault::new(FaultReason::ProxyUnhealthy, [])]});
        let named = pool(json!({"layer2": [{"interfaces": ["eth0"]}]}));
        let cordoned = merged(node("n2"), json!({"spec": {"unschedulable": true}}));
        for (change, object, role, detail) in [
            (json!({}), None, "Candidate", "Can take over on eth0"),
            (
                unhealthy,
                None,
                "Candidate",
                "unhealthy, so it is only a last resort",
            ),
            (
                link("eth1", "10.0.0.0/24", &["IPv4"]),
                None,
                "Candidate",
                "subnet, so it is only a last resort",
            ),
            (
                link("eth1", "10.0.0.0/24", &[]),
                None,
                "NoInterface",
                "default route",
            ),
            (
                link("ens18", "192.0.2.0/24", &["IPv4"]),
                Some(&named),
                "NoInterface",
                "default route",
            ),
            (
                json!({"network": {"truncated": true}}),
                Some(&named),
                "Candidate",
                "lists its interfaces",
            ),
            (json!({}), Some(&cordoned), "Candidate", "on eth0"),
            (
                json!({"settings": {"drainCordoned": true}}),
                Some(&cordoned),
                "NodeDrained",
                "undrain",
            ),
        ] {
            let mut snapshot = reporting(&[merged(state("n2", &[]), change)]);
            object.into_iter().for_each(|it| snapshot.add(it));
            let n2 = explain(&snapshot, VIP).addresses.remove(0).nodes.remove(1);
            assert!(n2.role.as_str() == role && n2.detail.ends_with(detail), "{n2:?}");
        }
    }

    #[test]
    fn does_not_count_on_a_node_that_does_not_forward_the_family() {
        for (sysctl, expected) in [
            ("net.ipv4.ip_forward", ["ForwardingDisabled", "Would not survive"]),
            (
                "net.ipv6.conf.all.forwarding",
                ["!ForwardingDisabled", "Survives"],
            ),
        ] {
            let faults =
                json!({"faults": [Fault::new(FaultReason::ForwardingDisabled, [sysctl.to_owned()])]});
            let mut snapshot = reporting(&[merged(state("n2", &[]), faults)]);
            snapshot.add(&slice("n2"));
            assert_has(plain(&explain(&snapshot, "web")), &expected);
        }
    }

    #[test]
    fn reports_the_faults_of_the_owner_only() {
        let faults = json!({"faults": [Fault::new(FaultReason::KernelAnswers, ["kube-ipvs0".to_owned()])]});
        for (node, expected) in [("n1", &["KernelAnswers"][..]), ("n2", &[])] {
            let snapshot = reporting(&[merged(state(node, &[]), faults.clone())]);
            assert_eq!(reasons(&explain(&snapshot, "web").findings), expected);
        }
    }

    #[test]
    fn says_why_a_service_does_not_work() {
        assert_eq!(explain(&healthy(), "web").findings, []);
        for (change, reason) in [
            (json!({"spec": {"type": "NodePort"}}), "NotLoadBalancer"),
            (
                json!({"spec": {"loadBalancerClass": "example.com/lb"}}),
                "OtherClass",
            ),
            (json!({"spec": {"loadBalancerIP": VIP}}), "AddressInUse"),
        ] {
            let explanation = explain(&with(&[merged(service("db", None), change)]), "db");
            assert_eq!(reasons(&explanation.findings), [reason, "NoEndpoints"]);
        }
    }

    #[test]
    fn describes_each_step_of_the_datapath() {
        for (status, reason, text) in [
            ("True", "Direct", "nodes, which reply directly"),
            (
                "True",
                "Masqueraded",
                "which masquerade and reply directly. Datapath Masqueraded: as reported",
            ),
            (
                "False",
                "NodeRoute",
                "on any node. Datapath NodeRoute: as reported",
            ),
            (
                "Unknown",
                "ReportTruncated",
                "Unknown. Datapath ReportTruncated: as reported",
            ),
        ] {
            let status = json!({"status": {"conditions": [condition(datapath::CONDITION, status, reason)]}});
            let snapshot = with(&[merged(service("web", Some(VIP)), status)]);
            let path = explain(&snapshot, "web").services.remove(0).path;
            assert!(path.ends_with(text), "{path}");
        }
    }

    #[test]
    fn shows_no_path_and_no_candidate_once_ferrolb_is_removed() {
        let explanation = explain(&stopped(&[]), "web");
        assert_eq!(reasons(&explanation.findings), ["NotInstalled"]);
        assert!(explanation.services[0].path.starts_with("None"));
        assert!(
            explanation.addresses[0]
                .nodes
                .iter()
                .all(|it| it.role.as_str() == "SpeakerDown")
        );
    }

    #[test]
    fn says_whether_a_service_survives_the_loss_of_a_node() {
        let only_n1 = json!({"nodeSelectors": [{"matchLabels": {"name": "n1"}}]});
        let drained = |name| annotated(node(name), "ferrolb.io/drain", "");
        let pod = |change| {
            merged(
                slice("n2"),
                json!({"endpoints": [merged(json!({"addresses": ["10.0.0.1"]}), change)]}),
            )
        };
        let terminating = pod(json!({"nodeName": "n2", "conditions": {"ready": false, "terminating": true}}));
        let (one_pod, one_node) = ("All its ready pods are on n1", "Only n1 can announce");
        for (snapshot, survives, text) in [
            (healthy(), false, one_pod),
            (with(&[slice("n1")]), false, one_pod),
            (with(&[terminating]), false, one_pod),
            (
                unreachable("n2", &[slice("n2")]),
                false,
                "on n1 until n2 recovers",
            ),
            (with(&[slice("n2")]), true, "until it is NotReady"),
            (with(&[slice("n2")]), true, "withdrawEndpoints"),
            (with(&[pod(json!({}))]), true, "Survives"),
            (with(&[slice("n2"), local_claim()]), true, "Survives"),
            (
                with(&[slice("n2"), drained("n2"), drained("n3")]),
                true,
                "Survives",
            ),
            (
                with(&[slice("n2"), pool(json!({"layer2": [only_n1]}))]),
                false,
                one_node,
            ),
            (routed(&[slice("n2")]), true, "Survives"),
            (
                routed(&[slice("n2"), advertisement(only_n1.clone())]),
                false,
                one_node,
            ),
        ] {
            let explanation = explain(&snapshot, "web");
            assert_has(plain(&explanation), &[text]);
            assert_eq!(
                json!(explanation)["services"][0]["nodeLoss"]["survives"],
                survives,
                "{text}"
            );
        }
        assert_has(plain(&explain(&stopped(&[]), "web")), &["!Node loss"]);
    }

    #[test]
    fn marks_an_unreachable_node() {
        let explanation = explain(&unreachable("n3", &[]), "web");
        assert_eq!(explanation.addresses[0].nodes[2].role.as_str(), "NodeUnreachable");
        assert_eq!(explanation.findings, []);
        let explanation = explain(&unreachable("n1", &[]), "web");
        assert_eq!(
            reasons(&explanation.findings),
            ["NodeUnreachable", "EndpointsUnreachable"]
        );
        assert!(plain(&explanation).contains("n1 (unreachable)"));
    }

    #[test]
    fn shows_a_granted_external_ip_as_the_request() {
        let web = merged(service("web", Some(VIP)), json!({"spec": {"externalIPs": [VIP]}}));
        assert_eq!(
            explain(&with(&[web]), "web").services[0].request,
            "The external IP 192.0.2.200"
        );
    }

    #[test]
    fn reports_an_external_ip_to_both_services() {
        let external = json!({"spec": {"externalIPs": [VIP]}});
        let snapshot = with(&[merged(service("gateway", Some("192.0.2.201")), external)]);
        for target in ["gateway", "web", VIP] {
            let findings = explain(&snapshot, target).findings;
            assert!(
                reasons(&findings).contains(&"ExternalIPInUse"),
                "{target}: {findings:?}"
            );
        }
    }

    #[test]
    fn says_when_and_why_a_service_was_renumbered() {
        assert!(!plain(&explain(&healthy(), "web")).contains("Renumbered"));
        let conditions = [
            condition(ADDRESS_ASSIGNED, "True", "Assigned"),
            condition(SERVICE_RENUMBERED, "True", "AddressNotInPool"),
        ];
        let web = merged(
            service("web", Some(VIP)),
            json!({"status": {"conditions": conditions}}),
        );
        let explanation = explain(&with(&[web]), "web");
        let line = "Renumbered: 2026-01-01T00:00:00Z AddressNotInPool. as reported";
        assert!(
            plain(&explanation).contains(line) && explanation.findings.is_empty(),
            "{explanation:?}"
        );
    }

    #[test]
    fn shortens_many_ports_only_in_text() {
        let ports: Vec<_> = (1..=500).map(|number| json!({"port": 2 * number})).collect();
        let web = merged(service("web", Some(VIP)), json!({"spec": {"ports": ports}}));
        let explanation = explain(&with(&[web]), "web");
        assert!(plain(&explanation).contains("20/TCP to 20 and 490 more\n"));
        assert_eq!(explanation.services[0].ports.len(), 500);
    }

    #[test]
    fn says_that_a_misspelled_request_is_ignored() {
        let typo = json!({"metadata": {"annotations": {"ferrolb.io/load-balancer-ip": "192.0.2.205"}}});
        let explanation = explain(&with(&[merged(service("web", Some(VIP)), typo)]), "web");
        assert_eq!(reasons(&explanation.findings), ["UnknownAnnotation"]);
    }

    #[test]
    fn explains_a_control_plane_address_without_the_chart() {
        let mut snapshot = only_control_plane();
        snapshot.control_plane.pods.pop();
        let of = |text| Explanation::of_control_plane(&snapshot, &Target::parse(text, "default").unwrap());
        let explanation = of(API_VIP).unwrap();
        assert_eq!(reasons(&explanation.findings), ["ControlPlanePodMissing"]);
        assert!(plain(&explanation).contains("192.0.2.10          n1\n"));
        assert!(of(VIP).is_none() && of("web").is_none());
    }

    #[test]
    fn says_that_a_service_has_the_control_plane_address() {
        let mut snapshot = with_control_plane();
        snapshot.add(&service("db", Some(API_VIP)));
        assert!(reasons(&explain(&snapshot, "db").findings).contains(&"ControlPlaneAddressInUse"));
        let web = explain(&snapshot, "web");
        assert!(web.findings.is_empty() && json!(web).get("controlPlane").is_none());
    }

    #[test]
    fn explains_addresses_with_and_without_a_claim() {
        assert_eq!(explain(&healthy(), VIP).services[0].endpoint_nodes, ["n1"]);
        let pool_of = |address| explain(&healthy(), address).addresses.remove(0).pool;
        assert_eq!(pool_of("192.0.2.201").as_deref(), Some("home"));
        assert_eq!(pool_of("192.0.2.1"), None);
    }

    #[test]
    fn says_why_each_node_advertises_an_address_or_not() {
        let roles = |snapshot: &Snapshot| -> Vec<String> {
            let nodes = explain(snapshot, "web").addresses.remove(0).nodes;
            nodes
                .into_iter()
                .map(|node| node.role.as_str().to_owned())
                .collect()
        };
        let drained = annotated(node("n2"), "ferrolb.io/drain", "");
        let selectors = json!([{"matchLabels": {"name": "n1"}}, {"matchLabels": {"name": "n2"}}]);
        let selective = advertisement(json!({"nodeSelectors": selectors, "aggregationLength": 24}));
        assert_eq!(
            roles(&routed(&[drained, selective])),
            ["Advertiser", "NodeDrained", "NodeNotSelected"]
        );

        let mut snapshot = routed(&[]);
        local(&mut snapshot);
        set_sessions(&mut snapshot, [json!({}), json!({}), failed("WrongLocalASN")]);
        assert_eq!(
            roles(&snapshot),
            ["Advertiser", "NoLocalEndpoint", "NoBGPSession"]
        );
        let text = plain(&explain(&snapshot, "web"));
        for part in [
            "(WrongLocalASN): On n3: as reported\n  Fix: as advised",
            "kube-proxy on the node that the router chooses forwards",
            "Advertised by n1 (BGPAdvertisement all). It uses only BGP",
            "router     n3     Idle",
        ] {
            assert!(text.contains(part), "no {part:?} in:\n{text}");
        }
    }

    #[test]
    fn shows_both_the_owner_and_the_advertising_nodes() {
        let snapshot = routed(&[
            routed_pool(json!({"layer2": [{"name": "default"}]})),
            routed_claim(json!({"owner": {"node": "n1", "interfaces": ["eth0"]}})),
        ]);
        let explanation = explain(&snapshot, "web");
        assert_eq!(explanation.findings, []);
        assert_eq!(
            explanation.addresses[0].nodes[0].detail,
            "Answers ARP and NDP. Advertises the address by BGP"
        );
        assert!(!json!(explain(&healthy(), "web")).to_string().contains("bgp"));
    }
}
