use std::process::Command;

use super::*;
use crate::snapshot::fixture::annotated;

fn opted_out(name: &str, ip: &str) -> Value {
    annotated(served(name, ip), "ferrolb.io/datapath", "kube-proxy")
}

/// A cluster that runs the datapath, with a Service that is annotated, one that is not, and one with policy Local.
fn installed(proxy_args: &[&str]) -> Facts {
    let mut facts = cluster(&[]);
    facts.snapshot.installation.workloads.extend([
        workload("speaker", &json!({})),
        workload("proxy", &json!({"args": proxy_args})),
    ]);
    facts.snapshot.add(&pool(json!({})));
    facts.snapshot.add(&opted_out("old", "192.0.2.200"));
    facts.snapshot.add(&served("new", "192.0.2.201"));
    let local = json!({"spec": {"externalTrafficPolicy": "Local"}});
    facts.snapshot.add(&merged(served("local", "192.0.2.202"), local));
    facts
}

#[test]
fn existing_services_get_the_datapath_without_an_annotation() {
    let mut facts = cluster(&[]);
    facts.snapshot.add(&served("old", "192.0.2.200"));
    let plan = plan(&facts, RANGE);
    assert_eq!(
        values(&plan)["datapath"],
        json!({"enabled": true, "masquerade": true})
    );
    assert_has(plain(&plan), &["!annotat"]);
}

#[test]
fn a_running_datapath_only_gets_the_offer_to_masquerade_with_its_cost() {
    let plan = plan(&installed(&[]), "");
    assert_eq!(values(&plan), json!({"datapath": {"enabled": true}}));
    assert_has(
        print::values(&plan),
        &["# masquerade: true", "may need: default/new."],
    );
    assert_has(
        step(&plan, "annotate"),
        &[
            "a minute: default/old.",
            "first uncomment",
            "may need: default/new.",
            "annotate service old ferrolb.io/datapath-",
        ],
    );
}

#[test]
fn removes_annotations_only_after_the_value_is_in_effect() {
    let mut uninstalled = cluster(&[]);
    uninstalled.snapshot.add(&opted_out("old", "192.0.2.200"));
    for facts in [uninstalled, installed(&["--masquerade"])] {
        let plan = plan(&facts, RANGE);
        assert_eq!(values(&plan)["datapath"]["masquerade"], true);
        assert_has(
            step(&plan, "annotate"),
            &["default/old", "!uncomment", "!default/new"],
        );
        let commands = Vec::from_iter(plan.steps.iter().flat_map(|step| &step.commands));
        let [.., check, wait, annotate, _doctor] = commands.as_slice() else {
            panic!("{commands:?}");
        };
        let (_, filter) = check.split_once('|').unwrap();
        for (flag, passes) in [
            ("--masquerade", true),
            ("--masquerade=true", true),
            ("--masquerade-bit=14", false),
        ] {
            let script = format!("echo '        - {flag}' | {filter}");
            let output = Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(output.status.success(), passes, "{script}");
        }
        assert_has(wait, &["rollout status daemonset/ferrolb-proxy"]);
        assert_has(annotate, &["ferrolb.io/datapath-"]);
    }
}

#[test]
fn never_advises_masquerading_beside_cilium() {
    let plan_with_cilium = |facts| plan(&cilium::with_cilium(facts, "kube-proxy-replacement=false"), RANGE);
    let mut with_service = cluster(&[]);
    with_service.snapshot.add(&served("old", "192.0.2.200"));
    for (facts, expected) in [
        (cluster(&[]), json!({"enabled": true, "masquerade": false})),
        (with_service, json!({"masquerade": false})),
        (installed(&[]), json!({"enabled": true, "masquerade": false})),
    ] {
        let plan = plan_with_cilium(facts);
        assert_eq!(values(&plan)["datapath"], expected);
        assert_has(plain(&plan), &["!annotate"]);
    }
    let plan = plan_with_cilium(installed(&["--masquerade"]));
    assert_has(print::values(&plan), &["masquerade: true", "turn it off"]);
}

#[test]
fn three_nodes_get_endpoint_withdrawal_with_or_without_the_datapath() {
    let with_datapath = cluster(&[]);
    let mut with_calico = cluster(&[]);
    let felix = json!({"env": [{"name": "FELIX_BPFENABLED", "value": "true"}]});
    with_calico.workloads.push(workload("calico-node", &felix));
    for (mut facts, has_datapath) in [(with_datapath, true), (with_calico, false)] {
        let three = plan(&facts, RANGE);
        assert_eq!(values(&three)["datapath"]["enabled"], has_datapath);
        assert_eq!(values(&three)["withdrawEndpoints"], json!(["*"]));
        assert_has(
            print::values(&three),
            &["pods/status); see docs/security.md.\nwithdrawEndpoints:"],
        );
        assert_has(step(&three, "xtask install"), &["TCP 10250"]);

        facts.snapshot.nodes.remove("n3");
        assert_has(print::values(&plan(&facts, RANGE)), &["!withdrawEndpoints"]);
    }
}
