//! Tests which `Announced` conditions the monitor writes, and when.

mod bgp;
mod properties;

use ferrolb_core::time::Timestamp;

use super::*;
use crate::project::Classes;
use crate::reconciler::update::CachedService;

const VIP: &str = "192.0.2.1";
const NOTHING: [&str; 0] = [];

/// A Service with one address, in virtual time.
#[derive(Default)]
struct Cluster {
    cache: Cache,
    monitor: Monitor,
    statuses: BTreeMap<String, Value>,
    second: u32,
    rejects_writes: bool,
    /// The names of the pool's layer 2 entries.
    layer2: Vec<&'static str>,
    /// The metric's input after the last plan.
    reasons: Vec<Unannounced>,
}

impl Cluster {
    fn new(status: Value) -> Self {
        let mut cluster = Self {
            monitor: Monitor::new(Duration::from_secs(10)),
            ..Self::default()
        };
        let (cache, none) = (&mut cluster.cache, BTreeSet::new());
        cache.services.reset(BTreeMap::new(), &none);
        cache.namespaces.reset(BTreeMap::new(), &none);
        cache.nodes.reset(BTreeMap::new(), &none);
        cache.pools.reset(BTreeMap::new(), &none);
        cache.claims.reset(BTreeMap::new(), &none);
        cluster.set_service(&json!([]));
        cluster.set_claim(VIP, status);
        cluster
    }

    fn set_claim(&mut self, address: &str, status: Value) {
        let object = json!({
            "apiVersion": "ferrolb.io/v1alpha1", "kind": "AddressClaim", "metadata": {"name": address},
            "spec": {
                "address": address, "pool": "home",
                "holders": [{"namespace": "default", "name": "web", "uid": "u", "advertisements": self.layer2}],
            },
            "status": status,
        });
        let object = serde_json::from_value(object).unwrap();
        self.cache
            .claims
            .apply(ObjectKey::cluster(address), CachedClaim::new(&object));
        self.statuses.insert(address.to_owned(), status);
    }

    fn set_service(&mut self, conditions: &Value) {
        let object = json!({
            "metadata": {"namespace": "default", "name": "web"}, "spec": {"type": "LoadBalancer"},
            "status": {"loadBalancer": {"ingress": [{"ip": VIP}]}, "conditions": conditions},
        });
        let object: k8s_openapi::api::core::v1::Service = serde_json::from_value(object).unwrap();
        let classes = Classes {
            handled: BTreeSet::new(),
            handle_unset: true,
        };
        self.cache.services.apply(
            ObjectKey::of(&object.metadata),
            CachedService::new(&object, &classes),
        );
    }

    /// Plans once a second, applies the writes, and returns a line for each.
    fn run(&mut self, seconds: u32) -> Vec<String> {
        let mut log = Vec::new();
        for _ in 0..seconds {
            self.second += 1;
            let time = Time::from_millis(u64::from(self.second) * 1000);
            let now = Now {
                time,
                wall: Timestamp(self.second.into()),
            };
            let plan = self.monitor.plan(&self.cache, now);
            self.reasons = plan.reasons;
            for Write {
                object, patch, event, ..
            } in plan.writes
            {
                let mut conditions = patch["status"]["conditions"].as_array().unwrap().clone();
                conditions.retain(|condition| condition["$patch"].is_null());
                let reasons: Vec<_> = conditions.iter().filter_map(|it| it["reason"].as_str()).collect();
                let event = event
                    .map(|event| format!(" {}", event.reason))
                    .unwrap_or_default();
                log.push(format!("{} [{}]{event}", object.name, reasons.join(" ")));
                match self.statuses.get(&object.name).cloned() {
                    _ if self.rejects_writes => {}
                    Some(mut status) => {
                        status["conditions"] = json!(conditions);
                        self.set_claim(&object.name, status);
                    }
                    None => {
                        assert!(!patch.to_string().contains("speaker's text"));
                        self.set_service(&json!(conditions));
                    }
                }
            }
        }
        log
    }
}

fn owned() -> Value {
    json!({"owner": {"node": "n1"}})
}

fn reported(type_: &str, status: &str, reason: &str) -> Value {
    json!({"conditions": [{
        "type": type_, "status": status, "reason": reason, "message": "speaker's text",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    }]})
}

