//! Combines the outcome of connections with the cluster's objects into a likely cause.
//!
//! `doctor --connect` has tried each port of each VIP from this machine. The evidence is what else worked, the
//! problems that the cluster reports, and the *address check*, in which other speakers test a VIP through its owner
//! with ARP or NDP and then TCP.
//!
//! For example, port 443 of a VIP times out while port 80 connects. ARP and routing must then work, so unless the
//! cluster reports a problem such as a missing endpoint, the likely cause is a firewall.

use std::net::IpAddr;

use ferrolb_core::address_check::diagnosis::PortFault;
use ferrolb_core::net::subnet;
use ferrolb_crds::address_claim::ClaimOwner;
use ferrolb_crds::convert::node::own_addresses;
use ferrolb_crds::datapath;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Service;

use super::dial::Outcome;
use super::{Connection, TIMEOUT, udp};
use crate::finding::{Finding, Reason, Severity};
use crate::output::{list, short_list};
use crate::placement::Placement;
use crate::problems;
use crate::routing::Routing;
use crate::snapshot::Snapshot;
use crate::snapshot::checks::CheckState;
use crate::snapshot::service::{is_steered, ports, protocol, target_port};

const MAX_PORTS: usize = 5;
const ALLOW: &str = "Allow the port. A node's firewall must allow it as forwarded traffic (the forward chain, or ufw route allow).";
const LISTEN: &str =
    "Correct targetPort, and make the application listen on all addresses instead of localhost.";
const BYPASS: &str = "This machine is on the nodes' LAN, so replies bypass the router. The likely cause is that its stateful firewall sees half of the connection, and drops it as invalid.";
const AVOID_BYPASS: &str = "Enable the datapath, which replies through the router if the BGPPeers have one address per IP family. Or exempt the pool from the router's state tracking, move the nodes to a VLAN of their own, or use a layer 2 pool.";

/// The failed connections to one address of one Service, with the same outcome.
struct Failure<'a> {
    snapshot: &'a Snapshot,
    routing: &'a Routing<'a>,
    placement: &'a Placement<'a>,
    /// The result of the speakers' address check for this address.
    check: CheckState<'a>,
    /// Every port that was tried, of all Services.
    all: &'a [Connection],
    /// The first of the failed connections, which stands for all of them.
    first: &'a Connection,
    service: &'a Service,
    ports: Vec<u16>,
}

/// A likely cause and its fix.
type Cause = (String, String);

/// One finding for each group of ports that fail in the same way on the same address.
pub(super) fn findings(snapshot: &Snapshot, all: &[Connection]) -> Vec<Finding> {
    let mut failed: Vec<_> = all.iter().filter(|tried| tried.result.is_failure()).collect();
    let group = |tried: &Connection| {
        (
            tried.service.clone(),
            tried.address,
            tried.is_udp,
            tried.result,
            tried.is_partial(),
        )
    };
    failed.sort_by_key(|tried| group(tried));
    let routing = Routing::of(snapshot);
    let placement = Placement::of(snapshot);
    let failures = failed
        .chunk_by(|one, next| group(one) == group(next))
        .filter_map(|same| {
            let first = *same.first()?;
            Some(Failure {
                snapshot,
                routing: &routing,
                placement: &placement,
                check: snapshot.check_state(first.address),
                all,
                first,
                service: snapshot.services.get(&first.service)?,
                ports: same.iter().map(|tried| tried.port).collect(),
            })
        });
    failures
        .map(|failure| failure.finding())
        .chain(warn_if_on_node(snapshot, all))
        .collect()
}

/// Warns if this machine is a node, because kube-proxy translates a node's own connections before they reach the
/// LAN.
fn warn_if_on_node(snapshot: &Snapshot, all: &[Connection]) -> Option<Finding> {
    let (name, _) = snapshot.nodes.iter().find(|(_, node)| {
        let own = own_addresses(node);
        all.iter()
            .filter_map(|tried| tried.source)
            .any(|source| own.contains(&source))
    })?;
    let message = format!(
        "This machine is the node {name}, so its connections test neither ARP nor the path from the LAN."
    );
    Some(
        Finding::new(Reason::CheckSkipped, "Connections", message)
            .with_fix("Run this on another host of the LAN."),
    )
}

