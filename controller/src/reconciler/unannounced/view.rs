//! Answers from the cache whether clients can reach a claim's address, and why not.
//!
//! The controller watches no endpoints, so it cannot tell which nodes should serve an address. It knows whether the
//! claim names an owner, whether any speaker works, and whether any BGP session carries the address's advertisements.
//! This module collects those facts, and [`Address::overall_verdict`] draws the conclusion.
//!
//! For example, a claim's pool has no layer 2 advertisement, but a BGPAdvertisement selects it. The address is served
//! while any working speaker has a session that carries this advertisement. Otherwise the claim should have the reason
//! `NoBGPSession`.
//!
//! Each `stored` argument is the reason that the claim's `Announced` condition has now ([`View::stored_reason`]).

use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_core::net::address::claim_name;
use ferrolb_core::reason::Unannounced;
use ferrolb_core::resources::claim::{Claim, ClaimState};
use ferrolb_core::resources::selection::lists_layer2;
use ferrolb_core::serving::{Address, Owner, Verdict};
use ferrolb_crds::convert::claim::ANNOUNCED;
use ferrolb_runtime::index::ObjectKey;

use super::coverage::CoverageTable;
use crate::reconciler::bgp::Coverage;
use crate::reconciler::cache::Cache;

/// The cache, with the facts about pools computed once for all claims.
pub(in crate::reconciler) struct View<'a> {
    pub(super) cache: &'a Cache,
    coverage: CoverageTable<'a>,
    /// The pools that another program advertises.
    external_pools: BTreeSet<&'a str>,
}

impl<'a> View<'a> {
    pub(in crate::reconciler) fn new(cache: &'a Cache) -> Self {
        let external = cache
            .pools
            .iter()
            .filter(|(_, pool)| pool.is_advertised_externally);
        Self {
            cache,
            coverage: CoverageTable::new(cache),
            external_pools: external.map(|(key, _)| key.name.as_str()).collect(),
        }
    }

    /// The reason of the claim's `Announced` condition, unless that is absent or true.
    pub(in crate::reconciler) fn stored_reason(&self, claim: &ObjectKey) -> Option<Unannounced> {
        let cached = self.cache.claims.get(claim)?.as_ref()?;
        let found = cached
            .conditions
            .iter()
            .find(|condition| condition.type_ == ANNOUNCED && condition.status != "True")?;
        Some(Unannounced::from_code(&found.reason))
    }

    /// The current state of a claim's address. `None` if no Service should be reachable there.
    fn verdict(&self, claim: &Claim, stored: Option<Unannounced>) -> Option<Verdict> {
        // The address is allocated to no Service, or is being released or quarantined.
        if claim.is_vacant() || claim.spec.state.is_some_and(|state| state != ClaimState::Held) {
            return None;
        }
        let coverage = self.coverage.of(claim);
        let mut address = Address::default();
        address.has_layer2 = has_layer2(claim);
        address.has_bgp = coverage != Coverage::Uncovered;
        address.is_external = self.is_external(claim);
        address.is_in_use = claim.is_in_use_elsewhere();
        address.reported = stored;
        let has_session = match coverage {
            Coverage::Unknown => None,
            Coverage::Advertised => Some(true),
            Coverage::Uncovered | Coverage::Down => Some(false),
        };
        Some(address.overall_verdict(self.owner(claim, stored), has_session))
    }

    /// The state of the owner that a claim names. Any working speaker would remove a dead owner from the claim, so the
    /// owner counts as down only if all speakers are.
    fn owner(&self, claim: &Claim, stored: Option<Unannounced>) -> Owner {
        if !claim.has_owner {
            return Owner::Absent;
        }
        // While the state of the speakers is unknown, keep what the claim's condition says.
        let were_speakers_down = stored == Some(Unannounced::NoSpeakerReady);
        if self.cache.speakers_down.unwrap_or(were_speakers_down) {
            Owner::Down
        } else {
            Owner::Working
        }
    }

    fn is_external(&self, claim: &Claim) -> bool {
        let pool = claim.spec.pool.as_ref();
        pool.is_some_and(|pool| self.external_pools.contains(pool.as_str()))
    }

    /// Whether clients can reach a claim's address; `None` until the BGP lists are complete.
    pub(in crate::reconciler) fn is_served(
        &self,
        claim: &Claim,
        stored: Option<Unannounced>,
    ) -> Option<bool> {
        self.verdict(claim, stored)
            .map_or(Some(false), |verdict| verdict.is_served)
    }

    /// The reason that the claim's condition should have.
    pub(super) fn wanted_reason(&self, claim: &Claim, stored: Option<Unannounced>) -> Option<Unannounced> {
        self.verdict(claim, stored)?.reason
    }

    /// The claim of an address and its stored reason.
    pub(super) fn lookup(&self, address: IpAddr) -> Option<(&'a Claim, Option<Unannounced>)> {
        let key = ObjectKey::cluster(claim_name(address));
        let cached = self.cache.claims.get(&key)?.as_ref()?;
        Some((&cached.claim, self.stored_reason(&key)))
    }

    /// Whether a speaker has dealt with the address: the claim's status has an owner, a conflict, or a speaker's
    /// reason for not announcing it.
    pub(super) fn is_reported(&self, address: IpAddr) -> bool {
        self.lookup(address).is_some_and(|(claim, stored)| {
            claim.has_owner || claim.conflict.is_some() || stored.is_some_and(Unannounced::is_from_speaker)
        })
    }
}

fn has_layer2(claim: &Claim) -> bool {
    let mut holders = claim.spec.holders.iter();
    holders.any(|holder| lists_layer2(&holder.advertisements))
}