#[test]
fn allocation_and_failover_cost_no_write_and_leave_no_state() {
    let mut cluster = Cluster::new(json!({}));
    for status in [json!({}), owned(), json!({}), owned(), owned()] {
        cluster.set_claim(VIP, status);
        assert_eq!(cluster.run(10), NOTHING);
    }
    assert!(cluster.monitor.pending_reasons.is_empty());
}

#[test]
fn reports_each_reason_once_across_leaders_and_clears_it() {
    let mut cluster = Cluster::new(json!({}));
    assert_eq!(
        cluster.run(12),
        ["192.0.2.1 [NoSpeaker]", "web [NoSpeaker] NoSpeaker"]
    );
    cluster.monitor.reset();
    assert_eq!(cluster.run(600), NOTHING);
    let mut status = reported(ANNOUNCED, "False", "NoInterface");
    cluster.set_claim(VIP, status.clone());
    assert_eq!(cluster.run(600), ["web [NoInterface] NoInterface"]);
    // A 0.1.0 speaker takes the address and leaves the condition.
    status["owner"] = owned()["owner"].take();
    cluster.set_claim(VIP, status);
    assert_eq!(cluster.run(600), ["192.0.2.1 []", "web [] Announced"]);
}

#[test]
fn waits_while_speakers_work_through_many_addresses() {
    let mut cluster = Cluster::new(json!({}));
    let others = (2..30).map(|last| format!("192.0.2.{last}"));
    others
        .clone()
        .for_each(|address| cluster.set_claim(&address, json!({})));
    for address in others {
        assert_eq!(cluster.run(5), NOTHING);
        cluster.set_claim(&address, owned());
    }
    assert_eq!(cluster.run(12).len(), 2, "progress has stopped");
}

#[test]
fn api_outage_restarts_the_timeout() {
    let mut cluster = Cluster::new(json!({}));
    for (is_up, seconds) in [(true, 9), (false, 60), (true, 10)] {
        cluster
            .cache
            .claims
            .absorb(ferrolb_runtime::index::Change::Following(is_up));
        assert_eq!(cluster.run(seconds), NOTHING);
    }
    assert_eq!(cluster.run(2).len(), 2);
}

#[test]
fn doubts_the_owner_while_no_speaker_is_ready() {
    let mut cluster = Cluster::new(owned());
    cluster.cache.speakers_down = Some(true);
    assert_eq!(cluster.run(5), NOTHING);
    assert_eq!(
        cluster.run(2),
        [
            "192.0.2.1 [NoSpeakerReady]",
            "web [NoSpeakerReady] NoSpeakerReady"
        ]
    );
    cluster.cache.speakers_down = None;
    assert_eq!(cluster.run(60), NOTHING);
    cluster.cache.speakers_down = Some(false);
    assert_eq!(cluster.run(60), ["192.0.2.1 []", "web [] Announced"]);
}

#[test]
fn reports_an_address_in_use_and_keeps_the_conflict_condition() {
    let mut cluster = Cluster::new(reported("Conflict", "True", "InUse"));
    assert_eq!(cluster.run(60), ["192.0.2.1 [InUse InUse]", "web [InUse] InUse"]);
}

#[test]
fn in_use_replaces_a_speakers_diagnosis() {
    let mut status = reported("Conflict", "True", "InUse");
    let diagnosis = reported(ANNOUNCED, "False", "NoInterface")["conditions"][0].take();
    status["conditions"].as_array_mut().unwrap().push(diagnosis);
    assert_eq!(Cluster::new(status).run(60).last().unwrap(), "web [InUse] InUse");
}

#[test]
fn backs_off_when_writes_have_no_effect() {
    let mut cluster = Cluster::new(json!({}));
    cluster.rejects_writes = true;
    assert_eq!(cluster.run(120), ["192.0.2.1 [NoSpeaker]"; 7]);
}

#[test]
fn zero_timeout_only_mirrors_speakers() {
    let mut cluster = Cluster::new(json!({}));
    cluster.monitor = Monitor::new(Duration::ZERO);
    assert_eq!(cluster.run(600), NOTHING);
    cluster.set_claim(VIP, reported(ANNOUNCED, "False", "FromANewerSpeaker"));
    assert_eq!(cluster.run(60), ["web [NoEligibleNode] NoEligibleNode"]);
}
