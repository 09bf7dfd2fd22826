//! Explains why no node can announce a VIP. Reads [`Ownership`] and has no effect on it.
//!
//! A dead owner must first be cleared from the claim's status. If it dies while gossip is partitioned, the diagnosis
//! can therefore be ten minutes late.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::k8s::condition::Condition;
use crate::k8s::node::NodeName;
use crate::net::interface::Links;
use crate::ownership::{Ownership, Stage};
use crate::reason::{Unannounced, Withheld};
use crate::time::{Now, Time};
use crate::util::quote::quote;

/// How long a VIP has no owner before it is diagnosed, and how often the diagnosis is refreshed.
const INTERVAL: Duration = Duration::from_secs(5);

/// Pairs of VIP and node evaluated per update, so that heartbeats are not delayed.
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
    due: Time,
    condition: Option<Arc<Condition>>,
}

impl Diagnoses {
    /// Call after ownership or cluster state changed, and at [`Self::poll_timeout`].
    pub fn update(&mut self, ownership: &Ownership, now: Now) {
        let mut previous = std::mem::take(self).unowned;
        if !is_reporter(ownership) {
            return;
        }
        for (vip, claim) in &ownership.cluster_state().claims {
            // An owner in the status may be alive behind a gossip partition.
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
            .filter_map(|(vip, entry)| Some((*vip, entry.condition.as_ref()?)))
    }
}

pub(super) fn is_reporter(ownership: &Ownership) -> bool {
    let Ownership { peers, lifecycle, .. } = ownership;
    lifecycle.is_current()
        && !lifecycle.is_exiting()
        && ownership.follows_api()
        && peers
            .ready()
            .all(|(node, profile)| !profile.follows_api || peers.local() < node)
}

/// `None` if the VIP has a candidate.
fn diagnose(ownership: &Ownership, vip: IpAddr) -> Option<Condition> {
    let cluster = ownership.cluster_state();
    let pool = &cluster.claims.get(&vip)?.pool;
    let mut nodes: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for node in cluster.nodes.keys() {
        nodes
            .entry(obstacle(ownership, vip, node)?)
            .or_default()
            .insert(node.as_str());
    }
    let (reason, _) = *nodes.keys().next()?;
    let mut message = reason.message(vip, pool);
    let entries = cluster.pools.get(pool).into_iter().flatten();
    let patterns: BTreeSet<_> = entries
        .flat_map(|entry| &entry.interfaces)
        .map(String::as_str)
        .collect();
    if reason == Unannounced::NoInterface && !patterns.is_empty() {
        message += &format!(" Configured interfaces: {}.", list(&patterns));
    }
    for ((_, code), names) in &nodes {
        message += &format!(" {code} on {}.", list(names));
    }
    Some(Condition::new(false, reason.as_str(), message))
}

/// Why a node is not a candidate: the reason for the condition, and the node's own reason code.
fn obstacle(ownership: &Ownership, vip: IpAddr, node: &NodeName) -> Option<(Unannounced, &'static str)> {
    let links = match ownership.peers.get(node) {
        _ if node == ownership.peers.local() => Some(ownership.cluster_state().links()),
        peer => peer.and_then(|peer| Some(peer.profile_in(Stage::Ready)?.links())),
    };
    let unknown = Links {
        usable: &[],
        away: &[],
    };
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
