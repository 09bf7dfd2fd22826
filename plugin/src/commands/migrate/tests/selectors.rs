//! Tests of MetalLB's advertisements that select Services.

use super::metallb::resource;
use super::*;

/// A pool with one Service of each kind: labeled `link=fast`, unlabeled, and labeled `link=slow`.
fn migrate(advertisements: &[String]) -> Result<Migration> {
    let labeled = |link| json!({"metadata": {"labels": {"link": link}}});
    let file = [
        resource("IPAddressPool", "home", "{addresses: [10.0.0.0/28]}"),
        advertisements.concat(),
        load_balancer("fast", &["10.0.0.1"], labeled("fast")),
        load_balancer("plain", &["10.0.0.2"], json!({})),
        load_balancer("slow", &["10.0.0.3"], labeled("slow")),
    ];
    convert(&METALLB, &file.concat())
}

#[test]
fn labeled_services_get_one_interface_and_unlabeled_ones_another() {
    let unlabeled = json!({"matchExpressions": [{"key": "link", "operator": "DoesNotExist"}]});
    let mut fast = json!({"interfaces": ["eth1"], "serviceSelectors": [{"matchLabels": {"link": "fast"}}]});
    let mut rest = json!({"interfaces": ["eth0"], "serviceSelectors": [unlabeled]});
    let objects = [("fast", &fast), ("rest", &rest)]
        .map(|(name, spec)| resource("L2Advertisement", name, &spec.to_string()));
    let migration = migrate(&objects).unwrap();
    (fast["name"], rest["name"]) = ("fast".into(), "rest".into());
    assert_eq!(by_pool(&migration, "layer2"), json!({"home": [fast, rest]}));
    assert_keeps_all(&migration, 3);
    assert_eq!(list(migration.coverage.layer2.keys()), "10.0.0.1, 10.0.0.2");
    assert_eq!(reasons(&migration.findings), ["NotAdvertised"]);
    assert_reports(&migration, &["default/slow (NotAdvertised)"]);
}

#[test]
fn a_service_that_only_bgp_selects_depends_on_it() {
    let only = |link| json!({"serviceSelectors": [{"matchLabels": {"link": link}}]});
    let migration = migrate(&[
        resource("L2Advertisement", "l", &only("slow").to_string()),
        resource("BGPAdvertisement", "b", &only("fast").to_string()),
        resource("BGPPeer", "r", "{myASN: 1, peerASN: 2, peerAddress: 192.0.2.1}"),
    ])
    .unwrap();
    assert_eq!(migration.bgp.advertisements[0]["spec"], only("fast"));
    assert_eq!(list(migration.coverage.routes.keys()), "10.0.0.1");
    assert!(!migration.bgp.is_optional);
    assert_reports(&migration, &["plain (NotAdvertised)", "!fast (NotAdvertised)"]);
}

#[test]
fn a_mistyped_selector_is_an_error() {
    let error = migrate(&[resource(
        "L2Advertisement",
        "l",
        "{serviceSelectors: [{link: fast}]}",
    )])
    .unwrap_err();
    assert_has(
        error.to_string(),
        &["serviceSelectors[0]: unknown field \"link\""],
    );
}
