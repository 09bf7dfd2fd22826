mod cilium;
mod datapath;
mod k3s;

use serde_json::{Value, json};

use super::facts::{Facts, Gap, Topic};
use super::plan::Plan;
use super::{decide, print};
use crate::commands::doctor::neighbors::Competitor;
use crate::commands::migrate::Preview;
use crate::finding::{Finding, Reason, reasons};
use crate::manifests;
use crate::output::{Report, plain};
use crate::snapshot::fixture::{assert_has, merged, node_at, pool, service, workload};

const RANGE: &str = "192.0.2.200-192.0.2.209";

/// Three nodes with kube-proxy, and without FerroLB.
fn cluster(kube_proxy_args: &[&str]) -> Facts {
    let mut facts = Facts::default();
    for n in 1..=3 {
        facts
            .snapshot
            .add(&node_at(&format!("n{n}"), &format!("192.0.2.1{n}")));
    }
    let mut kube_proxy = workload(
        "kube-proxy",
        &json!({"name": "kube-proxy", "args": kube_proxy_args}),
    );
    kube_proxy.namespace = "kube-system".to_owned();
    facts.workloads.push(kube_proxy);
    facts
}

/// A Service to which another load balancer has given an address.
fn served(name: &str, ip: &str) -> Value {
    merged(
        service(name, None),
        json!({"status": {"loadBalancer": {"ingress": [{"ip": ip}]}}}),
    )
}

fn plan(facts: &Facts, range: &str) -> Plan {
    decide::plan(
        facts,
        &Vec::from_iter(range.split_terminator(',').map(str::to_owned)),
    )
    .unwrap()
}

/// The text and the commands of the step that has a command with `word`.
fn step(plan: &Plan, word: &str) -> String {
    let mut steps = plan.steps.iter();
    let step = steps.find(|step| step.commands.iter().any(|command| command.contains(word)));
    let step = step.unwrap_or_else(|| panic!("no {word} in {plan:#?}"));
    format!("{}\n{}", step.text, step.commands.join("\n"))
}

fn values(plan: &Plan) -> Value {
    manifests::yaml::<Value>(&print::values(plan))
        .unwrap()
        .pop()
        .unwrap_or_default()
}

#[test]
fn a_plain_cluster_needs_only_the_installation() {
    let plan = plan(&cluster(&[]), RANGE);
    let expected = json!({
        "addressPools": [{"name": "home", "addresses": [RANGE]}],
        "datapath": {"enabled": true, "masquerade": true},
        "speaker": {"proxyHealthURL": "http://127.0.0.1:10256/healthz"},
        "withdrawEndpoints": ["*"],
    });
    assert_eq!(values(&plan), expected);
    assert_eq!(plan.findings, []);
    let commands = Vec::from_iter(plan.steps.into_iter().flat_map(|step| step.commands));
    assert_eq!(
        commands,
        [
            "cargo xtask install --ssh USER --values values.yaml",
            "kubectl ferrolb doctor"
        ]
    );
}

#[test]
fn checks_kube_proxy_only_where_it_listens() {
    for (bind, url) in [
        ("127.0.0.1", Some("http://127.0.0.1:10256/healthz")),
        ("[::]:9000", Some("http://127.0.0.1:9000/healthz")),
        ("::1", Some("http://[::1]:10256/healthz")),
        ("192.0.2.11:10256", None),
        ("$(HOST_IP)", None),
    ] {
        let plan = plan(&cluster(&["--healthz-bind-address", bind]), RANGE);
        assert_eq!(values(&plan)["speaker"]["proxyHealthURL"].as_str(), url, "{bind}");
        assert_eq!(plan.findings.is_empty(), url.is_some(), "{bind}");
    }
}

