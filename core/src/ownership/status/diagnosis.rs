//! Explains why no node can announce a VIP. Reads [`Ownership`] and has no effect on it.
//!
//! For example, a Service with policy Local has no ready pod. After 5 s, its VIP gets the condition `Announced=False`
//! with the reason `NoLocalEndpoint`, and a message that lists the nodes by cause.
//!
//! A VIP is diagnosed only while its claim's status names no owner. An owner that was alive behind a gossip partition
//! stays in the status for up to ten minutes after it dies, so the diagnosis can be that late.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::k8s::condition::Condition;
use crate::k8s::node::NodeName;
use crate::net::interface::Links;
use crate::ownership::{Ownership, Profile, Stage};
use crate::reason::{Unannounced, Withheld};
use crate::time::{Now, Time};
use crate::util::quote::quote;

/// How long a VIP has no owner before it is diagnosed, and how often the diagnosis is refreshed.
const INTERVAL: Duration = Duration::from_secs(5);

/// How many pairs of VIP and node one update evaluates, so that heartbeats are not delayed.
const BUDGET: usize = 1024;

/// Maximum length of a list in a message.
const MAX_NAMES: usize = 5;

/// The `Announced` conditions that this speaker reports. Of the live speakers with API access, only the one
/// with the lowest name has any.
#[derive(Debug, Default)]
pub struct Diagnoses {
    unowned: BTreeMap<IpAddr, Entry>,
    next_due: Option<Time>,
}

#[derive(Debug)]
struct Entry {
    /// When the VIP is next diagnosed.
    due: Time,
    /// `None` before the first diagnosis, and while the VIP has a candidate.
    condition: Option<Arc<Condition>>,
}

impl Diagnoses {
    /// Refreshes the diagnoses that are due. Call it after ownership or cluster state changed, and at [`Self::poll_timeout`].
    pub fn update(&mut self, ownership: &Ownership, now: Now) {
        let mut previous = std::mem::take(&mut self.unowned);
        self.next_due = None;
        if !is_reporter(ownership) {
            return;
        }
        for (vip, claim) in &ownership.cluster_state().claims {
            // Diagnose a VIP that has a Service, but no owner in gossip (`winner`) or in the claim's status. The
            // status counts because its owner may be alive behind a gossip partition.
            if claim.status_owner.is_none() && !claim.holders.is_empty() && ownership.winner(*vip).is_none() {
                let new = Entry {
                    due: now.time + INTERVAL,
                    condition: None,
                };
                self.unowned.insert(*vip, previous.remove(vip).unwrap_or(new));
            }
        }
        let due = self.unowned.iter_mut().filter(|(_, entry)| entry.due <= now.time);
        let mut due: Vec<_> = due.collect();
        due.sort_by_key(|(_, entry)| entry.due);
        due.truncate(BUDGET.div_ceil(ownership.cluster_state().nodes.len().max(1)));
        for (vip, entry) in due {
            entry.due = now.time + INTERVAL;
            let found = diagnose(ownership, *vip);
            if !Condition::say_same(found.as_ref(), entry.condition.as_deref()) {
                entry.condition = found.map(|found| found.begin(None, now.wall).into());
            }
        }
        self.next_due = self.unowned.values().map(|entry| entry.due).min();
    }

    /// When the next update is due; `None` while every VIP has an owner.
    pub const fn poll_timeout(&self) -> Option<Time> {
        self.next_due
    }

    /// The conditions by VIP. Each carries the time at which its diagnosis last changed.
    pub fn conditions(&self) -> impl Iterator<Item = (IpAddr, &Arc<Condition>)> {
        self.unowned
            .iter()
            .filter_map(|(vip, entry)| entry.condition.as_ref().map(|condition| (*vip, condition)))
    }
}

/// Whether this speaker has the lowest name among the ready speakers with API access.
pub(super) fn is_reporter(ownership: &Ownership) -> bool {
    let Ownership { peers, lifecycle, .. } = ownership;
    lifecycle.is_current()
        && !lifecycle.is_exiting()
        && ownership.follows_api()
        && peers
            .ready()
            .filter(|(_, profile)| profile.follows_api)
            .all(|(node, _)| peers.local() < node)
}

/// The condition that lists why each node cannot announce a VIP; `None` if some node can.
fn diagnose(ownership: &Ownership, vip: IpAddr) -> Option<Condition> {
    let cluster = ownership.cluster_state();
    let claim = cluster.claims.get(&vip)?;
    let pool = &claim.pool;
    let mut nodes_by_cause: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for node in cluster.nodes.keys() {
        // One eligible node is enough to leave the VIP without a diagnosis.
        let cause = why_ineligible(ownership, vip, node)?;
        nodes_by_cause.entry(cause).or_default().insert(node.as_str());
    }
    // The order of `Unannounced` decides which cause becomes the condition's reason.
    let (reason, _) = *nodes_by_cause.keys().next()?;
    let mut message = reason.message(vip, pool);
    let entries = cluster.pools.get(pool).into_iter().flatten();
    let patterns: BTreeSet<_> = entries
        .flat_map(|entry| &entry.interfaces)
        .map(String::as_str)
        .collect();
    if reason == Unannounced::NoInterface && !patterns.is_empty() {
        message += &format!(" Configured interfaces: {}.", list(&patterns));
    }
    for ((_, code), names) in &nodes_by_cause {
        message += &format!(" {code} on {}.", list(names));
    }
    Some(Condition::new(false, reason.as_str(), message))
}

/// Why a node is not a candidate: the reason for the condition, and the node's own reason code.
fn why_ineligible(
    ownership: &Ownership,
    vip: IpAddr,
    node: &NodeName,
) -> Option<(Unannounced, &'static str)> {
    // A peer's links are known only while its speaker is ready.
    let links = if node == ownership.peers.local() {
        Some(ownership.cluster_state().links())
    } else {
        let peer = ownership.peers.get(node);
        peer.and_then(|peer| peer.profile_in(Stage::Ready))
            .map(Profile::links)
    };
    let unknown = Links {
        usable: &[],
        away: &[],
    };
    // Ask the election on which interfaces the node would announce. An error is the reason why it cannot.
    let withheld = ownership
        .candidates(vip)
        .rules()
        .interfaces_of(vip, node, links.unwrap_or(unknown))
        .err()?;
    let reason = match withheld {
        Withheld::NoInterface if links.is_none() => {
            return Some((Unannounced::SpeakerDown, Unannounced::SpeakerDown.as_str()));
        }
        Withheld::NoInterface => Unannounced::NoInterface,
        Withheld::NoAdvertisement => Unannounced::NoAdvertisement,
        Withheld::NoLocalEndpoint => Unannounced::NoLocalEndpoint,
        Withheld::InvalidSelector => Unannounced::InvalidSelector,
        Withheld::NodeNotSelected => Unannounced::NodeNotSelected,
        _ => Unannounced::NoEligibleNode,
    };
    Some((reason, withheld.as_str()))
}

fn list(names: &BTreeSet<&str>) -> String {
    let listed = names
        .iter()
        .take(MAX_NAMES)
        .copied()
        .map(quote)
        .collect::<Vec<_>>()
        .join(", ");
    match names.len().saturating_sub(MAX_NAMES) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}
