//! A change of address is recorded with its time and cause.

use ferrolb_core::resources::claim::Conflict;
use ferrolb_core::resources::request::AddressRequest;

use crate::hinted::{Cluster, MINUTE};
use crate::objects::{ip, key, mk_pool, mk_reservation, mk_sharer};

/// Two Services that share 10.0.0.0, and a spare pool.
fn cluster() -> Cluster {
    let mut pool = mk_pool("a", &["10.0.0.0/30"]);
    pool.spec.detects_conflicts = true;
    let mut cluster = Cluster::with([pool, mk_pool("b", &["10.0.1.0/30"])]);
    cluster.create(mk_sharer("other", "k", 81), &[]);
    cluster.create(mk_sharer("web", "k", 80), &[]);
    cluster
}

fn assert_cause(reason: &str, message: &str, change: impl FnOnce(&mut Cluster)) {
    let mut cluster = cluster();
    let before = cluster.now.wall;
    change(&mut cluster);
    // Covers a deleted pool's grace period and the default quarantine.
    cluster.run(2 * MINUTE);
    let condition = &cluster.renumbered[&key("web")];
    assert_eq!(condition.reason, reason, "{condition:?}");
    assert_eq!(condition.message, format!("Changed from 10.0.0.0 to {message}."));
    assert!((before..cluster.now.wall).contains(&condition.since));
    cluster.assert_steady();
}

#[test]
fn names_changes_of_pools_and_claims() {
    assert_cause(
        "AddressNotInPool",
        "10.0.1.0: no pool contains 10.0.0.0",
        |cluster| {
            cluster.api.delete_pool("a");
        },
    );
    assert_cause(
        "NotAdmitted",
        "10.0.1.0: pool a does not admit the Service",
        |cluster| {
            cluster.api.edit_pool("a", |pool| {
                pool.spec.allocation.namespaces = ["other".to_owned()].into();
            });
        },
    );
    assert_cause(
        "AddressReserved",
        "10.0.0.3: 10.0.0.3 is reserved for the Service",
        |cluster| {
            cluster.api.create_claim(mk_reservation("10.0.0.3", &["web"]));
        },
    );
    assert_cause(
        "AddressConflict",
        "10.0.0.1: a host outside the cluster uses 10.0.0.0",
        |cluster| {
            cluster
                .api
                .edit_claim(ip("10.0.0.0"), |claim| claim.conflict = Some(Conflict::InUse));
        },
    );
}

#[test]
fn names_changes_of_the_service() {
    let message = "10.0.0.2: 10.0.0.0 does not match the requested address, pool or IP families";
    assert_cause("RequestChanged", message, |cluster| {
        cluster.edit("web", |web| {
            web.request.addresses = AddressRequest::parse(Some("10.0.0.2"), None);
        });
    });
    let message = "10.0.0.1: the Service can no longer share 10.0.0.0 with default/other";
    assert_cause("SharingRefused", message, |cluster| {
        cluster.edit("web", |web| web.request.sharing_key = None);
    });
}
