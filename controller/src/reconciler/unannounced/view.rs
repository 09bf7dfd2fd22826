//! Collects what the cache knows about a claim's address, for [`ferrolb_core::serving`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ferrolb_core::bgp::config::Advertisement;
use ferrolb_core::net::address::{Family, claim_name};
use ferrolb_core::reason::{Reason, Unannounced};
use ferrolb_core::resources::claim::{Claim, ClaimState};
use ferrolb_core::resources::selection::{bgp_name, lists_layer2};
use ferrolb_core::serving::{Address, Node, Verdict};
use ferrolb_crds::convert::claim::ANNOUNCED;
use ferrolb_runtime::index::ObjectKey;

use crate::reconciler::bgp::Coverage;
use crate::reconciler::cache::Cache;

/// The cluster at the time of one plan.
pub(in crate::reconciler) struct View<'a> {
    pub(super) cache: &'a Cache,
    /// By IP family, pool and advertisement, where `None` stands for all without Service selectors.
    /// Omits what is uncovered.
    coverage: BTreeMap<(Family, &'a str, Option<&'a str>), Coverage>,
    /// The pools that another program advertises.
    external: BTreeSet<&'a str>,
}

impl<'a> View<'a> {
    pub(in crate::reconciler) fn new(cache: &'a Cache) -> Self {
        let mut coverage = BTreeMap::new();
        let is_node_ready = |node: &ObjectKey| cache.nodes.get(node).is_some_and(|node| node.is_ready);
        for (key, pool) in cache.pools.iter() {
            let labels = &pool.labels;
            for address in [
                IpAddr::V4(Ipv4Addr::UNSPECIFIED),
                IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            ] {
                for name in cache.bgp.selective().map(Some).chain([None]) {
                    let applies = |it: &Advertisement| {
                        it.pools.includes(&key.name, labels)
                            && name.map_or(it.service_selectors.is_empty(), |name| name == it.name)
                    };
                    let found = cache.bgp.coverage(applies, address, is_node_ready);
                    if found != Coverage::Uncovered {
                        coverage.insert((Family::of(address), key.name.as_str(), name), found);
                    }
                }
            }
        }
        let external = cache
            .pools
            .iter()
            .filter(|(_, pool)| pool.is_advertised_externally);
        Self {
            cache,
            coverage,
            external: external.map(|(key, _)| key.name.as_str()).collect(),
        }
    }

    pub(in crate::reconciler) fn stored_reason(&self, claim: &ObjectKey) -> Option<Unannounced> {
        let mut conditions = self.cache.claims.get(claim)?.as_ref()?.conditions.iter();
        let found =
            conditions.find(|condition| condition.type_ == ANNOUNCED && condition.status != "True")?;
        Some(Unannounced::from_code(&found.reason))
    }

    /// The state of a claim's address, regardless of the timeout. `None` if no Service should be reachable there.
    fn verdict(&self, claim: &Claim, stored: Option<Unannounced>) -> Option<Verdict> {
        if claim.is_vacant() || claim.spec.state.is_some_and(|state| state != ClaimState::Held) {
            return None;
        }
        let coverage = self.coverage(claim);
        let mut address = Address::default();
        address.has_layer2 = has_layer2(claim);
        address.has_bgp = coverage != Coverage::Uncovered;
        address.is_external = claim
            .spec
            .pool
            .as_ref()
            .is_some_and(|pool| self.external.contains(pool.as_str()));
        address.is_in_use = claim.is_in_use_elsewhere();
        address.reported = stored;
        // The controller does not watch endpoints, so the node that is best placed stands for all.
        let mut node = Node::default();
        node.is_owner = claim.has_owner;
        node.has_session = (coverage != Coverage::Unknown).then_some(coverage == Coverage::Advertised);
        // Any live speaker removes a dead owner, so the name can be stale only if all speakers are down.
        let was_down = stored == Some(Unannounced::NoSpeakerReady);
        let is_stale = claim.has_owner && self.cache.speakers_down.unwrap_or(was_down);
        node.outage = is_stale.then_some(Reason::SpeakerDown);
        Some(address.verdict(&[node]))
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
    pub(super) fn current_reason(&self, claim: &Claim, stored: Option<Unannounced>) -> Option<Unannounced> {
        self.verdict(claim, stored)?.reason
    }

    /// The claim of an address and its stored reason.
    pub(super) fn lookup(&self, address: IpAddr) -> Option<(&'a Claim, Option<Unannounced>)> {
        let key = ObjectKey::cluster(claim_name(address));
        Some((
            &self.cache.claims.get(&key)?.as_ref()?.claim,
            self.stored_reason(&key),
        ))
    }

    /// Whether a speaker has written an owner or a cause.
    pub(super) fn is_reported(&self, address: IpAddr) -> bool {
        self.lookup(address).is_some_and(|(claim, stored)| {
            claim.has_owner || claim.conflict.is_some() || stored.is_some_and(Unannounced::is_from_speaker)
        })
    }

    fn coverage(&self, claim: &Claim) -> Coverage {
        let pool = claim.spec.pool.as_ref().map_or("", |pool| pool.as_str());
        let listed = claim.spec.holders.iter().flat_map(|it| it.advertisements.iter());
        let names = listed.map(|it| bgp_name(it)).chain([None]);
        let family = Family::of(claim.spec.address);
        let found = names.filter_map(|name| self.coverage.get(&(family, pool, name)).copied());
        found.max().unwrap_or(Coverage::Uncovered)
    }
}

fn has_layer2(claim: &Claim) -> bool {
    let mut holders = claim.spec.holders.iter();
    holders.any(|holder| lists_layer2(&holder.advertisements))
}
