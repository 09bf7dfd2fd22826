//! Tests that the derived counts and indexes follow the address states.

use std::time::Duration;

use super::*;
use crate::k8s::object::{ResourceVersion, Uid};
use crate::k8s::selector::Labels;
use crate::k8s::service::TrafficPolicy;
use crate::net::address::Family;
use crate::resources::claim::{Claim, ClaimSpec, ClaimState, Holder};
use crate::resources::pool::allocation::Allocation;
use crate::resources::pool::{Pool, PoolSpec, Sharing};
use crate::time::Timestamp;

fn key(name: &str) -> ServiceKey {
    ServiceKey::new("default", name)
}

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

fn mk_layout(addresses: &[&str]) -> Layout {
    let pool = Pool {
        name: "pool".into(),
        uid: Uid::from("uid"),
        resource_version: ResourceVersion::from("1"),
        created: Timestamp(0),
        spec: PoolSpec {
            addresses: addresses.iter().map(|text| (*text).to_owned()).collect(),
            exclude: Vec::new(),
            auto_assign: true,
            detects_conflicts: false,
            avoid_buggy_ips: false,
            quarantine: Duration::ZERO,
            allocation: Allocation::default(),
            sharing: Sharing::default(),
            advertisements: [].into(),
        },
        unreadable: None,
        status: None,
    };
    Layout::compile([&pool])
}

fn mk_table(addresses: &[&str]) -> AddressTable {
    let mut table = AddressTable::default();
    table.set_layout(mk_layout(addresses));
    table
}

fn mk_claim(address: &str, holder: Option<&str>, last: Option<&str>) -> Claim {
    let holders = holder.map(|name| Holder {
        service: key(name),
        uid: Uid::from(name),
        ports: Vec::new(),
        traffic_policy: TrafficPolicy::Cluster,
        sharing_key: None,
        selector: Labels::new(),
        advertisements: [].into(),
    });
    Claim {
        uid: Uid::from("claim"),
        resource_version: ResourceVersion::from("1"),
        spec: ClaimSpec {
            address: ip(address),
            reserved: false,
            reserved_for: Vec::new(),
            pool: Some("pool".into()),
            state: Some(ClaimState::Held),
            state_since: None,
            held_by: None,
            last_holder: last.map(key),
            detects_conflicts: false,
            holders: holders.into_iter().collect(),
        },
        has_owner: false,
        subnet: None,
        conflict: None,
    }
}

/// (total, assigned, quarantined, available) of the IPv4 addresses of the pool.
fn counts(table: &AddressTable) -> (i64, i64, i64, i64) {
    let (v4, _) = table.capacity(&"pool".into());
    (v4.total, v4.assigned, v4.quarantined, v4.available)
}

#[test]
fn an_address_counts_once_from_granted_to_free() {
    let mut table = mk_table(&["10.0.0.0/30"]);
    let (pool, address) = (PoolName::from("pool"), ip("10.0.0.0"));
    assert_eq!(counts(&table), (4, 0, 0, 4));
    table.update(address, |state| {
        state.add_holder(&key("a"), &pool, Arc::default());
    });
    assert_eq!(counts(&table), (4, 1, 0, 3), "granted");
    table.update(address, |state| {
        state.claim = Some(mk_claim("10.0.0.0", Some("a"), None).into());
    });
    assert_eq!(counts(&table), (4, 1, 0, 3), "claimed");
    table.update(address, |state| state.drop_holder(&key("a")));
    assert_eq!(counts(&table), (4, 1, 0, 3), "dropped, but still in the claim");
    table.update(address, |state| {
        state.claim = Some(mk_claim("10.0.0.0", None, Some("a")).into());
    });
    assert_eq!(counts(&table), (4, 0, 1, 3), "quarantined");
    assert!(table.addresses_of(&key("a")).eq([address]));
    table.update(address, |state| state.claim = None);
    assert_eq!(counts(&table), (4, 0, 0, 4), "free");
    assert_eq!(table.addresses_of(&key("a")).next(), None);
    assert_eq!(table.len(), 0);
}

#[test]
fn the_lowest_free_address_is_found_again_after_it_was_used() {
    let mut table = mk_table(&["10.0.0.2/31", "10.0.0.0/31"]);
    let pool = PoolName::from("pool");
    let mut taken = Vec::new();
    while let Some(address) = table.first_free(&pool, Family::V4) {
        table.update(address, |state| {
            state.add_holder(&key("a"), &pool, Arc::default());
        });
        taken.push(address);
    }
    assert_eq!(
        taken,
        ["10.0.0.2", "10.0.0.3", "10.0.0.0", "10.0.0.1"].map(ip),
        "as listed"
    );
    table.update(ip("10.0.0.0"), |state| state.drop_holder(&key("a")));
    table.update(ip("10.0.0.3"), |state| state.drop_holder(&key("a")));
    assert_eq!(table.first_free(&pool, Family::V4), Some(ip("10.0.0.3")));
    assert_eq!(table.first_free(&pool, Family::V6), None);
}

#[test]
fn pinning_marks_nothing_dirty() {
    let mut table = mk_table(&["10.0.0.0/31"]);
    let (pool, address) = (PoolName::from("pool"), ip("10.0.0.0"));
    table.update(address, |state| {
        state.add_holder(&key("a"), &pool, Arc::default());
    });
    let changes = table.take_dirty();
    assert_eq!(changes.addresses, BTreeSet::from([address]));
    assert_eq!(changes.pools, BTreeSet::from([pool]));
    table.set_pinned(address, true);
    table.set_pinned(address, false);
    let changes = table.take_dirty();
    assert_eq!((changes.addresses.len(), changes.pools.len()), (0, 0));
}

#[test]
fn unpinning_frees_an_unused_address() {
    let mut table = mk_table(&["10.0.0.0/31"]);
    let (pool, address) = (PoolName::from("pool"), ip("10.0.0.0"));
    table.update(address, |state| {
        state.add_holder(&key("a"), &pool, Arc::default());
    });
    table.set_pinned(address, true);
    table.update(address, |state| state.drop_holder(&key("a")));
    assert_eq!(counts(&table), (2, 0, 1, 1), "pinned");
    table.take_dirty();
    assert!(table.set_pinned(address, false));
    assert_eq!(counts(&table), (2, 0, 0, 2));
    let changes = table.take_dirty();
    assert_eq!(changes.addresses, BTreeSet::from([address]));
}

#[test]
fn addresses_removed_from_a_pool_are_not_counted() {
    let mut table = mk_table(&["10.0.0.0/30"]);
    let pool = PoolName::from("pool");
    for address in ["10.0.0.0", "10.0.0.3"] {
        table.update(ip(address), |state| {
            state.add_holder(&key("a"), &pool, Arc::default());
        });
    }
    table.set_layout(mk_layout(&["10.0.0.2/31"]));
    assert_eq!(counts(&table), (2, 1, 0, 1));
    table.set_layout(mk_layout(&["10.0.0.0/29"]));
    assert_eq!(counts(&table), (8, 2, 0, 6));
    assert_eq!(table.first_free(&pool, Family::V4), Some(ip("10.0.0.1")));
}
