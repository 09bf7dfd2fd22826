//! What the speakers' address check says about an address.
//!
//! In that check, other speakers test a VIP through its owner: first with ARP or NDP, and then by connecting to its
//! TCP ports. If the node is at fault, the VIP moves and *avoids* that node.
//!
//! A speaker's report (its NodeState) does not list the addresses that pass. An unlisted address has therefore
//! either passed or been skipped, and this module repeats the speakers' rules in [`coverage`] to tell which. For
//! example, an unlisted address with only UDP ports has passed ARP, but nothing is known about its ports.

use std::net::IpAddr;

use ferrolb_core::address_check::PortAnswer;
use ferrolb_core::address_check::coverage::{self, TcpGap, Unchecked};
use ferrolb_core::address_check::diagnosis::{self, PortFault};
use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::k8s::service::{Protocol, ServiceKey, ServicePort};
use ferrolb_core::net::address::Family;
use ferrolb_core::placement::check_target::{CheckTarget, Inclusion};
use ferrolb_crds::AddressClaim;
use ferrolb_crds::annotation::checks_ports;
use ferrolb_crds::convert::claim::CONFLICT;
use ferrolb_crds::convert::endpoints::Slice;
use ferrolb_crds::convert::node::own_addresses;
use ferrolb_crds::node_state::{AddressCheck, NodeReport};
use k8s_openapi::api::core::v1::Service;

use super::service::{is_steered, ports, protocol, target_port};
use super::{Snapshot, claim_condition, holders};
use crate::finding::{Reason, Severity};

/// The state of the check through an address's owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckState<'a> {
    NotChecked(Unchecked),
    /// The check has failed with this reason code.
    Failed(&'a str),
    /// The check fails for an unknown reason: at this TCP port, or already at ARP or NDP if `None`.
    Inconclusive(Option<i32>),
    /// ARP or NDP works, but TCP is not fully covered.
    Resolves(TcpGap),
    /// No fault in ARP, NDP or TCP.
    Passes,
    /// No fault, except that this port, and perhaps others, refuse connections beside a port that works.
    UnusedPort(u16),
}

/// A TCP port of a Service that fails because of its pods.
pub(crate) struct JudgedPort<'a> {
    pub(crate) service: ServiceKey,
    pub(crate) port: u16,
    pub(crate) target_port: String,
    pub(crate) fault: PortFault,
    /// The node that reports the fault.
    pub(crate) node: &'a str,
}

impl CheckState<'_> {
    /// Whether the pods accept connections on the TCP ports.
    pub(crate) fn has_open_ports(self) -> bool {
        matches!(self, Self::Passes | Self::Resolves(TcpGap::Steered))
    }

    /// Whether the owner's ARP or NDP replies reach another node.
    pub(crate) const fn resolves(self) -> bool {
        matches!(
            self,
            Self::Inconclusive(Some(_)) | Self::Resolves(_) | Self::Passes | Self::UnusedPort(_)
        )
    }
}

impl Snapshot {
    /// The failures of the owner and of the nodes that the address avoids, each with its node.
    pub(crate) fn failed_checks(&self, address: IpAddr) -> impl Iterator<Item = (&str, &AddressCheck)> {
        self.checks(address)
            .filter(move |(node, check)| match Reason::from_code(&check.reason) {
                Some(reason) => diagnosis::is_current_failure(reason, self.owner(address) == Some(node)),
                // The reason code is from a later release.
                None => true,
            })
    }

