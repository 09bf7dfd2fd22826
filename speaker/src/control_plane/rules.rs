//! Decides how this node treats packets for a VIP.
//!
//! The VIP is translated to the node's own address rather than added to an interface. The kernel then never answers
//! ARP for it, and neither the kubelet nor the CNI can mistake it for the node's.

use std::net::IpAddr;

use ferrolb_core::net::interface::IfIndex;

use super::health::Phase;
use super::links::Link;

/// A rule for packets to or from the VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// Drops new connections from this interface.
    Hold(IfIndex),
    /// Delivers new connections from this interface to a node address.
    DeliverFrom(IfIndex, IpAddr),
    /// Delivers all new connections to a node address, including those of the node and its pods. Also resets their
    /// connections to an earlier owner, which would otherwise hang until a timeout.
    DeliverAll(IpAddr),
    /// Drops the resets by which the kernel refuses connections to this port. The API server closes its port before a
    /// check can notice, and the client's next SYN reaches the next owner.
    HideRefusals(u16),
}

/// The state of one VIP on this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery<'a> {
    pub(super) link: Option<&'a Link>,
    pub(super) port: u16,
    pub(super) is_owner: bool,
    pub(super) phase: Phase,
}

impl Delivery<'_> {
    /// A healthy standby delivers what arrives from the LAN, so that its rules precede its first announcement and
    /// clients with a stale ARP entry are served. Its own traffic goes to the owner.
    pub(super) fn rules(self) -> Vec<Rule> {
        let Some(link) = self.link else {
            return Vec::new();
        };
        let (lan, own) = (link.interfaces.iter().copied(), link.node_address);
        let mut rules: Vec<_> = match self.phase {
            Phase::Serving => lan.map(|index| Rule::DeliverFrom(index, own)).collect(),
            Phase::Holding => lan.map(Rule::Hold).collect(),
            Phase::Failing => Vec::new(),
        };
        rules.extend(self.is_owner.then_some(Rule::DeliverAll(own)));
        rules.extend((self.phase != Phase::Failing).then_some(Rule::HideRefusals(self.port)));
        rules
    }
}

#[cfg(test)]
mod tests {
    use super::Rule::{DeliverAll, DeliverFrom, HideRefusals, Hold};
    use super::*;
    use crate::control_plane::links::tests::ip;

    #[test]
    fn only_the_owner_delivers_its_own_traffic_and_does_so_in_every_phase() {
        let (lan, own, hide) = (IfIndex(2), ip("192.0.2.11"), HideRefusals(6443));
        let link = Link {
            interfaces: vec![lan],
            node_address: own,
        };
        for (is_owner, phase, expected) in [
            (false, Phase::Failing, vec![]),
            (false, Phase::Serving, vec![DeliverFrom(lan, own), hide]),
            (false, Phase::Holding, vec![Hold(lan), hide]),
            (true, Phase::Failing, vec![DeliverAll(own)]),
            (
                true,
                Phase::Serving,
                vec![DeliverFrom(lan, own), DeliverAll(own), hide],
            ),
            (true, Phase::Holding, vec![Hold(lan), DeliverAll(own), hide]),
        ] {
            let delivery = Delivery {
                link: Some(&link),
                port: 6443,
                is_owner,
                phase,
            };
            assert_eq!(delivery.rules(), expected, "{is_owner} {phase:?}");
        }
    }
}