impl Failure<'_> {
    fn finding(&self) -> Finding {
        let service = &self.first.service;
        let address = self.first.address;
        let result = &self.first.result;
        let (reason, mut outcome) = match result {
            Outcome::NoRoute => (Reason::NoRoute, "found no route".to_owned()),
            Outcome::HostUnreachable => (Reason::HostUnreachable, "found the host unreachable".to_owned()),
            Outcome::Timeout => (
                Reason::ConnectionTimeout,
                format!("got no answer within {TIMEOUT:?}"),
            ),
            Outcome::Stalled => (
                Reason::ConnectionTimeout,
                "stalled after the handshake".to_owned(),
            ),
            Outcome::Refused => (Reason::PortRefused, "was refused".to_owned()),
            Outcome::LocalError | Outcome::Connected | Outcome::NotRefused => (
                Reason::ConnectionFailed,
                format!("failed: {}", list(&self.first.error)),
            ),
        };
        if self.first.is_partial() {
            let Connection {
                attempts, successes, ..
            } = self.first;
            outcome += &format!(" in {} of {attempts} attempts", attempts - successes);
        }
        let port = if self.first.is_udp { "UDP port" } else { "port" };
        let (cause, fix) = self.cause();
        let message = format!(
            "Connecting to {address} {port} {} {outcome}. {cause}",
            short_list(&self.ports, MAX_PORTS)
        );
        // A missing route is only a warning if the Service works otherwise, as on a machine without IPv6.
        let has_other_way = *result == Outcome::NoRoute
            && self
                .all
                .iter()
                .any(|other| other.service == *service && !other.result.is_failure());
        let finding = Finding::new(reason, format!("Service {service}"), message);
        if self.seems_unused() {
            return finding.into_info().with_fix(PortFault::Unused.fix());
        }
        finding.error_if(!has_other_way).with_fix(fix)
    }

    /// Whether these TCP ports refuse beside one that connects, and the address check has not seen them work.
    fn seems_unused(&self) -> bool {
        let first = self.first;
        if first.result != Outcome::Refused || first.is_udp || first.is_partial() {
            return false;
        }
        let has_working_port = self.all.iter().any(|other| {
            other.service == first.service
                && other.address == first.address
                && !other.is_udp
                && other.result == Outcome::Connected
        });
        if !has_working_port {
            return false;
        }
        let judged = self.snapshot.failed_ports(first.address);
        let is_unchecked = match self.check {
            CheckState::NotChecked(_) => true,
            CheckState::Resolves(gap) => gap.skips_syns(),
            _ => false,
        };
        self.ports
            .iter()
            .all(|port| match judged.iter().find(|judged| judged.port == *port) {
                Some(judged) => matches!(judged.fault, PortFault::Unused | PortFault::PossiblyUnused),
                None => is_unchecked,
            })
    }

    /// The first explanation that fits: this machine, a problem that the cluster reports, or the pattern of
    /// failures.
    fn cause(&self) -> Cause {
        let address = self.first.address;
        let outcome = self.first.result;
        // `source` is this machine's address. Without one, the failure is on this machine.
        let source = match (self.first.source, outcome) {
            (None, Outcome::NoRoute) => {
                return cause(
                    "This machine is on no network that leads there.",
                    &format!("Connect it to the nodes' LAN, or add a route to {address}."),
                );
            }
            (None, _) | (_, Outcome::LocalError) => {
                return cause(
                    "The likely cause is a firewall or VPN client on this machine, or a firewall that rejects it.",
                    "Allow the connection, or try from another host.",
                );
            }
            (Some(source), _) => source,
        };
        if let Some(cluster_problem) = self.cluster_problem(source) {
            let fix = cluster_problem
                .fix
                .unwrap_or_else(|| format!("See: kubectl ferrolb explain {}", self.first.service));
            return (
                format!(
                    "The likely cause is {}: {}",
                    cluster_problem.reason, cluster_problem.message
                ),
                fix,
            );
        }
        if outcome == Outcome::Refused {
            return self.refused();
        }
        if self.first.is_partial() {
            return cause(
                "The other attempts succeeded. The likely cause is a pod that does not answer or cannot be reached, or a rate limit.",
                &format!(
                    "Check the pods and the pod network of their nodes: kubectl ferrolb explain {}",
                    self.first.service
                ),
            );
        }
        if self.first.is_udp && self.ports == [udp::DNS] && self.address_answers() {
            return cause(
                "Another port of the address answers. The likely cause is a DNS server that ignores this client, or a firewall that drops UDP.",
                "Let the server answer other networks than its own, as with Pi-hole's listening mode ALL, and allow UDP port 53.",
            );
        }
        let is_on_owners_subnet = self.snapshot.subnet(address).is_some();
        if self.snapshot.is_advertised(address) && !is_on_owners_subnet {
            return self.on_bgp(source);
        }
        let Some(owner) = self.snapshot.owner_details(address) else {
            return cause(
                "No node announces the address.",
                &format!("See: kubectl ferrolb explain {address}"),
            );
        };
        self.on_layer2(owner, source)
    }

    /// The cause for a layer 2 address whose port never answers, although the cluster reports no problem.
    fn on_layer2(&self, owner: &ClaimOwner, source: IpAddr) -> Cause {
        let address = self.first.address;
        let outcome = self.first.result;
        if self.address_answers() {
            return self.blame_firewall(
                owner,
                "Another port of the address answers, so ARP and routing work.",
            );
        }
        // After a timeout, the Service's node ports were tried too. `working_node` is a node where one connected.
        if let Some(node) = &self.first.working_node
            && let Some(cause) = self.by_node_port(owner, node, source)
        {
            return cause;
        }
        if let Some(lan) = self.remote_lan(source)
            && !self.has_answer(|other| lan.contains(&other))
        {
            return cause(
                &format!(
                    "This machine connects from {source}, outside {lan}, and no tried address there answers. The likely cause is a router's firewall, the nodes' forward firewall, or a VPN that takes or lacks the route."
                ),
                &format!(
                    "Allow and route traffic from {source} to {lan}, or try from a host in that subnet."
                ),
            );
        }
        // "Host unreachable" usually means that ARP or NDP failed. If other nodes can resolve the address, the
        // owner does reply, so the fault is closer to this machine.
        match outcome {
            Outcome::HostUnreachable if self.check.resolves() => cause(
                &format!(
                    "{} announces it on {}, and the address check has found no fault in ARP or NDP. The likely cause is a filter between this machine and the nodes, or a firewall that rejects the connection.",
                    owner.node,
                    list(&owner.interfaces)
                ),
                "Check this machine's VLAN, Wi-Fi client isolation, and the firewalls of the router and the node. On macOS, allow your terminal under Privacy & Security, Local Network.",
            ),
            Outcome::HostUnreachable => unresolved(owner),
            // Only Linux reports a failed ARP request within the time limit.
            _ if cfg!(target_os = "linux") => self.blame_firewall(owner, "ARP did not fail."),
            _ => {
                let (cause, fix) =
                    self.blame_firewall(owner, "This system does not report whether ARP failed.");
                (
                    cause,
                    format!(
                        "If `arp -a` lacks {address}, check the switch, the hypervisor and Wi-Fi isolation. {fix}"
                    ),
                )
            }
        }
    }

    /// Runs the checks of the cluster's objects that could explain this outcome, and returns the first finding.
    fn cluster_problem(&self, source: IpAddr) -> Option<Finding> {
        let snapshot = self.snapshot;
        let key = &self.first.service;
        let address = self.first.address;
        let claim = snapshot.claims.get(&address)?;
        let owner = snapshot.owner(address);
        let mut found = Vec::from_iter(problems::of_missing_installation(snapshot));
        found.extend(problems::of_claim(snapshot, address, claim));
        found.extend(self.failed_check());
        found.extend(problems::bgp::of_route(snapshot, self.routing, address));
        found.extend(owner.and_then(|node| problems::nodes::unreachable(snapshot, node)));
        if !self.address_answers() {
            // The address may be outside the subnets of its owner's interface.
            found.extend(problems::of_subnet(snapshot, address, claim));
        }
        let outcome = self.first.result;
        if outcome == Outcome::Timeout {
            // The Service's `loadBalancerSourceRanges` may exclude this machine.
            found.extend(problems::filters::of_client(key, self.service, source));
        }
        // The problems between the address and the pods, such as missing endpoints.
        let traffic = problems::of_traffic(snapshot, key, self.service, &[address], Severity::Error);
        found.extend(
            traffic
                .into_iter()
                .filter(|finding| match Reason::from_code(&finding.reason) {
                    // The source ranges exclude hosts of the LAN. Only this machine matters here, and `of_client`
                    // has checked it.
                    Some(Reason::SourceNotAdmitted) => false,
                    // "Host unreachable" usually means that ARP failed, which a problem with the pods cannot explain.
                    // The exception is an unreachable pod node, for which the owner itself sends that ICMP error.
                    Some(Reason::EndpointsUnreachable) => true,
                    _ => outcome != Outcome::HostUnreachable,
                }),
        );
        // If the owner's node port or another port works, so does its return path.
        let replies_arrive = self.address_answers() || self.first.working_node.as_deref() == owner;
        // With the datapath, each pod's node replies, and only some of those nodes may lack a return path.
        let may_lose_some = self.first.is_partial() && is_steered(self.service);
        let may_lose_replies = !replies_arrive || may_lose_some;
        if outcome == Outcome::Timeout && self.remote_lan(source).is_some() && may_lose_replies {
            found.extend(problems::networks::of_return_path(
                snapshot,
                self.placement,
                address,
            ));
        }
        found.into_iter().next()
    }

    /// The failure that the address check has found through the owner, if it can explain this outcome.
    fn failed_check(&self) -> Option<Finding> {
        let snapshot = self.snapshot;
        let address = self.first.address;
        let is_refused = self.first.result == Outcome::Refused;
        for judged in snapshot.failed_ports(address) {
            let explains_outcome = match judged.fault {
                PortFault::Unused | PortFault::PodAvoided => false,
                PortFault::TimedOut => self.first.result == Outcome::Timeout,
                _ => is_refused,
            };
            if explains_outcome && !self.first.is_udp && self.ports.contains(&judged.port) {
                return Some(problems::checks::of_port(address, &judged));
            }
        }
        let (node, check) = snapshot.failed_checks(address).find(|(node, check)| {
            let has_port =
                !self.first.is_udp && self.ports.iter().any(|port| check.port == Some(i32::from(*port)));
            // A refusal is explained only by a check that failed at the same port.
            snapshot.owner(address) == Some(node) && (has_port || !is_refused)
        })?;
        problems::checks::of_failure(snapshot, address, node, check)
    }

    /// The address's subnet, if a router lies between it and this machine.
    fn remote_lan(&self, source: IpAddr) -> Option<IpNet> {
        let address = self.first.address;
        subnet::parse(self.snapshot.subnet(address)?, address).filter(|lan| !lan.contains(&source))
    }

    /// Whether the address check covers these ports, and has found no fault.
    fn passes_check(&self) -> bool {
        self.check == CheckState::Passes && !self.first.is_udp
    }

    /// The cause of a timeout, given that the node port of the node `working` connects.
    fn by_node_port(&self, owner: &ClaimOwner, working: &str, source: IpAddr) -> Option<Cause> {
        let address = self.first.address;
        let node = &owner.node;
        if working != node {
            let (cause, fix) = self.blame_firewall(
                owner,
                &format!("The node port works on {working}, but not on {node}."),
            );
            return Some((
                cause,
                format!("{fix} Or run: kubectl ferrolb move {address} {working}"),
            ));
        }
        if !self.check.resolves() {
            return None;
        }
        // The owner works at its own address, and other nodes resolve the VIP. That leaves the ARP or NDP entry
        // on the last hop before the owner.
        let host = self.remote_lan(source).map_or("this machine", |_| "the router");
        let cause = format!(
            "The node port works on {node}, and the address check has found no fault in ARP or NDP. The likely cause is a static ARP or NDP entry on {host}, or a firewall rule for this address."
        );
        let fix = format!(
            "Delete the entry for {address} on {host}, which must resolve it to {}.{}",
            list(&owner.mac_address),
            self.datapath_hint()
        );
        Some((cause, fix))
    }

    /// Whether any attempt, at any port of the failed address, connected or was refused.
    fn address_answers(&self) -> bool {
        self.has_answer(|other| other == self.first.address)
    }

    /// Whether a packet came back from one of these addresses.
    fn has_answer(&self, is_among: impl Fn(IpAddr) -> bool) -> bool {
        let mut answered = self
            .all
            .iter()
            .filter(|tried| tried.result == Outcome::Refused || tried.successes > 0);
        answered.any(|tried| is_among(tried.address))
    }

    fn refused(&self) -> Cause {
        let name = if self.first.is_udp { "UDP" } else { "TCP" };
        let ports = ports(self.service).iter().filter(|port| protocol(port) == name);
        let refused =
            ports.filter(|declared| self.ports.iter().any(|port| i32::from(*port) == declared.port));
        let targets = short_list(&Vec::from_iter(refused.map(target_port)), MAX_PORTS);
        if self.first.is_udp || self.first.is_partial() {
            return cause(
                &format!("The likely cause is that a pod does not listen on {name} targetPort {targets}."),
                LISTEN,
            );
        }
        if self.snapshot.check_state(self.first.address).has_open_ports() {
            return cause(
                "The address check has found no closed port and no other host with the address. The likely cause is a firewall that rejects this machine.",
                &format!(
                    "{ALLOW} If the Service or its pods changed in the last minute, check targetPort {targets}."
                ),
            );
        }
        cause(
            &format!(
                "A host answered. The likely cause is that the pods do not listen on port {targets}, that a firewall rejects the connection, or that another host uses the address."
            ),
            LISTEN,
        )
    }

    /// The cause for a BGP address, which clients reach through a router.
    fn on_bgp(&self, source: IpAddr) -> Cause {
        let snapshot = self.snapshot;
        let address = self.first.address;
        let outcome = self.first.result;
        let mut lans = snapshot.nodes.keys().flat_map(|node| snapshot.lans(node));
        let is_on_lan = lans.any(|lan| lan.contains(&source));
        let route = format!(
            "Check that the router has a route to {address}, and that this machine's traffic passes it. Its filter must include the pool: kubectl ferrolb router frr, or bird."
        );
        match outcome {
            Outcome::Stalled if is_on_lan => cause(BYPASS, AVOID_BYPASS),
            _ if self.address_answers() => cause(
                "Another port of the address answers, so routing works. The likely cause is a firewall on the router or the nodes.",
                ALLOW,
            ),
            _ if is_on_lan && !is_steered(self.service) => cause(
                &format!("{BYPASS} Or the router rejects the route."),
                &format!("{route} If so: {AVOID_BYPASS}"),
            ),
            _ => cause(
                "BGP advertises the address. The likely cause is a router that rejects the route, or its firewall.",
                &route,
            ),
        }
    }

    /// Blames a firewall. `evidence` is the opening sentence, which rules out other causes.
    fn blame_firewall(&self, owner: &ClaimOwner, evidence: &str) -> Cause {
        let node = &owner.node;
        let proxy = self.snapshot.service_proxy();
        if self.passes_check() {
            let cause = format!(
                "{evidence} The address check has found no fault in {proxy} or the pods. The likely cause is a firewall on {node} that forwards only the cluster's traffic, or one on the way."
            );
            return (cause, ALLOW.to_owned());
        }
        let fix = if is_steered(self.service) {
            format!("{ALLOW}{}", self.datapath_hint())
        } else {
            format!("{ALLOW} Check {proxy} and the pod network on {node}.")
        };
        let cause = format!(
            "{evidence} The likely cause is a firewall on the way to {node} or on it, or a pod that {node} cannot reach."
        );
        (cause, fix)
    }

    /// A sentence to append to a fix. Empty without the datapath.
    fn datapath_hint(&self) -> String {
        let key = &self.first.service;
        if is_steered(self.service) {
            format!(
                " To rule out the datapath: kubectl -n {} annotate service {} {}=kube-proxy",
                key.namespace(),
                key.name(),
                datapath::ANNOTATION
            )
        } else {
            String::new()
        }
    }
}

