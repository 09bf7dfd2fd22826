//! Derives what the address check may connect to, from a claim and its holders' EndpointSlices.

use std::net::IpAddr;

use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::net::address::Family;
use ferrolb_core::placement::check_target::{CheckTarget, MAX_PORTS};
use ferrolb_core::placement::cluster_state::ClaimInfo;
use ferrolb_crds::AddressClaim;
use ferrolb_crds::address_claim::ClaimProtocol;
use ferrolb_crds::annotation::{HAS_SESSION_AFFINITY, HAS_SOURCE_RANGES, is_set};
use ferrolb_crds::convert::endpoints::SliceInfo;

/// The fields of a claim that only the check needs.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ClaimPorts {
    /// The TCP ports, each with the position of its holder.
    ports: Box<[(u16, u16)]>,
    has_source_ranges: bool,
    has_session_affinity: bool,
}

impl ClaimPorts {
    pub(super) fn of(claim: &AddressClaim) -> Self {
        let ports = claim
            .spec
            .holders
            .iter()
            .zip(0..u16::MAX)
            .flat_map(|(holder, position)| {
                let tcp = holder
                    .ports
                    .iter()
                    .filter(|it| it.protocol == ClaimProtocol::Tcp)
                    .take(MAX_PORTS);
                tcp.filter_map(move |it| Some((it.port.try_into().ok()?, position)))
            });
        Self {
            ports: ports.collect(),
            has_source_ranges: is_set(&claim.metadata, HAS_SOURCE_RANGES),
            has_session_affinity: is_set(&claim.metadata, HAS_SESSION_AFFINITY),
        }
    }

    /// `slices` are sorted by Service. `None` without a ready pod.
    pub(super) fn target(
        &self,
        vip: IpAddr,
        claim: &ClaimInfo,
        slices: &[&SliceInfo],
    ) -> Option<CheckTarget> {
        let mut target = CheckTarget::default();
        (target.has_source_ranges, target.has_session_affinity) =
            (self.has_source_ranges, self.has_session_affinity);
        for (holder, position) in claim.holders.iter().zip(0..u16::MAX) {
            let service: Option<&ServiceKey> = Some(&holder.service);
            let first = slices.partition_point(|slice| slice.service() < service);
            let own = slices
                .iter()
                .skip(first)
                .take_while(|slice| slice.service() == service);
            let pods: Option<Vec<_>> = own.map(|slice| slice.ready_pods(Family::of(vip))).collect();
            let pods = pods.unwrap_or_default().concat();
            if !pods.is_empty() {
                target
                    .ports
                    .extend(self.ports.iter().filter(|it| it.1 == position).map(|it| it.0));
                target.pods.extend(pods);
            }
        }
        target.pods.shrink_to_fit();
        (!target.pods.is_empty()).then_some(target)
    }
}
