//! Answers from the cache whether clients can reach a claim's address, and why not.
//!
//! The rules are in [`ferrolb_core::serving`]; this module collects their inputs. The `stored` arguments are the
//! reason of the `Announced` condition that the claim has now.
//!
//! For example, a claim's pool has no layer 2 advertisement, but a BGPAdvertisement selects it. The address is
//! *served* while any working speaker has a session that carries this advertisement. Otherwise its [`Coverage`], or
//! BGP state, is `Down`, and the claim should have the reason `NoBGPSession`.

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

/// The cache, with the BGP state of every pool computed once for all claims.
pub(in crate::reconciler) struct View<'a> {
    pub(super) cache: &'a Cache,
    /// Whether BGP advertises each scope. A scope without an entry is [`Coverage::Uncovered`].
    coverage: BTreeMap<Scope<'a>, Coverage>,
    /// The pools that another program advertises.
    external: BTreeSet<&'a str>,
}

/// A group of addresses to which the same BGPAdvertisements apply, so that its BGP state is computed only once.
///
/// Advertisements without Service selectors apply to a whole pool, and together form one scope per IP family. An
/// advertisement with Service selectors applies to only some addresses, so it forms a scope of its own.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Scope<'a> {
    family: Family,
    pool: &'a str,
    /// The name of an advertisement with Service selectors, or `None` for all advertisements without any.
    advertisement: Option<&'a str>,
}

impl<'a> View<'a> {
    pub(in crate::reconciler) fn new(cache: &'a Cache) -> Self {
        let mut coverage = BTreeMap::new();
        let is_node_ready = |node: &ObjectKey| cache.nodes.get(node).is_some_and(|node| node.is_ready);
        for (key, pool) in cache.pools.iter() {
            let labels = &pool.labels;
            // Only the family of these addresses matters.
            for address in [
                IpAddr::V4(Ipv4Addr::UNSPECIFIED),
                IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            ] {
                // Each advertisement with Service selectors is a scope of its own. `None` is the scope of all
                // others.
                for name in cache.bgp.names_with_service_selectors().map(Some).chain([None]) {
                    let applies = |advertisement: &Advertisement| {
                        let is_in_scope = match name {
                            Some(name) => advertisement.name == name,
                            None => advertisement.service_selectors.is_empty(),
                        };
                        is_in_scope && advertisement.pools.includes(&key.name, labels)
                    };
                    let found = cache.bgp.coverage(applies, address, is_node_ready);
                    if found != Coverage::Uncovered {
                        let scope = Scope {
                            family: Family::of(address),
                            pool: &key.name,
                            advertisement: name,
                        };
                        coverage.insert(scope, found);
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
        let coverage = self.coverage(claim);
        let mut address = Address::default();
        address.has_layer2 = has_layer2(claim);
        address.has_bgp = coverage != Coverage::Uncovered;
        address.is_external = claim
            .spec
            .pool
            .as_ref()
            .is_some_and(|pool| self.external.contains(pool.as_str()));
        // Whether a host outside the cluster already had the address.
        address.is_in_use = claim.is_in_use_elsewhere();
        address.reported = stored;
        // The controller does not watch endpoints, so it cannot judge single nodes. One imaginary node stands for
        // all: it is the owner if any node is, and has a BGP session if any node has.
        let mut node = Node::default();
        node.is_owner = claim.has_owner;
        node.has_session = match coverage {
            Coverage::Unknown => None,
            Coverage::Advertised => Some(true),
            Coverage::Uncovered | Coverage::Down => Some(false),
        };
        // The claim may name an owner that has died. Any live speaker would remove it, so this matters only if all
        // speakers are down. While that is unknown, keep what the claim's condition says.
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

    /// The BGP state of a claim's address. The address can be in several scopes, and the best state counts.
    fn coverage(&self, claim: &Claim) -> Coverage {
        let pool = claim.spec.pool.as_ref().map_or("", |pool| pool.as_str());
        // The claim lists the advertisements that select each of its Services. Look up their scopes, and the
        // pool-wide scope `None`. A layer 2 entry also maps to `None`, which is a harmless duplicate.
        let listed = claim
            .spec
            .holders
            .iter()
            .flat_map(|holder| holder.advertisements.iter());
        let names = listed.map(|entry| bgp_name(entry)).chain([None]);
        let family = Family::of(claim.spec.address);
        let scopes = names.map(|advertisement| Scope {
            family,
            pool,
            advertisement,
        });
        let found = scopes.filter_map(|scope| self.coverage.get(&scope).copied());
        found.max().unwrap_or(Coverage::Uncovered)
    }
}

fn has_layer2(claim: &Claim) -> bool {
    let mut holders = claim.spec.holders.iter();
    holders.any(|holder| lists_layer2(&holder.advertisements))
}