#[test]
fn refuses_harmful_ranges() {
    let mut facts = cluster(&[]);
    facts.access.server_address = "192.0.2.100".parse().ok();
    facts.snapshot.add(&served("old", "192.0.2.50"));
    for (range, reason) in [
        ("192.0.2.0/24", "NodeAddress"),
        ("192.0.2.50-192.0.2.100", "PoolOverUsedAddresses"),
        ("192.0.2.50,10.96.0.9", "PoolOverUsedAddresses"),
        ("192.0.2.50/28", "HostBitsSet"),
        (RANGE, "AddressChanges"),
    ] {
        let plan = plan(&facts, range);
        assert_eq!(reasons(&plan.findings).first(), Some(&reason), "{range}");
        assert!(!plan.is_success() && values(&plan)["addressPools"].is_null());
        assert_has(plain(&plan), &["!xtask"]);
    }
    assert!(plan(&facts, "192.0.2.50-192.0.2.60").is_success());
}

#[test]
fn a_leftover_pool_that_would_renumber_stops_the_installation() {
    let mut facts = cluster(&[]);
    facts.snapshot.add(&pool(json!({})));
    assert_has(plain(&plan(&facts, "")), &["xtask", "!FIRST-LAST"]);
    facts.snapshot.add(&served("old", "192.0.2.50"));
    assert_has(plain(&plan(&facts, "")), &["earlier installation", "!xtask"]);
}

#[test]
fn stops_metallb_only_if_its_layer_2_conversion_is_clean() {
    let mut facts = cluster(&[]);
    let mut controller = workload("controller", &json!({"image": "metallb/controller"}));
    controller.pod_selector = Some("component=controller".to_owned());
    let mut speakers = workload("speaker", &json!({"image": "metallb/speaker"}));
    speakers.kind = "DaemonSet";
    facts.workloads.extend([controller, speakers]);
    let error = Finding::new(Reason::AddressChanges, "Service a/b", "");
    for (has_bgp, errors, expected) in [
        (false, vec![], "--replicas=0"),
        (true, vec![], "!--replicas=0"),
        (false, vec![error], "!--replicas=0"),
    ] {
        facts.migrations.insert(
            Competitor::MetalLb,
            Preview {
                has_pools: true,
                has_bgp,
                errors,
            },
        );
        let plan = plan(&facts, RANGE);
        assert!(values(&plan)["addressPools"].is_null());
        assert_has(plain(&plan), &["migrate metallb", expected]);
    }
}

#[test]
fn a_gap_withholds_only_the_values_that_depend_on_it() {
    for (affects, withheld, kept) in [
        (&[Topic::Addresses], "/addressPools", "/datapath/enabled"),
        (&[Topic::ServiceProxy], "/datapath/enabled", "/addressPools"),
    ] {
        let mut facts = cluster(&[]);
        let finding = Finding::new(Reason::CheckSkipped, "Objects", "missing permission");
        facts.gaps.push(Gap { finding, affects });
        let values = values(&plan(&facts, RANGE));
        assert!(
            values.pointer(withheld).is_none() && values.pointer(kept).is_some(),
            "{values}"
        );
    }
}

#[test]
fn an_installation_gets_only_suggestions_and_no_overlapping_pool() {
    let mut facts = cluster(&[]);
    facts
        .snapshot
        .installation
        .workloads
        .push(workload("speaker", &json!({})));
    facts.snapshot.add(&pool(json!({})));
    let same = plan(&facts, RANGE);
    assert!(same.is_success() && values(&same).is_null());
    assert_has(
        print::values(&same),
        &[
            "# datapath:",
            "# enabled: true",
            "# masquerade: true",
            "# withdrawEndpoints:",
        ],
    );
    assert_eq!(
        reasons(&plan(&facts, "192.0.2.205-192.0.2.220").findings),
        ["Overlap"]
    );
}

#[test]
fn text_cannot_leave_its_value_or_comment() {
    let text = "a\"\nb: c\u{85}d: e\u{2028}\u{7f}\u{1b}[2J # \u{1f980}";
    let mut plan = Plan::default();
    plan.set("list", json!([{text: text}]), text);
    plan.offer("section.key", json!(text), text);
    assert!(!print::values(&plan).contains(['\u{85}', '\u{2028}', '\u{7f}', '\u{1b}']));
    assert_eq!(values(&plan), json!({"list": [{text: text}]}));
}
