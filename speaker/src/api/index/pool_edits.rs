//! Keeps a VIP in place between an edit of its pool and the controller's rewrite of its claim.
//!
//! A pool's named `layer2` *entries* say which nodes and interfaces may announce. The controller evaluates their
//! Service selectors, and writes the names of the matching entries to each claim, as its *list*. A speaker looks
//! those names up in the pool.
//!
//! After an edit, the new pool and the new claim arrive in either order, and far apart if the controller is down. In
//! between, the list may not match the pool. The speaker then uses the last versions that did match.
//!
//! For example, a user renames the entry `lan` to `office`. The claim still lists `lan`, which no longer exists, so
//! its VIP would be withdrawn. This module keeps using the nodes and interfaces of `lan` until the claim lists
//! `office`.
//!
//! A Service for which the controller lists no entry never gets one here.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ferrolb_core::placement::cluster_state::{Advertisement, ClaimInfo, ClusterState};
use ferrolb_core::resources::selection::{ServiceSelectors, is_layer2, lists_layer2};
use ferrolb_crds::pool::AddressPoolSpec;

/// The `layer2` entries of one version of a pool.
#[derive(Debug, PartialEq)]
pub(super) struct Entries {
    pub(super) advertisements: Vec<Advertisement>,
    selectors: ServiceSelectors,
}

#[derive(Debug, Default)]
pub(super) struct PoolEdits {
    matches: BTreeMap<IpAddr, Match>,
}

/// The last versions of a claim and its pool that matched.
#[derive(Debug)]
struct Match {
    claim: Arc<ClaimInfo>,
    entries: Arc<Entries>,
    /// The version of the pool from which the controller presumably computed the list: the first that matched it.
    ///
    /// This can be older than `entries`. Suppose that a user adds an entry with a Service selector. The old list
    /// still matches, because the selector might not select this Service. But the controller may yet add the entry.
    evaluated: Arc<Entries>,
}

impl Entries {
    pub(super) fn of(spec: &AddressPoolSpec) -> Self {
        Self {
            advertisements: spec.advertisements(),
            selectors: spec.layer2_selectors(),
        }
    }

    fn contains(&self, name: &str) -> bool {
        self.advertisements.iter().any(|entry| entry.name == name)
    }

    /// The entries without Service selectors.
    fn unconditional(&self) -> impl Iterator<Item = &String> {
        let entries = self
            .selectors
            .iter()
            .filter(|(_, selectors)| selectors.is_empty());
        entries.map(|(name, _)| name)
    }

    /// Whether the controller could have derived the claim's list from these entries.
    fn matches(&self, claim: &ClaimInfo) -> bool {
        listed_entries(claim).all(|name| self.contains(name))
            && self.unconditional().all(|name| lists_entry(claim, name))
    }
}

impl PoolEdits {
    /// Amends the claims of a snapshot that do not match their pools.
    pub(super) fn bridge(&mut self, state: &mut ClusterState, pools: &BTreeMap<&str, &Arc<Entries>>) {
        let lists_any_entry = |claim: &Arc<ClaimInfo>| listed_entries(claim).next().is_some();
        self.matches
            .retain(|vip, _| state.claims.get(vip).is_some_and(lists_any_entry));
        for (vip, claim) in state
            .claims
            .iter_mut()
            .filter(|(_, claim)| lists_any_entry(claim))
        {
            match (pools.get(claim.pool.as_str()).copied(), self.matches.get(vip)) {
                // The claim matches its pool: remember both.
                (Some(entries), last) if entries.matches(claim) => {
                    let unchanged = last.filter(|last| last.has_list_of(claim));
                    let new = Match {
                        claim: Arc::clone(claim),
                        entries: Arc::clone(entries),
                        evaluated: Arc::clone(unchanged.map_or(entries, |last| &last.evaluated)),
                    };
                    self.matches.insert(*vip, new);
                }
                // The edit only removed entries, so there is no replacement to wait for.
                (Some(entries), Some(last)) if last.has_only_lost_entries(claim, entries) => {
                    self.matches.remove(vip);
                }
                // The pool was edited or deleted, and the controller has not caught up.
                (_, Some(last)) => last.restore(claim, &mut state.pools),
                // The speaker started after the edit, and remembers no match. If the claim lists an entry that is
                // gone, add the entries without Service selectors, which the controller is certain to list.
                (Some(entries), None) => {
                    if !listed_entries(claim).all(|name| entries.contains(name)) {
                        let names =
                            Vec::from_iter(listed_entries(claim).chain(entries.unconditional()).cloned());
                        set_list(claim, &names);
                    }
                }
                (None, None) => {}
            }
        }
    }
}

