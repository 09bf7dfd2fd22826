//! Maintains the [`Plan`]: the VIPs that this node's ARP and NDP responder answers for or probes, and on which
//! interfaces.
//!
//! For example, this node takes a VIP. The plan gains an announcement with a new *burst* ID, which makes the responder
//! send gratuitous ARP packets. When the VIP later moves to a peer, the plan lists it as *silenced*, with the reason.
//!
//! Bursts are rate limited, so the VIPs that are *in demand* go first: those that a client resolved in the last hour.
//! Only the owner sees those requests, but the next owner needs to know of them. Owners therefore send their peers an
//! `InDemand` list once a minute.
//!
//! This node can own a VIP and still not answer for it:
//!
//! - The VIP is new, and this node is probing whether another host uses the address.
//! - This process has stalled, or this node was cut off. A peer may have taken the VIP meanwhile.
//! - Gossip is blocked, and a second node has taken the VIP too (a *split brain*). The two see each other's ARP or NDP
//!   packets on a link, and one *yields* that link by staying silent there.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::candidates::Candidates;
use super::election::isolation::Isolation;
use super::outbox::Outbox;
use super::peers::Peers;
use super::vip::Vips;
use super::vip::history::History;
use super::vip::owned::Owned;
use super::wire::message::{Message, fill_message};
use crate::k8s::node::NodeName;
use crate::placement::table::address_size;
use crate::reason::Withheld;
use crate::responder::plan::{Announcement, Plan};
use crate::time::Time;

/// How long a VIP stays in demand after a client resolved it. This is long because a client with ongoing traffic need
/// not resolve the VIP again (RFC 4861 section 7.3.1).
const DEMAND_LIFETIME: Duration = Duration::from_secs(3_600);
/// The most `InDemand` messages that a peer gets at one time. Sending thousands at once would delay heartbeats.
const DEMAND_MESSAGES: usize = 4;

/// The plan and its inputs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Planner {
    /// Shared with the driver and copied on write.
    plan: Arc<Plan>,
    /// Grows with every change of the plan.
    revision: u64,
    /// The number of announcement bursts requested so far, which gives each a unique ID.
    bursts: u64,
    demand_seen_at: BTreeMap<IpAddr, Time>,
    /// The last VIP that was sent in an `InDemand` message.
    demand_cursor: Option<IpAddr>,
}

impl Planner {
    pub(crate) const fn plan(&self) -> &Arc<Plan> {
        &self.plan
    }

    pub(crate) const fn revision(&self) -> u64 {
        self.revision
    }

    fn edit(&mut self) -> &mut Plan {
        self.revision += 1;
        Arc::make_mut(&mut self.plan)
    }

    /// Requests a new burst of announcements. It reaches the plan with the next [`Self::update`].
    pub(crate) fn request_burst(&mut self, vip: IpAddr, owned: &mut Owned) {
        self.bursts += 1;
        owned.trigger.burst = self.bursts;
        owned.trigger.is_in_demand = self.is_in_demand(vip);
    }

    /// Brings a VIP's part of the plan up to date. If this node has stopped announcing the VIP, the plan says why.
    pub(crate) fn update(
        &mut self,
        vip: IpAddr,
        vips: &Vips,
        isolation: &Isolation,
        candidates: Candidates<'_>,
    ) {
        let silenced = self.plan.silenced.get(&vip);
        let was_announced = silenced.is_some() || self.plan.announcements.contains_key(&vip);
        // After a stall, this speaker silences its VIPs as `NotSynced` until it has learned which ones its peers took
        // (`is_resuming`). Say that n2 took this one. It then stays silent, but its reason must become `OtherOwner`.
        let is_reason_stale = silenced == Some(&Withheld::NotSynced) && !candidates.is_resuming();
        // After this process has stalled or this node was cut off, a peer may be the real owner.
        let must_be_silent = candidates.is_resuming() || isolation.is_withheld(vip);
        let owned = if must_be_silent { None } else { vips.owned(vip) };
        let has_changed = self.update_entries(vip, owned);
        if was_announced && (has_changed || is_reason_stale) {
            let reason = self.withheld(vip, vips, isolation, candidates);
            self.set_silenced(vip, reason);
        }
    }

