//! Tells whether BGP advertises a claim's address, without searching all sessions for each claim.
//!
//! Addresses to which the same BGPAdvertisements apply share one answer, so the table has a row for each such group.
//! For example, the advertisement `all` selects the pool `lan`, and `public` selects only some of its Services. The
//! pool then has two rows per IP family. The address of a public Service is in both groups, and the better row counts.

use std::collections::BTreeMap;

use ferrolb_core::bgp::config::Advertisement;
use ferrolb_core::net::address::Family;
use ferrolb_core::resources::claim::Claim;
use ferrolb_core::resources::selection::bgp_name;
use ferrolb_runtime::index::ObjectKey;

use crate::reconciler::bgp::Coverage;
use crate::reconciler::cache::Cache;

/// The BGP state of each group of addresses. A group without a row is [`Coverage::Uncovered`].
pub(super) struct CoverageTable<'a>(BTreeMap<Group<'a>, Coverage>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Group<'a> {
    family: Family,
    pool: &'a str,
    scope: Scope<'a>,
}

/// Which of a pool's addresses are in a group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope<'a> {
    /// All of them. The advertisements without Service selectors apply.
    WholePool,
    /// Those whose Services the advertisement of this name selects.
    SelectedBy(&'a str),
}

impl<'a> CoverageTable<'a> {
    pub(super) fn new(cache: &'a Cache) -> Self {
        let is_node_ready = |node: &ObjectKey| cache.nodes.get(node).is_some_and(|node| node.is_ready);
        let mut scopes = vec![Scope::WholePool];
        scopes.extend(cache.bgp.names_with_service_selectors().map(Scope::SelectedBy));

        let mut rows = BTreeMap::new();
        for (key, cached) in cache.pools.iter() {
            let pool = key.name.as_str();
            for &scope in &scopes {
                let applies = |advertisement: &Advertisement| {
                    scope.includes(advertisement) && advertisement.pools.includes(pool, &cached.labels)
                };
                for family in Family::ALL {
                    let coverage = cache.bgp.coverage(applies, family, is_node_ready);
                    if coverage != Coverage::Uncovered {
                        rows.insert(Group { family, pool, scope }, coverage);
                    }
                }
            }
        }
        Self(rows)
    }

    /// The best state among the groups that a claim's address is in.
    pub(super) fn of(&self, claim: &Claim) -> Coverage {
        let family = Family::of(claim.spec.address);
        let pool = claim.spec.pool.as_ref().map_or("", |pool| pool.as_str());
        // The claim lists the layer 2 and BGP advertisements that select each of its Services.
        let listed = claim
            .spec
            .holders
            .iter()
            .flat_map(|holder| holder.advertisements.iter());
        let selecting = listed.filter_map(|entry| bgp_name(entry)).map(Scope::SelectedBy);
        let scopes = selecting.chain([Scope::WholePool]);
        let rows = scopes.filter_map(|scope| self.0.get(&Group { family, pool, scope }).copied());
        rows.max().unwrap_or(Coverage::Uncovered)
    }
}

impl Scope<'_> {
    fn includes(self, advertisement: &Advertisement) -> bool {
        match self {
            Self::WholePool => advertisement.service_selectors.is_empty(),
            Self::SelectedBy(name) => advertisement.name == name,
        }
    }
}