impl Match {
    /// Whether the claim still has the pool and the list of this match.
    fn has_list_of(&self, claim: &ClaimInfo) -> bool {
        self.claim.pool == claim.pool && listed_entries(&self.claim).eq(listed_entries(claim))
    }

    /// Whether every remaining entry has the name and Service selectors that the controller has already evaluated.
    /// The controller can then only shorten the claim's list, so there is no replacement entry to wait for.
    fn has_only_lost_entries(&self, claim: &ClaimInfo, entries: &Entries) -> bool {
        self.has_list_of(claim)
            && entries
                .selectors
                .iter()
                .all(|selector| self.evaluated.selectors.contains(selector))
    }

    /// Points the claim at the entries of this match, and adds them to the snapshot's pool if it lacks them.
    fn restore(&self, claim: &mut Arc<ClaimInfo>, pools: &mut BTreeMap<String, Vec<Advertisement>>) {
        // The claim's pool is deleted or has not arrived yet, so use the pool of the last match.
        if !pools.contains_key(&claim.pool) {
            Arc::make_mut(claim).pool.clone_from(&self.claim.pool);
        }
        let former = self
            .entries
            .advertisements
            .iter()
            .filter(|entry| lists_entry(&self.claim, &entry.name));
        let names: Vec<_> = match pools.get_mut(&claim.pool) {
            Some(pool) => former.map(|entry| find_or_add(pool, entry.clone())).collect(),
            // The election keeps the entries of a deleted pool for a while.
            None => listed_entries(&self.claim).cloned().collect(),
        };
        set_list(claim, &names);
    }
}

/// Returns the name of the pool's entry that differs from `entry` at most in name. Adds one if there is none.
fn find_or_add(pool: &mut Vec<Advertisement>, mut entry: Advertisement) -> String {
    for existing in pool.iter() {
        // Copy the name, so that the comparison covers only the other fields.
        entry.name.clone_from(&existing.name);
        if entry == *existing {
            return entry.name;
        }
    }
    // No real entry's name contains a colon.
    entry.name = format!("former:{}", pool.len());
    pool.push(entry.clone());
    entry.name
}

/// The `layer2` entries that a claim lists for its holders, which are the Services that share the VIP. The same
/// field also names BGP advertisements and nodes, which are skipped.
fn listed_entries(claim: &ClaimInfo) -> impl Iterator<Item = &String> {
    let all = claim.holders.iter().flat_map(|holder| &holder.advertisements);
    all.filter(|name| is_layer2(name))
}

fn lists_entry(claim: &ClaimInfo, name: &str) -> bool {
    listed_entries(claim).any(|listed_name| listed_name == name)
}

/// Replaces the `layer2` entries of each holder that lists any. Its other items stay.
fn set_list(claim: &mut Arc<ClaimInfo>, names: &[String]) {
    let holders = Arc::make_mut(claim).holders.iter_mut();
    for holder in holders.filter(|holder| lists_layer2(&holder.advertisements)) {
        holder.advertisements.retain(|name| !is_layer2(name));
        holder.advertisements.extend_from_slice(names);
    }
}
