//! Derives what the address check may connect to, from a claim and its holders' EndpointSlices.
//!
//! [Glossary](ferrolb_core::glossary): address check, holder.

use std::net::IpAddr;

use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::net::address::Family;
use ferrolb_core::placement::check_target::{CheckTarget, MAX_PORTS};
use ferrolb_core::placement::cluster_state::ClaimInfo;
use ferrolb_crds::AddressClaim;
use ferrolb_crds::address_claim::ClaimProtocol;
use ferrolb_crds::annotation::{HAS_SESSION_AFFINITY, HAS_SOURCE_RANGES, UNCHECKED_SERVICES, is_set};
use ferrolb_crds::convert::endpoints::SliceInfo;
use kube::ResourceExt;

/// The fields of a claim that only the check needs.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ClaimPorts {
    ports: Box<[TcpPort]>,
    has_source_ranges: bool,
    has_session_affinity: bool,
    /// The Services that must get no SYNs.
    unchecked: Box<[ServiceKey]>,
}

#[derive(Clone, Debug, PartialEq)]
struct TcpPort {
    number: u16,
    /// The position of the port's Service among the claim's holders.
    holder_index: u16,
}

impl ClaimPorts {
    pub(super) fn of(claim: &AddressClaim) -> Self {
        let mut ports = Vec::new();
        for (holder, holder_index) in claim.spec.holders.iter().zip(0..u16::MAX) {
            let tcp = holder
                .ports
                .iter()
                .filter(|port| port.protocol == ClaimProtocol::Tcp);
            for port in tcp.take(MAX_PORTS) {
                if let Ok(number) = port.port.try_into() {
                    ports.push(TcpPort { number, holder_index });
                }
            }
        }
        let unchecked = claim
            .annotations()
            .get(UNCHECKED_SERVICES)
            .into_iter()
            .flat_map(|list| list.split(','))
            .filter_map(|service| service.split_once('/'))
            .map(|(namespace, name)| ServiceKey::new(namespace, name));
        Self {
            unchecked: unchecked.collect(),
            ports: ports.into(),
            has_source_ranges: is_set(&claim.metadata, HAS_SOURCE_RANGES),
            has_session_affinity: is_set(&claim.metadata, HAS_SESSION_AFFINITY),
        }
    }

    /// The ports and pods to check behind `vip`, or `None` without a ready pod. `slices` must be sorted by Service.
    pub(super) fn target(
        &self,
        vip: IpAddr,
        claim: &ClaimInfo,
        slices: &[&SliceInfo],
    ) -> Option<CheckTarget> {
        let mut target = CheckTarget::default();
        target.has_source_ranges = self.has_source_ranges;
        target.has_session_affinity = self.has_session_affinity;
        for (holder, holder_index) in claim.holders.iter().zip(0..u16::MAX) {
            if self.unchecked.contains(&holder.service) {
                continue;
            }
            let service: Option<&ServiceKey> = Some(&holder.service);
            let first = slices.partition_point(|slice| slice.service() < service);
            let own_slices = slices
                .iter()
                .skip(first)
                .take_while(|slice| slice.service() == service);
            let own_ports = self.ports.iter().filter(|port| port.holder_index == holder_index);
            target.add_service(
                own_ports.map(|port| port.number),
                own_slices.map(|slice| slice.ready_pods(Family::of(vip))),
            );
        }
        target.pods.shrink_to_fit();
        (!target.pods.is_empty()).then_some(target)
    }
}
