//! Carries what the allocator's object types have no field for: a Service's hints, and when a claim was restored.

use std::collections::BTreeMap;

use ferrolb_core::allocator::{Allocator, Event};
use ferrolb_core::net::address::claim_name;
use ferrolb_core::resources::claim::Claim;
use ferrolb_core::resources::hints::ServiceHints;
use ferrolb_core::time::{Now, Timestamp};
use ferrolb_runtime::index::{Change, ObjectKey};

use super::Input;
use crate::project::KnownService;

/// A change from one of the watches, with the hints of its objects.
pub(crate) enum HintedInput {
    Service(Change<(KnownService, Option<ServiceHints>)>),
    Claim(Change<(Option<Claim>, Option<Timestamp>)>),
    Plain(Input),
}

/// The hints of the cached objects. Most objects have none.
#[derive(Default)]
pub(super) struct Hints {
    services: BTreeMap<ObjectKey, ServiceHints>,
    restored_claims: BTreeMap<ObjectKey, Timestamp>,
}

impl From<Input> for HintedInput {
    fn from(input: Input) -> Self {
        Self::Plain(input)
    }
}

impl Hints {
    /// Stores the hints of a change, and returns the rest of it.
    pub(super) fn absorb(&mut self, input: HintedInput) -> Input {
        match input {
            HintedInput::Service(change) => Input::Service(split(&mut self.services, change)),
            HintedInput::Claim(change) => Input::Claim(split(&mut self.restored_claims, change)),
            HintedInput::Plain(input) => input,
        }
    }

    /// Applies an event about the cached version of an object.
    pub(super) fn apply(&self, allocator: &mut Allocator, event: Event, now: Now) {
        match event {
            Event::ServiceApplied(service) => {
                let key = || ObjectKey::namespaced(service.key.namespace(), service.key.name());
                let hints = find(&self.services, key).cloned().unwrap_or_default();
                allocator.apply_hinted_service(service, hints);
            }
            Event::ClaimApplied(claim) => {
                let key = || ObjectKey::cluster(claim_name(claim.spec.address));
                match find(&self.restored_claims, key) {
                    Some(created) => allocator.apply_restored_claim(claim, *created, now),
                    None => allocator.apply(Event::ClaimApplied(claim), now),
                }
            }
            event => allocator.apply(event, now),
        }
    }
}

/// Builds the key only if there are any hints.
fn find<H>(hints: &BTreeMap<ObjectKey, H>, key: impl FnOnce() -> ObjectKey) -> Option<&H> {
    if hints.is_empty() { None } else { hints.get(&key()) }
}

fn split<V, H>(hints: &mut BTreeMap<ObjectKey, H>, change: Change<(V, Option<H>)>) -> Change<V> {
    match change {
        Change::Apply(key, (value, hint)) => {
            match hint {
                Some(hint) => hints.insert(key.clone(), hint),
                None => hints.remove(&key),
            };
            Change::Apply(key, value)
        }
        Change::Delete(key) => {
            hints.remove(&key);
            Change::Delete(key)
        }
        Change::Reset { objects, unreadable } => {
            hints.retain(|key, _| unreadable.contains(key) && !objects.contains_key(key));
            let objects = objects.into_iter().map(|(key, (value, hint))| {
                hints.extend(hint.map(|hint| (key.clone(), hint)));
                (key, value)
            });
            Change::Reset {
                objects: objects.collect(),
                unreadable,
            }
        }
        Change::Following(is_following) => Change::Following(is_following),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_follow_their_objects() {
        let key = |name: &str| ObjectKey::cluster(name);
        let relist = Change::Reset {
            objects: [(key("b"), ((), None)), (key("c"), ((), Some(4)))].into(),
            unreadable: [key("a")].into(),
        };
        let mut hints = BTreeMap::new();
        for (change, expected) in [
            (Change::Apply(key("a"), ((), Some(1))), vec![1]),
            (Change::Apply(key("b"), ((), Some(2))), vec![1, 2]),
            (relist, vec![1, 4]),
            (Change::Apply(key("a"), ((), None)), vec![4]),
            (Change::Delete(key("c")), vec![]),
        ] {
            split(&mut hints, change);
            assert_eq!(hints.values().copied().collect::<Vec<u8>>(), expected);
        }
    }
}
