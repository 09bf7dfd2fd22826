//! Handles observations of ARP and NDP traffic for the VIPs that this node owns.
//!
//! They come from this node's *probes*, which ask whether another host answers for a VIP, from other hosts' own
//! packets, and from the checks in which a peer resolves a VIP as a client would. The module `conflict` decides how to
//! react.
//!
//! For example, a peer's check gets a reply from a printer. This node reports that, and sends a gratuitous ARP to win
//! its clients back. If it sees a second owner that gossip does not reach, one of the two stops answering on that link.
//!
//! [Glossary](crate::glossary): check, yield.

use std::net::IpAddr;

use crate::k8s::node::NodeName;
use crate::net::interface::{IfIndex, MacAddress};
use crate::ownership::Ownership;
use crate::ownership::conflict::checks;
use crate::ownership::conflict::host::ConflictingHost;
use crate::ownership::outbox::Effect;
use crate::ownership::wire::message::Checked;
use crate::time::Time;

impl Ownership {
    /// Handles an observation on the LAN: a host that uses a VIP or, with `None`, the end of a round of probes.
    pub fn handle_conflicting_host(
        &mut self,
        now: Time,
        vip: IpAddr,
        link: IfIndex,
        seen: Option<ConflictingHost>,
    ) {
        if self.lifecycle.has_left() {
            return;
        }
        match seen {
            Some(host) => {
                self.vips.requeue_if_owned(vip);
                self.update_conflicts(now, vip, |conflicts, context| {
                    conflicts.observe(context, link, host)
                });
            }
            None => self.on_probe_finished(now, vip, link),
        }
        self.reconcile(now);
    }

    /// Handles the end of a round of ARP or NDP probes for an owned VIP.
    fn on_probe_finished(&mut self, now: Time, vip: IpAddr, link: IfIndex) {
        self.vips.requeue_if_owned(vip);
        let Some(owned) = self.vips.owned_mut(vip) else {
            return;
        };
        let Some(silent_winner) = owned
            .conflicts
            .end_round(vip, link, self.cluster.state(), &self.peers)
        else {
            return;
        };
        // This node had yielded the link to another owner, and kept probing it. That owner has stopped replying, so
        // resume every VIP that was yielded to it. If it still announces some of them, those conflicts are detected
        // again.
        let reactions = self
            .vips
            .update_owned(|owned| owned.conflicts.resume(link, &silent_winner));
        for (vip, reaction) in reactions {
            self.transitions().react(now, vip, reaction);
        }
    }

    /// Records an ARP or NDP request for a VIP. A client's request shows that the VIP is in demand, and that this node
    /// is not cut off from the LAN. A peer's request is only an address check, and is ignored.
    pub fn handle_asked(&mut self, now: Time, vip: IpAddr, by: MacAddress) {
        if self.peers.with_mac(by).is_none() && self.vips.is_owned(vip) {
            self.planner.note_demand(now, [vip]);
            if self.peers.is_alone() {
                self.isolation.note_client(now);
            }
        }
    }

    /// Handles a peer's failure to resolve a VIP to this node. `other` is the host that replied, and whether it is a Node.
    pub(crate) fn handle_wrong_reply(
        &mut self,
        now: Time,
        vip: IpAddr,
        by: &NodeName,
        other: Option<(MacAddress, bool)>,
    ) {
        if let Some(owned) = self.vips.owned(vip) {
            let checked = Checked {
                vip,
                epoch: owned.term.epoch,
                answered_by: other.map(|(mac, _)| mac),
                is_node: other.is_some_and(|(_, is_node)| is_node),
            };
            self.on_failed_check(now, by, checked);
            self.reconcile(now);
        }
    }

    /// Handles a peer's report that its request for one of this node's VIPs got no reply, or one from another host.
    pub(super) fn on_failed_check(&mut self, now: Time, from: &NodeName, checked: Checked) {
        let Checked { vip, answered_by, .. } = checked;
        let Some(owned) = self.vips.owned(vip) else {
            return;
        };
        // Ignore a check of another epoch's ownership, or of a VIP that this node answers for on no link.
        if owned.term.epoch != checked.epoch || owned.answering().is_empty() {
            return;
        }
        let reason = checks::classify(&checked, &self.peers);
        self.vips.requeue([vip]);
        self.update_conflicts(now, vip, |conflicts, context| {
            conflicts.note_failed_check(context, &checked)
        });
        self.outbox.report(Effect::Unconfirmed {
            vip,
            by: from.clone(),
            answered_by,
            reason,
        });
    }
}