    /// Why this node does not announce a VIP; `None` if it does, or if there is no claim.
    pub(crate) fn withheld(
        &self,
        vip: IpAddr,
        vips: &Vips,
        isolation: &Isolation,
        candidates: Candidates<'_>,
    ) -> Option<Withheld> {
        let claim = candidates.cluster_state().claims.get(&vip)?;
        if self.plan.announcements.contains_key(&vip) {
            return None;
        }
        if !candidates.knows_owners() || isolation.is_withheld(vip) {
            return Some(Withheld::NotSynced);
        }
        // Check that this node is a candidate. `for_owner_if` applies the more lenient rules for a current owner.
        if let Err(cause) = candidates.for_owner_if(vips.is_owned(vip)).local_interfaces(vip) {
            return Some(cause.reason());
        }
        if let Some(owned) = vips.owned(vip) {
            // Before a VIP's first announcement, its owner probes for another host that uses the address.
            if owned.conflicts.is_probing() {
                return match owned.conflicts.host() {
                    Some(_) => Some(Withheld::InUse),
                    None => Some(Withheld::Probing),
                };
            }
            // In a split brain, the other owner answers in this node's place.
            if owned.has_yielded_all_links() {
                return Some(Withheld::OwnerUnheard);
            }
        }
        if vips.history(vip).and_then(History::owner).is_some() {
            return Some(Withheld::OtherOwner);
        }
        // The last owner saw the claim deleted, and this node's watch has not caught up.
        if vips.is_deleted(vip, claim) {
            return Some(Withheld::ViewOutdated);
        }
        Some(Withheld::Waiting)
    }

    /// Updates a VIP's announcement, its conflict probe (the plan's `trials`), and the links that it has yielded in a
    /// split brain. Returns whether any of them changed.
    fn update_entries(&mut self, vip: IpAddr, owned: Option<&Owned>) -> bool {
        let announcement = owned
            .map(|owned| Announcement {
                interfaces: owned.answering(),
                notice: owned.trigger,
                epoch: owned.term.epoch.0,
                reason: owned.term.reason,
                from: owned.term.from.clone(),
            })
            .filter(|announcement| !announcement.interfaces.is_empty());
        let probed = owned
            .filter(|owned| owned.conflicts.is_probing() && !owned.interfaces.is_empty())
            .map(|owned| &owned.interfaces);
        let yielded = owned.and_then(|owned| owned.conflicts.yielded());
        let has_changed = self.plan.announcements.get(&vip) != announcement.as_ref()
            || self.plan.trials.get(&vip) != probed
            || self.plan.yielded.get(&vip) != yielded;
        if has_changed {
            let plan = self.edit();
            set(&mut plan.announcements, vip, announcement);
            set(&mut plan.trials, vip, probed.cloned());
            set(&mut plan.yielded, vip, yielded.cloned());
        }
        has_changed
    }

    /// Sets why this node stopped announcing a VIP.
    pub(crate) fn set_silenced(&mut self, vip: IpAddr, reason: Option<Withheld>) {
        if self.plan.silenced.get(&vip) != reason.as_ref() {
            set(&mut self.edit().silenced, vip, reason);
        }
    }

    /// The VIPs that this node stopped announcing because it did not know the current owners.
    pub(crate) fn silenced_by_stall(&self) -> Vec<IpAddr> {
        self.plan
            .silenced
            .iter()
            .filter_map(|(vip, reason)| (*reason == Withheld::NotSynced).then_some(*vip))
            .collect()
    }

    /// The VIPs for which this node has yielded a link to `node` in a split brain.
    pub(crate) fn yielded_to(&self, node: &NodeName) -> impl Iterator<Item = IpAddr> {
        self.plan
            .yielded
            .iter()
            .filter_map(move |(vip, links)| links.values().any(|to| to == node).then_some(*vip))
    }

    pub(crate) fn is_in_demand(&self, vip: IpAddr) -> bool {
        self.demand_seen_at.contains_key(&vip)
    }

    pub(crate) fn note_demand(&mut self, now: Time, vips: impl IntoIterator<Item = IpAddr>) {
        self.demand_seen_at.extend(vips.into_iter().map(|vip| (vip, now)));
    }

    /// Expires old demand, and sends peers the next batch of owned VIPs that are in demand.
    pub(crate) fn share_demand(&mut self, now: Time, vips: &Vips, peers: &Peers, outbox: &mut Outbox) {
        self.demand_seen_at
            .retain(|vip, at| now < *at + DEMAND_LIFETIME && vips.contains(*vip));
        let in_demand = self.demand_seen_at.keys().copied();
        let mut owned: Vec<_> = in_demand.filter(|vip| vips.is_owned(*vip)).collect();
        // Start after the VIP that was sent last, and wrap around, so that every VIP is sent eventually.
        let first = owned.partition_point(|vip| Some(*vip) <= self.demand_cursor);
        owned.rotate_left(first);
        let mut remaining = owned.into_iter().peekable();
        for _ in 0..DEMAND_MESSAGES {
            let batch = fill_message(&mut remaining, |vip| address_size(*vip));
            let Some(last) = batch.last() else {
                break;
            };
            self.demand_cursor = Some(*last);
            for node in peers.live_names() {
                outbox.send(node, Message::InDemand(batch.clone()));
            }
        }
    }
}

fn set<T>(map: &mut BTreeMap<IpAddr, T>, vip: IpAddr, value: Option<T>) {
    match value {
        Some(value) => map.insert(vip, value),
        None => map.remove(&vip),
    };
}