    /// The failed ports of each Service of an address, the most severe first.
    pub(crate) fn failed_ports(&self, address: IpAddr) -> Vec<JudgedPort<'_>> {
        let mut judged = Vec::new();
        for (node, check) in self.checks(address) {
            let report = check.port_report();
            let is_owner = self.owner(address) == Some(node);
            for key in self.claims.get(&address).into_iter().flat_map(holders) {
                let Some(service) = self.services.get(&key) else {
                    continue;
                };
                for (port, fault) in report.judge(&service_ports(service), is_owner) {
                    let declared = ports(service)
                        .iter()
                        .find(|declared| declared.port == i32::from(port) && protocol(declared) == "TCP");
                    judged.push(JudgedPort {
                        service: key.clone(),
                        port,
                        target_port: declared.map(target_port).unwrap_or_default(),
                        fault,
                        node,
                    });
                }
            }
        }
        judged.sort_by_key(|port| port.fault.severity());
        judged
    }

    /// The failure for which a node refuses an address.
    pub(crate) fn address_check_ineligibility(&self, address: IpAddr, node: &str) -> Option<Reason> {
        let (_, check) = self.checks(address).find(|(name, _)| *name == node)?;
        let reason = Reason::from_code(&check.reason)?;
        (diagnosis::avoids_node(reason) || check.port_report().avoids_node).then_some(reason)
    }

    /// The owner's result for an address, or why there is none.
    pub(crate) fn check_state(&self, address: IpAddr) -> CheckState<'_> {
        let (Some(claim), Some(owner)) = (self.claims.get(&address), self.owner(address)) else {
            let cause = if self.is_bgp_only(address) {
                Unchecked::BgpOnly
            } else {
                Unchecked::NoOwner
            };
            return CheckState::NotChecked(cause);
        };
        if let Some(conflict) = claim_condition(claim, CONFLICT)
            && conflict.status == "True"
        {
            return CheckState::Failed(&conflict.reason);
        }
        if let Some((_, check)) = self.failed_checks(address).find(|(node, _)| *node == owner) {
            return CheckState::Failed(&check.reason);
        }
        let worst_port = self
            .failed_ports(address)
            .into_iter()
            .find(|port| port.node == owner);
        if let Some(port) = &worst_port
            && port.fault.severity() != Severity::Info
        {
            return CheckState::Failed(port.fault.reason().as_str());
        }
        if let Some(report) = self.node_states.current.get(owner)
            && holders(claim).any(|key| report.services_without_ports.contains(&key.to_string()))
        {
            return CheckState::Failed(Reason::PortNotFound.as_str());
        }
        if let Some((_, check)) = self.checks(address).find(|(node, _)| *node == owner) {
            if check.reason == Reason::CheckInconclusive.as_str() {
                return CheckState::Inconclusive(check.port);
            }
            // The entry's reason may be due to an unused port, while another port gets no answer.
            if let Some(silent) = check
                .ports
                .iter()
                .find(|port| port.answer() != Some(PortAnswer::Refused))
            {
                return CheckState::Inconclusive(Some(silent.port));
            }
        }
        let report = match self.covering_report(address, owner) {
            Ok(report) => report,
            Err(cause) => return CheckState::NotChecked(cause),
        };
        match (self.tcp_gap(address, claim, report), worst_port) {
            (None | Some(TcpGap::Steered), Some(unused)) => CheckState::UnusedPort(unused.port),
            (Some(gap), _) => CheckState::Resolves(gap),
            (None, None) => CheckState::Passes,
        }
    }

    /// The owner's NodeState, if the address's absence from it means a pass. Otherwise, the reason why a failure would
    /// not be listed there.
    fn covering_report(&self, address: IpAddr, owner: &str) -> Result<&NodeReport, Unchecked> {
        if self.nodes.len() == 1 {
            return Err(Unchecked::SingleNode);
        }
        if self
            .nodes
            .values()
            .any(|node| own_addresses(node).contains(&address))
        {
            return Err(Unchecked::NodeAddress);
        }
        let report = match self.node_states.current.get(owner) {
            Some(report) if self.is_reachable(owner) => report,
            _ => return Err(Unchecked::NoReport),
        };
        if !report.settings.check_addresses {
            return Err(Unchecked::Disabled);
        }
        if report.gossip.heard.is_empty() {
            return Err(Unchecked::NoPeer);
        }
        if report.checks.len() >= coverage::MAX_REPORTED {
            return Err(Unchecked::ReportFull);
        }
        Ok(report)
    }

    /// Why the check does not fully test the address's TCP ports, or `None` if it does. Collects the ports and pods
    /// to test as the owner's speaker does.
    fn tcp_gap(&self, address: IpAddr, claim: &AddressClaim, owner: &NodeReport) -> Option<TcpGap> {
        let Some(all_slices) = &self.slices else {
            return Some(TcpGap::EndpointsUnknown);
        };
        let mut target = CheckTarget::default();
        let mut has_steered_service = false;
        for key in holders(claim) {
            let Some(service) = self.services.get(&key) else {
                continue;
            };
            let tcp = service_ports(service)
                .into_iter()
                .filter(|port| port.protocol == Protocol::Tcp);
            let tcp_ports = Vec::from_iter(tcp.map(|port| port.port));
            let has_tcp = !tcp_ports.is_empty();
            if has_tcp && !checks_ports(&service.metadata) {
                return Some(TcpGap::OptedOut);
            }
            let slices: Vec<_> = all_slices
                .get(&key)
                .into_iter()
                .flatten()
                .map(Slice::info)
                .collect();
            let pods = slices.iter().map(|slice| slice.ready_pods(Family::of(address)));
            match target.add_service(tcp_ports, pods) {
                Inclusion::Included => has_steered_service |= is_steered(service),
                _ if !has_tcp => {}
                Inclusion::PublishesUnreadyPod => return Some(TcpGap::UnreliablePod),
                _ => return Some(TcpGap::NoPort),
            }
        }
        if target.ports.is_empty() {
            return Some(TcpGap::NoTcp);
        }
        if owner.checks_skip_tcp {
            return Some(TcpGap::SkippedByOwner);
        }
        let has_gone = |node: &NodeName| owner.gossip.missing.iter().any(|name| name == node.as_str());
        coverage::why_tcp_is_skipped(&target, has_gone)
            .or_else(|| coverage::why_tcp_is_partial(&target, has_steered_service))
    }

    /// The findings of all nodes about an address, each with its node.
    fn checks(&self, address: IpAddr) -> impl Iterator<Item = (&str, &AddressCheck)> {
        let checks = self.node_states.checks.get(&address).into_iter().flatten();
        checks.map(|(node, check)| (node.as_str(), check))
    }
}

fn service_ports(service: &Service) -> Vec<ServicePort> {
    let valid = ports(service).iter().filter_map(|port| {
        let protocol = match protocol(port) {
            "TCP" => Protocol::Tcp,
            "UDP" => Protocol::Udp,
            _ => Protocol::Sctp,
        };
        Some(ServicePort {
            protocol,
            port: port.port.try_into().ok()?,
        })
    });
    valid.collect()
}
