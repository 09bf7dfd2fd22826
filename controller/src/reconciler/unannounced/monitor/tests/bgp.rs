//! Tests the conditions of addresses that BGP covers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::reason::Unannounced;
use ferrolb_crds::convert::claim::ANNOUNCED;
use ferrolb_crds::pool::AddressPool;
use ferrolb_crds::{BGPAdvertisement, convert};
use ferrolb_runtime::index::{Change, ObjectKey};
use serde_json::{Value, json};

use super::{Cluster, NOTHING, VIP, owned, reported};
use crate::bgp::{BgpChange, PodState, Report};
use crate::reconciler::bgp::BgpCache;
use crate::reconciler::update::{CachedNode, CachedPool};

const DOWN: [&str; 2] = ["192.0.2.1 [NoBGPSession]", "web [NoBGPSession] NoBGPSession"];
const RECOVERED: [&str; 2] = ["192.0.2.1 []", "web [] Announced"];

fn mk_list<V>(name: &str, value: V) -> Change<V> {
    Change::Reset {
        objects: BTreeMap::from([(ObjectKey::cluster(name), value)]),
        unreadable: BTreeSet::new(),
    }
}

impl Cluster {
    /// The address is in a pool with these layer 2 entries. There is no peer yet.
    pub(super) fn with_pool(layer2: &[&'static str], status: Value) -> Self {
        let mut cluster = Self::new(json!({}));
        cluster.layer2 = layer2.to_vec();
        cluster.set_claim(VIP, status);
        cluster.label_pool("yes");
        cluster
    }

    /// Like [`Self::with_pool`], with an established session.
    fn advertising(layer2: &[&'static str], status: Value) -> Self {
        let mut cluster = Self::with_pool(layer2, status);
        cluster.add_bgp();
        cluster
    }

    fn label_pool(&mut self, routed: &str) {
        let object = json!({
            "metadata": {"name": "home", "labels": {"routed": routed}}, "spec": {"addresses": [VIP]},
        });
        let object: AddressPool = serde_json::from_value(object).unwrap();
        self.cache
            .pools
            .apply(ObjectKey::cluster("home"), CachedPool::new(&object));
    }

    fn add_peer(&mut self) {
        let router = IpAddr::from([192, 0, 2, 254]);
        self.cache.bgp.absorb(BgpChange::Peers([router].into()));
    }

    pub(super) fn add_bgp(&mut self) {
        self.add_advertisement(json!({"poolSelectors": [{"matchLabels": {"routed": "yes"}}]}));
    }

    fn add_advertisement(&mut self, spec: Value) {
        self.add_peer();
        let object = BGPAdvertisement::new("routed", serde_json::from_value(spec).unwrap());
        let advertisement = convert::bgp::advertisement(&object).unwrap();
        self.cache
            .bgp
            .absorb(BgpChange::Advertisements(mk_list("routed", Some(advertisement))));
        self.set_session(Some("speaker"), "IPv4");
        self.set_pod("speaker", true);
    }

    fn set_session(&mut self, pod: Option<&str>, family: &str) {
        self.set_report(pod, family, false);
    }

    fn set_report(&mut self, pod: Option<&str>, family: &str, lacks_session: bool) {
        let sessions = json!([{
            "peer": "router", "address": "192.0.2.254", "state": "Established", "families": [family], "routes": 1,
            "advertisements": ["routed"],
        }]);
        let report = Report {
            pod: pod.map(str::to_owned),
            sessions: serde_json::from_value(sessions).unwrap(),
            lacks_session,
        };
        self.cache.bgp.absorb(BgpChange::Reports(mk_list("n1", report)));
    }

    pub(super) fn set_pod(&mut self, name: &str, is_ready: bool) {
        let state = if is_ready {
            PodState::Ready
        } else {
            PodState::Unready
        };
        self.cache.bgp.absorb(BgpChange::Pods(mk_list(name, state)));
    }
}

#[test]
fn an_advertised_address_needs_no_owner() {
    for layer2 in [&[][..], &["default"]] {
        let mut cluster = Cluster::advertising(layer2, json!({}));
        assert_eq!(cluster.run(600), NOTHING);
        assert!(cluster.reasons.is_empty());
    }
}

#[test]
fn reports_a_lasting_loss_of_all_sessions_once_and_clears_it() {
    let mut cluster = Cluster::advertising(&[], json!({}));
    for (family, seconds) in [("IPv6", 10), ("IPv4", 1), ("IPv6", 10)] {
        cluster.set_session(Some("speaker"), family);
        assert_eq!(cluster.run(seconds), NOTHING);
    }
    assert_eq!(cluster.run(600), DOWN);
    assert_eq!(cluster.reasons, [Unannounced::NoBGPSession]);
    cluster.set_session(Some("speaker"), "IPv4");
    assert_eq!(cluster.run(600), RECOVERED);
    assert!(cluster.reasons.is_empty());
}

#[test]
fn a_session_counts_only_while_its_pod_is_ready() {
    for (pod, is_ready) in [("speaker", false), ("successor", true)] {
        let mut cluster = Cluster::advertising(&[], json!({}));
        cluster.set_pod(pod, is_ready);
        assert_eq!(cluster.run(60), DOWN);
        cluster.set_session(None, "IPv4");
        assert_eq!(cluster.run(60), RECOVERED, "a speaker outside a pod is trusted");
    }
}

#[test]
fn a_speaker_that_is_unready_for_one_session_serves_the_others_while_it_runs() {
    for (state, node_ready, lacks_session, expected) in [
        (PodState::Unready, "True", true, &NOTHING[..]),
        (PodState::Unready, "True", false, &DOWN[..]),
        (PodState::Unready, "Unknown", true, &DOWN[..]),
        (PodState::Stopped, "True", true, &DOWN[..]),
    ] {
        let mut cluster = Cluster::advertising(&[], json!({}));
        let conditions = json!([{"type": "Ready", "status": node_ready}]);
        let node = json!({"metadata": {"name": "n1"}, "status": {"conditions": conditions}});
        let node = CachedNode::new(&serde_json::from_value(node).unwrap());
        cluster.cache.nodes.apply(ObjectKey::cluster("n1"), node);
        cluster.set_report(Some("speaker"), "IPv4", lacks_session);
        cluster
            .cache
            .bgp
            .absorb(BgpChange::Pods(mk_list("speaker", state)));
        assert_eq!(
            cluster.run(60),
            expected,
            "{state:?} {node_ready} {lacks_session}"
        );
    }
}

#[test]
fn updates_the_service_once_a_speaker_removes_its_diagnosis_from_before_bgp() {
    for (family, expected) in [("IPv4", &RECOVERED[1..]), ("IPv6", &DOWN[..])] {
        let mut cluster = Cluster::with_pool(&[], reported(ANNOUNCED, "False", "NoAdvertisement"));
        assert_eq!(cluster.run(60), ["web [NoAdvertisement] NoAdvertisement"]);
        cluster.add_bgp();
        cluster.set_session(Some("speaker"), family);
        cluster.set_claim(VIP, json!({}));
        assert_eq!(cluster.run(60), expected);
    }
}

#[test]
fn a_layer2_diagnosis_of_an_advertised_address_stays_on_the_claim() {
    let mut cluster = Cluster::advertising(&["default"], reported(ANNOUNCED, "False", "NoInterface"));
    assert_eq!(cluster.run(60), NOTHING);
    assert!(cluster.reasons.is_empty());
    cluster.set_pod("speaker", false);
    assert_eq!(cluster.run(60), ["web [NoInterface] NoInterface"]);
    cluster.set_pod("speaker", true);
    assert_eq!(cluster.run(60), ["web [] Announced"]);
    cluster.set_claim(VIP, reported(ANNOUNCED, "False", "NoLocalEndpoint"));
    assert_eq!(cluster.run(60), ["web [NoLocalEndpoint] NoLocalEndpoint"]);
}

#[test]
fn an_address_that_only_another_program_advertises_raises_no_alert() {
    for (layer2, reason, expected) in [
        (&[][..], "NoAdvertisement", &RECOVERED[1..]),
        (&["default"], "NoInterface", &NOTHING[..]),
    ] {
        let mut cluster = Cluster::with_pool(layer2, reported(ANNOUNCED, "False", reason));
        assert_eq!(cluster.run(60), [format!("web [{reason}] {reason}")]);
        let metadata = json!({"name": "home", "annotations": {"ferrolb.io/advertised-externally": "true"}});
        let pool = json!({"metadata": metadata, "spec": {"addresses": [VIP]}});
        let pool = CachedPool::new(&serde_json::from_value(pool).unwrap());
        cluster.cache.pools.apply(ObjectKey::cluster("home"), pool);
        assert_eq!(cluster.run(60), expected);
        assert_eq!(cluster.reasons.len(), layer2.len());
    }
}

#[test]
fn an_owned_address_needs_no_session() {
    let mut cluster = Cluster::advertising(&["default"], owned());
    cluster.set_pod("speaker", false);
    assert_eq!(cluster.run(600), NOTHING);
}

#[test]
fn sessions_do_not_count_for_an_unselected_pool_or_without_peers() {
    let expected = ["192.0.2.1 [NoSpeaker]", "web [NoSpeaker] NoSpeaker"];
    let mut cluster = Cluster::advertising(&[], json!({}));
    cluster.label_pool("no");
    assert_eq!(cluster.run(60), expected);
    let mut cluster = Cluster::advertising(&[], json!({}));
    cluster.cache.bgp.absorb(BgpChange::Peers(BTreeSet::new()));
    assert_eq!(cluster.run(60), expected);
}

#[test]
fn changes_nothing_while_a_list_is_pending_or_outdated() {
    for (is_ready, expected) in [(true, &NOTHING[..]), (false, &DOWN[..])] {
        let mut cluster = Cluster::advertising(&[], json!({}));
        cluster.set_pod("speaker", is_ready);
        assert_eq!(cluster.run(60), expected);
        cluster
            .cache
            .bgp
            .absorb(BgpChange::Reports(Change::Following(false)));
        cluster.set_pod("speaker", !is_ready);
        assert_eq!(cluster.run(60), NOTHING);
        // The controller restarts.
        cluster.cache.bgp = BgpCache::new(true);
        assert_eq!(cluster.run(60), NOTHING);
        cluster.add_peer();
        assert_eq!(cluster.run(60), NOTHING);
    }
}

#[test]
fn a_session_serves_only_the_services_that_its_advertisement_selects() {
    let spec = json!({"serviceSelectors": [{"matchLabels": {"public": "yes"}}]});
    let mut cluster = Cluster::with_pool(&[], reported(ANNOUNCED, "False", "NoAdvertisement"));
    cluster.add_advertisement(spec.clone());
    assert_eq!(cluster.run(60), ["web [NoAdvertisement] NoAdvertisement"]);

    let mut cluster = Cluster::with_pool(&["bgp:routed"], json!({}));
    cluster.add_advertisement(spec);
    assert_eq!(cluster.run(60), NOTHING);
    cluster.set_pod("speaker", false);
    assert_eq!(cluster.run(60), DOWN);
}
