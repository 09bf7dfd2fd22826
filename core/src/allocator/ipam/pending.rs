//! Indexes pending Services by what they wait for.
//!
//! Services with the same need share a queue, oldest first, so that freed addresses requeue only as many
//! Services as they can serve.
//!
//! For example, 100 IPv4 Services wait for the full pool `lan`, all in the queue of one [`Need::Pool`]. When two
//! addresses become free, only the two oldest Services get a new allocation decision.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use foldhash::HashMap;

use super::requirements::FamilyNeed;
use crate::k8s::service::ServiceKey;
use crate::net::address::Family;
use crate::resources::pool::PoolName;
use crate::resources::sharing::SharingSpec;
use crate::time::Timestamp;
use crate::util::small::SmallSet;

/// What a Service waits for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// A specific address.
    Address(IpAddr),
    /// Addresses of a pool.
    Pool(PoolName, FamilyNeed),
    /// Addresses of any open pool (one that admits every Service) without a quota.
    Open(FamilyNeed),
    /// An address to share.
    Join(Box<Join>),
}

/// Everything that determines which addresses a Service may share. If the first Service in such a queue
/// cannot be served, none can.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Join {
    /// The Service's sharing key, ports and policy. This field comes first, so that needs sort by sharing key,
    /// which the range queries rely on.
    pub(crate) terms: Arc<SharingSpec>,
    pub(crate) namespace: Arc<str>,
    /// The other namespaces that the Service shares with. `None` allows all.
    pub(crate) sharing_namespaces: Option<BTreeSet<String>>,
    pub(crate) need: FamilyNeed,
    /// The pools to search first: the requested pool, or else the *restricted* pools that admit the Service. A
    /// restricted pool admits only certain Services.
    pub(crate) pools: Vec<PoolName>,
    /// Whether the open pools are searched next.
    pub(crate) then_open: bool,
    /// The addresses that the Service already holds or has a prior right to.
    pub(crate) related: SmallSet<IpAddr>,
}

/// The Services that wait for addresses. Each timestamp is the Service's creation time.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingServices {
    by_need: BTreeMap<Need, BTreeSet<(Timestamp, ServiceKey)>>,
    by_service: HashMap<ServiceKey, (Timestamp, Vec<Need>)>,
}

impl Need {
    /// The pool of a [`Need::Pool`].
    pub(super) fn pool(&self) -> Option<&PoolName> {
        match self {
            Self::Pool(pool, _) => Some(pool),
            Self::Address(_) | Self::Open(_) | Self::Join(_) => None,
        }
    }
}

impl PendingServices {
    /// Replaces a Service's needs. Returns those that it no longer has.
    pub(super) fn insert(&mut self, key: &ServiceKey, since: Timestamp, needs: Vec<Need>) -> Vec<Need> {
        let mut dropped = self.remove(key);
        dropped.retain(|need| !needs.contains(need));
        if needs.is_empty() {
            return dropped;
        }
        for need in &needs {
            let queue = self.by_need.entry(need.clone()).or_default();
            queue.insert((since, key.clone()));
        }
        self.by_service.insert(key.clone(), (since, needs));
        dropped
    }

    /// Removes a Service and returns its needs.
    pub(super) fn remove(&mut self, key: &ServiceKey) -> Vec<Need> {
        self.suspend(key);
        let before = self.by_service.remove(key);
        before.map(|(_, needs)| needs).unwrap_or_default()
    }

    /// Takes a Service out of the queues while it awaits a new decision, so that further free addresses go to the
    /// Services behind it. Its needs stay in `by_service`, so that [`Self::insert`] can report which ones the
    /// decision dropped.
    pub(super) fn suspend(&mut self, key: &ServiceKey) {
        let Some((since, needs)) = self.by_service.get(key) else {
            return;
        };
        let place = (*since, key.clone());
        for need in needs {
            if let Some(queue) = self.by_need.get_mut(need) {
                queue.remove(&place);
                if queue.is_empty() {
                    self.by_need.remove(need);
                }
            }
        }
    }

    /// The `count` oldest Services with a need.
    pub(super) fn first(&self, need: &Need, count: u128) -> Vec<ServiceKey> {
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let queue = self.by_need.get(need).into_iter().flatten();
        queue.take(count).map(|(_, key)| key.clone()).collect()
    }

    /// The Services of a namespace with a need.
    pub(super) fn of_namespace<'a>(
        &'a self,
        need: &Need,
        namespace: &'a str,
    ) -> impl Iterator<Item = &'a ServiceKey> {
        let queue = self.by_need.get(need).into_iter().flatten();
        let keys = queue.map(|(_, key)| key);
        keys.filter(move |key| key.namespace() == namespace)
    }

    /// Like [`Self::first`], but with at most `room(namespace)` Services of each namespace.
    pub(super) fn first_with_room(
        &self,
        need: &Need,
        count: u128,
        room: impl Fn(&str) -> u32,
    ) -> Vec<ServiceKey> {
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let mut rooms: BTreeMap<&str, u32> = BTreeMap::new();
        let mut found = Vec::new();
        for (_, key) in self.by_need.get(need).into_iter().flatten() {
            if found.len() >= count {
                break;
            }
            let namespace = key.namespace();
            let left = rooms.entry(namespace).or_insert_with(|| room(namespace));
            if *left > 0 {
                *left -= 1;
                found.push(key.clone());
            }
        }
        found
    }

    /// The pending requests to share an address that have this sharing key.
    pub(super) fn joins(&self, key: &str) -> impl Iterator<Item = &Join> {
        self.joins_from(Some(key))
            .take_while(move |join| join.terms.key.as_deref() == Some(key))
    }

    /// The sharing needs that require both families.
    pub(super) fn joins_of_both(&self) -> impl Iterator<Item = &Join> {
        self.joins_from(None).filter(|join| join.need == FamilyNeed::Both)
    }

    /// The sharing needs in sort order, starting at a sharing key. `None` starts at the beginning.
    fn joins_from(&self, key: Option<&str>) -> impl Iterator<Item = &Join> {
        // The lowest possible value with this key.
        let first = Join {
            terms: Arc::new(SharingSpec {
                key: key.map(str::to_owned),
                ..SharingSpec::default()
            }),
            namespace: "".into(),
            sharing_namespaces: None,
            need: FamilyNeed::One(Family::V4),
            pools: Vec::new(),
            then_open: false,
            related: SmallSet::default(),
        };
        let from = self.by_need.range(Need::Join(Box::new(first))..);
        from.filter_map(|(need, _)| match need {
            Need::Join(join) => Some(&**join),
            Need::Address(_) | Need::Pool(..) | Need::Open(_) => None,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_service.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> ServiceKey {
        ServiceKey::new("default", name)
    }

    fn mk_need(pool: &str) -> Need {
        Need::Pool(pool.into(), FamilyNeed::One(Family::V4))
    }

    #[test]
    fn new_needs_replace_the_old_ones_and_no_empty_queue_stays() {
        let mut waiting = PendingServices::default();
        waiting.insert(&key("a"), Timestamp(1), vec![mk_need("p"), mk_need("q")]);
        waiting.insert(&key("a"), Timestamp(1), vec![mk_need("q")]);
        assert_eq!(waiting.first(&mk_need("p"), 1), []);
        assert_eq!(waiting.first(&mk_need("q"), 1), [key("a")]);
        assert_eq!(waiting.by_service.len(), 1);
        waiting.insert(&key("a"), Timestamp(1), Vec::new());
        assert!(waiting.is_empty());
        assert!(waiting.by_need.is_empty());
    }
}