/// The cause if the address seems to get no ARP or NDP reply, although it has an owner.
fn unresolved(owner: &ClaimOwner) -> Cause {
    let node = &owner.node;
    let interfaces = list(&owner.interfaces);
    let start = format!(
        "{node} announces it on {interfaces}, but no ARP or NDP reply arrives, or a firewall rejects the connection."
    );
    let fix = if owner.interfaces.iter().any(|name| name.starts_with("wl")) {
        format!(
            "Wi-Fi adapters can filter those requests. Use a cable, or run on {node}: ip link set {interfaces} promisc on"
        )
    } else if cfg!(target_os = "macos") {
        "Allow your terminal under Privacy & Security, Local Network. Then check the VLAN, the hypervisor's IP filter and Wi-Fi client isolation.".to_owned()
    } else {
        format!(
            "Check that {interfaces} is on this VLAN, and look for a hypervisor's IP filter, ARP inspection, Wi-Fi client isolation or a firewall on {node}."
        )
    };
    (start, fix)
}

fn cause(cause: &str, fix: &str) -> Cause {
    (cause.to_owned(), fix.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::connection;
    use super::Outcome::{Connected, HostUnreachable, LocalError, NoRoute, Refused, Stalled, Timeout};
    use super::*;
    use crate::finding::reasons;
    use crate::snapshot::fixture::bgp::{ROUTED_VIP, failed, routed, set_sessions};
    use crate::snapshot::fixture::{
        assert_has, checked, claim, conditioned, healthy, merged, node_at, service, stopped, unreachable,
        web, with,
    };

    const LAN: &str = "192.0.2.100";
    const REMOTE: &str = "198.51.100.100";

    /// Connections to the ports 80 and up of `default/web`.
    fn connections(source: &str, outcomes: &[Outcome]) -> Vec<Connection> {
        outcomes
            .iter()
            .zip(80..)
            .map(|(outcome, port)| connection(source, port, &[*outcome]))
            .collect()
    }

    fn check(snapshot: &Snapshot, source: &str, outcomes: &[Outcome], expected: &str) {
        let found = findings(snapshot, &connections(source, outcomes));
        let text = format!("{found:?}");
        assert!(
            found.len() == 1 && text.contains(expected),
            "no {expected:?} in {text}"
        );
    }

    #[test]
    fn infers_the_cause_from_how_far_connections_got() {
        assert_eq!(findings(&healthy(), &connections(LAN, &[Connected])), []);
        for (source, outcomes, expected) in [
            ("", &[NoRoute][..], "add a route"),
            (LAN, &[LocalError], "on this machine"),
            (
                LAN,
                &[HostUnreachable; 2],
                "port 80, 81 found the host unreachable. n1 announces it on eth0",
            ),
            (LAN, &[Timeout], "firewall on the way to n1"),
            (LAN, &[HostUnreachable, Connected], "Another port"),
            (LAN, &[Refused], "do not listen on port 8080"),
            (REMOTE, &[Timeout], "outside 192.0.2.0/24"),
            (REMOTE, &[Timeout, Connected], "Another port"),
        ] {
            check(&healthy(), source, outcomes, expected);
        }
    }

    #[test]
    fn prefers_a_cause_that_the_cluster_reports() {
        let ranges = json!({"spec": {"loadBalancerSourceRanges": ["192.0.2.0/28"]}});
        let restricted = with(&[web(ranges)]);
        let wireless = with(&[merged(
            claim(),
            json!({"status": {"owner": {"interfaces": ["wlan0"]}}}),
        )]);
        let mut idle = healthy();
        idle.slices = Some([].into());
        check(
            &restricted,
            LAN,
            &[Timeout],
            "does not admit this machine's address, 192.0.2.100",
        );
        check(&restricted, "192.0.2.5", &[Timeout], "firewall on the way");
        check(&idle, LAN, &[Refused], "NoEndpoints");
        check(&idle, LAN, &[HostUnreachable], "no ARP or NDP reply");
        check(&wireless, LAN, &[HostUnreachable], "promisc");
        check(&stopped(&[]), LAN, &[HostUnreachable], "kubectl ferrolb setup");
        check(&unreachable("n1", &[]), LAN, &[Timeout], "NodeUnreachable");
    }

    #[test]
    fn rules_out_what_the_address_check_has_cleared() {
        for (source, outcome, working, parts) in [
            (
                REMOTE,
                Timeout,
                Some("n2"),
                ["firewall on n1 that forwards only", "!static"],
            ),
            (
                REMOTE,
                Timeout,
                Some("n1"),
                ["static ARP or NDP entry on the router", "!forwards only"],
            ),
            (REMOTE, Timeout, None, ["outside 192.0.2.0/24", "!kube-proxy"]),
            (
                LAN,
                Timeout,
                None,
                ["firewall on n1 that forwards only", "!cannot reach"],
            ),
            (
                LAN,
                HostUnreachable,
                None,
                ["between this machine and the nodes", "!hypervisor"],
            ),
            (LAN, Refused, None, ["rejects this machine", "!do not listen"]),
        ] {
            let mut tried = connection(source, 80, &[outcome]);
            tried.working_node = working.map(str::to_owned);
            assert_has(format!("{:?}", findings(&checked(&[]), &[tried])), &parts);
        }
        let verdict = |node, reason| checked(&[(node, reason, Some(80))]);
        check(
            &verdict("n1", "CheckInconclusive"),
            LAN,
            &[Timeout],
            "cannot reach",
        );
        check(
            &verdict("n1", "NotForwarded"),
            LAN,
            &[Timeout],
            "cause is NotForwarded",
        );
        check(&verdict("n2", "NotForwarded"), LAN, &[Timeout], "forwards only");
        check(
            &verdict("n1", "PortClosed"),
            LAN,
            &[Refused],
            "cause is PortClosed",
        );
        check(
            &verdict("n1", "PortClosed"),
            LAN,
            &[Connected, Refused],
            "A host answered",
        );
    }

    #[test]
    fn reports_partial_failures_and_udp_ports() {
        let text = |tried: &[Connection]| format!("{:?}", findings(&checked(&[]), tried));
        let partial = connection(LAN, 80, &[Connected, Timeout, Connected]);
        assert_has(text(&[partial]), &["in 1 of 3 attempts", "!firewall"]);
        let udp = |port, outcome| Connection {
            is_udp: true,
            ..connection(LAN, port, &[outcome])
        };
        assert_eq!(text(&[udp(514, Outcome::NotRefused)]), "[]");
        assert_has(
            text(&[udp(514, Outcome::NotRefused), udp(53, Timeout)]),
            &["UDP port 53", "!Another port"],
        );
        assert_has(
            text(&[connection(LAN, 53, &[Connected]), udp(53, Timeout)]),
            &["ignores this client"],
        );
    }

    #[test]
    fn warns_that_success_on_a_node_proves_little() {
        let found = findings(&with(&[node_at("n2", LAN)]), &connections(LAN, &[Connected]));
        assert_eq!(reasons(&found), ["CheckSkipped"]);
    }

    #[test]
    fn a_missing_route_to_one_of_two_addresses_is_only_a_warning() {
        let mut both = connections(LAN, &[NoRoute, Connected]);
        (both[0].address, both[0].source) = ("2001:db8::200".parse().unwrap(), None);
        assert_eq!(findings(&healthy(), &both)[0].severity, Severity::Warning);
        assert_eq!(findings(&healthy(), &both[..1])[0].severity, Severity::Error);
    }

    #[test]
    fn looks_at_the_router_for_an_advertised_address() {
        let text = |snapshot: &Snapshot, source, outcome| {
            let mut tried = connections(source, &[outcome]);
            tried[0].address = ROUTED_VIP.parse().unwrap();
            format!("{:?}", findings(snapshot, &tried))
        };
        let mut snapshot = routed(&[]);
        let remote = text(&snapshot, REMOTE, Timeout);
        assert_has(&remote, &["rejects the route", "!bypass"]);
        assert!(text(&snapshot, LAN, Timeout).contains("replies bypass the router"));
        let stalled = [
            "stalled after the handshake",
            "drops it as invalid",
            "Enable the datapath",
            "!rejects the route",
        ];
        assert_has(text(&snapshot, LAN, Stalled), &stalled);
        assert_has(text(&snapshot, REMOTE, Stalled), &["its firewall", "!bypass"]);
        let steered = conditioned(
            service("web", Some(ROUTED_VIP)),
            datapath::CONDITION,
            "True",
            "Direct",
        );
        assert_has(
            text(&routed(&[steered]), LAN, Timeout),
            &["rejects the route", "!bypass"],
        );
        assert!(text(&snapshot, LAN, Refused).contains("do not listen on port 8080"));
        set_sessions(&mut snapshot, ["Unreachable"; 3].map(failed));
        assert!(text(&snapshot, LAN, Timeout).contains("NoBGPSession"));
    }

    #[test]
    fn a_refusal_beside_a_working_port_is_an_error_only_if_the_check_has_seen_it_work() {
        let tried = connections(LAN, &[Refused, Connected]);
        assert_eq!(findings(&healthy(), &tried)[0].severity, Severity::Info);
        assert_eq!(findings(&healthy(), &tried[..1])[0].severity, Severity::Error);
        assert_eq!(findings(&checked(&[]), &tried)[0].severity, Severity::Error);
    }
}
