//! Keeps track of the other nodes that answer the routine resolutions of this node's VIPs.
//!
//! Gossip settles which *speaker* answers for a VIP, but not what else runs on a node. For example, n1 owns a VIP, and
//! Cilium on n2 answers for it too because of a CiliumL2AnnouncementPolicy. Clients then alternate between both nodes.
//!
//! A prober's request reaches every node except its own. The owner therefore sends one more request, only to the prober.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::Finding;
use crate::k8s::node::NodeName;
use crate::net::interface::{IfIndex, MacAddress};
use crate::ownership::Ownership;
use crate::reason::Reason;
use crate::wire::Frame;
use crate::wire::neighbor::{Reply, Request};

#[derive(Debug, Default)]
pub(super) struct OtherNodes {
    /// The requests that this node has sent to probers in the current round.
    questions: BTreeMap<IpAddr, Question>,
    sightings: BTreeMap<IpAddr, Sighting>,
}

#[derive(Debug)]
struct Question {
    to: MacAddress,
    is_answered: bool,
}

/// Another node has answered the latest resolution of a VIP.
#[derive(Debug)]
struct Sighting {
    /// `None` if the node has no speaker.
    node: Option<NodeName>,
    /// Whether the resolution before had such a reply too. One reply proves nothing, since both nodes of a handover answer.
    is_repeated: bool,
}

impl OtherNodes {
    pub(super) fn start_round(&mut self) {
        self.questions.clear();
    }

    /// Returns the request that asks the prober's node whether it answers for a VIP.
    pub(super) fn ask(
        &mut self,
        vip: IpAddr,
        prober: &NodeName,
        ownership: &Ownership,
    ) -> Option<(IfIndex, Frame)> {
        let own_link = ownership.checked_link(vip)?;
        let mut peers = ownership.check_peers(vip, own_link).into_iter();
        let (_, probers_link) = peers.find(|(node, _)| *node == prober)?;
        let question = Question {
            to: probers_link.mac,
            is_answered: false,
        };
        self.questions.insert(vip, question);
        let request = Request {
            sender_mac: own_link.mac,
            sender_ip: None,
            target: vip,
            unicast_to: Some(probers_link.mac),
        };
        Some((own_link.index, request.frame()))
    }

    pub(super) fn handle_reply(&mut self, reply: Reply) {
        if let Some(question) = self.questions.get_mut(&reply.address)
            && question.to == reply.advertised_mac
        {
            question.is_answered = true;
        }
    }

    /// The prober's MAC address, if its node has answered for the VIP in this round.
    pub(super) fn answering_prober(&self, vip: IpAddr) -> Option<MacAddress> {
        let question = self.questions.get(&vip)?;
        question.is_answered.then_some(question.to)
    }

    /// Records that another node has answered a resolution.
    pub(super) fn note(&mut self, vip: IpAddr, node: Option<NodeName>) {
        let is_repeated = self.sightings.contains_key(&vip);
        self.sightings.insert(vip, Sighting { node, is_repeated });
    }

    /// Whether the VIP's resolution should be repeated at once.
    pub(super) fn needs_confirmation(&self, vip: IpAddr) -> bool {
        self.sightings
            .get(&vip)
            .is_some_and(|sighting| !sighting.is_repeated)
    }

    pub(super) fn forget(&mut self, vip: IpAddr) {
        self.sightings.remove(&vip);
    }

    pub(super) fn retain(&mut self, is_announced: impl Fn(&IpAddr) -> bool) {
        self.sightings.retain(|vip, _| is_announced(vip));
    }

    pub(super) fn findings(&self) -> impl Iterator<Item = (IpAddr, Finding)> {
        let repeated = self.sightings.iter().filter(|(_, sighting)| sighting.is_repeated);
        repeated.map(|(vip, sighting)| {
            let mut finding = Finding::new(Reason::OtherNode);
            finding.passes_through.clone_from(&sighting.node);
            (*vip, finding)
        })
    }
}
