//! What the speakers' address check says about an address. NodeStates do not list the addresses that pass.

use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use ferrolb_crds::convert::claim::CONFLICT;
use ferrolb_crds::convert::node::own_addresses;
use ferrolb_crds::node_state::AddressCheck;

use super::service::{is_steered, ports, protocol};
use super::{Snapshot, claim_condition, holders};
use crate::finding::Reason;

/// The speakers' limits: entries per NodeState, and ports per address.
const MAX_LISTED: usize = 128;
const MAX_PORTS: usize = 16;

/// The state of the check through an address's owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckState<'a> {
    /// With the cause, as a clause.
    NotChecked(&'static str),
    /// With the reason code.
    Failed(&'a str),
    /// With the port if the address resolves.
    Inconclusive(Option<i32>),
    /// No fault, but TCP is not fully covered. With the cause, as a clause.
    Resolves(&'static str),
    /// No fault in ARP, NDP or TCP.
    Passes,
}

impl CheckState<'_> {
    const STEERED: Self = Self::Resolves("the datapath tests its own forwarding");

    /// Whether the pods accept connections on the TCP ports.
    pub(crate) fn has_open_ports(self) -> bool {
        self == Self::Passes || self == Self::STEERED
    }

    /// Whether the owner's ARP or NDP replies reach another node.
    pub(crate) const fn resolves(self) -> bool {
        matches!(
            self,
            Self::Inconclusive(Some(_)) | Self::Resolves(_) | Self::Passes
        )
    }
}

impl Snapshot {
    /// The failures of the owner and of the nodes that the address avoids, each with its node.
    pub(crate) fn failed_checks(&self, address: IpAddr) -> impl Iterator<Item = (&str, &AddressCheck)> {
        self.checks(address)
            .filter(move |(node, check)| match Reason::from_code(&check.reason) {
                Some(Reason::CheckInconclusive) => false,
                Some(Reason::PartlyForwarded | Reason::PortClosed) => self.owner(address) == Some(node),
                _ => true,
            })
    }

    /// The failure for which a node refuses an address.
    pub(crate) fn check_obstacle(&self, address: IpAddr, node: &str) -> Option<Reason> {
        let own = self.checks(address).filter(|(name, _)| *name == node);
        own.filter_map(|(_, check)| Reason::from_code(&check.reason))
            .find(|it| matches!(it, Reason::Unanswered | Reason::NotForwarded))
    }

    pub(crate) fn check_state(&self, address: IpAddr) -> CheckState<'_> {
        let (Some(claim), Some(owner)) = (self.claims.get(&address), self.owner(address)) else {
            return CheckState::NotChecked(match self.is_bgp_only(address) {
                true => "it uses only BGP",
                false => "it has no owner",
            });
        };
        if let Some(conflict) = claim_condition(claim, CONFLICT).filter(|it| it.status == "True") {
            return CheckState::Failed(&conflict.reason);
        }
        if let Some((_, check)) = self.checks(address).find(|(node, _)| *node == owner) {
            return match check.reason == Reason::CheckInconclusive.as_str() {
                true => CheckState::Inconclusive(check.port),
                false => CheckState::Failed(&check.reason),
            };
        }
        if let Some(cause) = self.why_unchecked(address, owner) {
            return CheckState::NotChecked(cause);
        }
        let Some(slices) = &self.slices else {
            return CheckState::Resolves("the endpoints are unknown");
        };
        let missing = self
            .states
            .current
            .get(owner)
            .map_or(&[][..], |it| &it.gossip.missing);
        let is_skipped = holders(claim)
            .filter_map(|key| slices.get(&key))
            .flatten()
            .any(|slice| {
                let mut nodes = slice.endpoints.iter().filter_map(|it| it.node.as_ref());
                slice.info().ready_pods(Family::of(address)).is_none() || nodes.any(|it| missing.contains(it))
            });
        if is_skipped {
            return CheckState::Resolves(
                "TCP is not checked while a published pod is unready, or its node's speaker is down",
            );
        }
        let with_pods = holders(claim).filter(|key| {
            let slices = slices.get(key).into_iter().flatten();
            let slices = slices.filter(|it| it.family == Some(Family::of(address)));
            slices
                .flat_map(|it| &it.endpoints)
                .any(|it| it.is_ready && it.node.is_some())
        });
        let services = Vec::from_iter(with_pods.filter_map(|key| self.services.get(&key)));
        let tcp = services
            .iter()
            .copied()
            .flat_map(ports)
            .filter(|it| protocol(it) == "TCP");
        match tcp.count() {
            0 => CheckState::Resolves("no TCP port has a ready pod"),
            _ if services.into_iter().any(is_steered) => CheckState::STEERED,
            1..=MAX_PORTS => CheckState::Passes,
            _ => CheckState::Resolves("only 16 TCP ports are checked"),
        }
    }

    fn why_unchecked(&self, address: IpAddr, owner: &str) -> Option<&'static str> {
        let report = self
            .states
            .current
            .get(owner)
            .filter(|_| self.is_reachable(owner));
        Some(match report {
            _ if self.nodes.len() == 1 => "the check needs a second node",
            _ if self.nodes.values().any(|it| own_addresses(it).contains(&address)) => {
                "it is a node's own address"
            }
            None => "its owner has no current NodeState",
            Some(it) if !it.settings.check_addresses => {
                "speaker.checkAddresses is false, or the owner's speaker predates the check"
            }
            Some(it) if it.gossip.heard.is_empty() => "its owner hears no other speaker",
            Some(it) if it.checks.len() >= MAX_LISTED => {
                "its owner's NodeState has no room for further results"
            }
            Some(_) => return None,
        })
    }

    fn checks(&self, address: IpAddr) -> impl Iterator<Item = (&str, &AddressCheck)> {
        let checks = self.states.checks.get(&address).into_iter().flatten();
        checks.map(|(node, check)| (node.as_str(), check))
    }
}
