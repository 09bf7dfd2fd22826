//! The proxy's DaemonSet and admission policy.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::REACTION;
use k8s_openapi::api::coordination::v1::Lease;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::{Api, Client};
use serde_json::{Value, json};

use super::monitoring::in_directory;
use super::values::object;
use super::{helm, render};

const DAEMON_SET: [&str; 2] = [
    "--set=datapath.enabled=true",
    "--show-only=templates/proxy/daemonset.yaml",
];

fn container(rendered: &str) -> Result<Value> {
    Ok(object(rendered, "DaemonSet")?["spec"]["template"]["spec"]["containers"][0].take())
}

/// The probe interval and the grace period, if their flags are passed.
fn timers(rendered: &str) -> [Option<u32>; 2] {
    ["- --probe-interval-ms=", "- --reset-grace-ms="].map(|flag| {
        let value = rendered.lines().find_map(|line| line.trim().strip_prefix(flag))?;
        Some(value.parse().unwrap())
    })
}

#[test]
fn timers_follow_the_profile_unless_they_are_set() -> Result<()> {
    for (values, expected) in [
        ("speaker.failoverProfile=fast", [None, Some(5000)]),
        ("speaker.failoverProfile=null", [None, Some(5000)]),
        ("datapath.resetGraceMs=0", [None, Some(0)]),
        ("datapath.resetGraceMs=null", [None, None]),
        ("datapath.probeIntervalMs=100", [Some(100), Some(5000)]),
        ("speaker.failoverProfile=rapid", [Some(5), Some(5000)]),
        (
            "speaker.failoverProfile=rapid,datapath.probeIntervalMs=40",
            [Some(40), Some(5000)],
        ),
    ] {
        let rendered = render(&[&DAEMON_SET[..], &["--set", values]].concat())?;
        assert_eq!(timers(&rendered), expected, "{values}");
    }
    Ok(())
}

#[test]
fn the_proxy_masquerades_only_if_the_value_is_true() -> Result<()> {
    for (value, is_passed) in [("true", true), ("false", false), ("null", false)] {
        let value = format!("--set=datapath.masquerade={value}");
        let arguments = container(&render(&[&DAEMON_SET[..], &[&value]].concat())?)?["args"].take();
        let arguments = arguments.as_array().context("no arguments")?;
        assert_eq!(arguments.contains(&json!("--masquerade")), is_passed, "{value}");
    }
    assert!(!render(&DAEMON_SET)?.contains("--masquerade"));
    Ok(())
}

#[test]
fn only_the_value_cilium_gives_the_proxy_bpf_and_a_host_path() -> Result<()> {
    for (value, is_on) in [("true", true), ("false", false), ("null", false)] {
        let value = format!("--set=datapath.cilium={value}");
        let rendered = render(&[&DAEMON_SET[..], &[&value]].concat())?;
        for text in ["- --cilium\n", "- BPF\n", "hostPath"] {
            assert_eq!(rendered.contains(text), is_on, "{text} with {value}");
        }
    }
    Ok(())
}

/// `helm upgrade --reuse-values` replaces the chart's defaults with those of the installed release.
#[test]
fn the_rapid_profile_overrides_the_reused_default_interval() -> Result<()> {
    in_directory("reused-interval", |directory| {
        let mut copy = Command::new("cp");
        copy.arg("-R").arg(chart::directory().join(".")).arg(directory);
        ensure!(copy.status()?.success(), "cannot copy the chart");
        let path = format!("{directory}/values.yaml");
        let values = fs::read_to_string(&path)?;
        fs::write(path, values.replace("resetGraceMs: 5000", "probeIntervalMs: 40"))?;
        for (values, interval) in [
            ("speaker.failoverProfile=fast", 40),
            ("speaker.failoverProfile=rapid", 5),
            ("speaker.failoverProfile=rapid,datapath.probeIntervalMs=25", 25),
        ] {
            let rendered = helm(&[&["template", directory, "--set", values], &DAEMON_SET[..]].concat())?;
            assert_eq!(timers(&rendered), [Some(interval), None], "{values}");
        }
        Ok(())
    })
}

#[test]
fn speakers_check_the_proxy_beside_any_other_health_endpoint() -> Result<()> {
    let (own, other) = ("http://127.0.0.1:7983/readyz", "http://127.0.0.1:10256/healthz");
    for (url, expected) in [("", own), (own, own), (other, &format!("{other} {own}"))] {
        let values = format!("--set=datapath.enabled=true,speaker.proxyHealthURL={url}");
        let speaker = container(&render(&[
            &values,
            "--show-only=templates/speaker/daemonset.yaml",
        ])?)?;
        let flag = json!(format!("--proxy-health-url={expected}"));
        assert!(speaker["args"].as_array().unwrap().contains(&flag), "{speaker}");
    }
    Ok(())
}

#[test]
fn may_write_rules_and_send_probes_also_on_openshift() -> Result<()> {
    let expected = json!(["NET_ADMIN", "NET_RAW", "IPC_LOCK"]);
    let container = container(&render(&DAEMON_SET)?)?;
    assert_eq!(container["securityContext"]["capabilities"]["add"], expected);
    let rendered = render(&["--set=datapath.enabled=true,openshift=true"])?;
    let constraints = object(&rendered, "SecurityContextConstraints")?;
    assert_eq!(constraints["metadata"]["name"], "ferrolb-proxy");
    assert_eq!(constraints["allowedCapabilities"], expected);
    Ok(())
}

/// Takes a client with the token of the proxy on n1.
pub(super) async fn writes_only_its_own_lease(lab: &Lab, client: Client) {
    let leases: Api<Lease> = Api::namespaced(client, chart::NAMESPACE);
    let write = async |name: &str| {
        let mut lease = Lease::default();
        lease.metadata.name = Some(name.to_owned());
        leases
            .patch(name, &PatchParams::apply("test"), &Patch::Apply(lease))
            .await
    };
    for name in ["ferrolb-proxy-n2", "ferrolb-controller"] {
        let refused = eventually(REACTION, "the policy is in force", async || {
            let written = write(name).await;
            written.err().with_context(|| format!("the proxy wrote {name}"))
        });
        let refused = refused.await.unwrap().to_string();
        assert!(refused.contains("of its own node"), "{refused}");
    }
    write("ferrolb-proxy-n1").await.unwrap();
    deletes_only_its_own_lease(lab, &leases).await.unwrap();
}

/// With the Role that the chart creates on OpenShift.
async fn deletes_only_its_own_lease(lab: &Lab, leases: &Api<Lease>) -> Result<()> {
    let values = "--set=datapath.enabled=true,openshift=true";
    lab.apply(&render(&[values, "--show-only=templates/proxy/rbac.yaml"])?)?;
    let mut other = Lease::default();
    other.metadata.name = Some("ferrolb-proxy-n3".to_owned());
    let as_admin: Api<Lease> = Api::namespaced(lab.client(), chart::NAMESPACE);
    as_admin.create(&PostParams::default(), &other).await?;
    let params = DeleteParams::default();
    eventually(REACTION, "the Role is in force", async || {
        Ok(leases.delete("ferrolb-proxy-n1", &params).await?)
    })
    .await?;
    let refused = leases.delete("ferrolb-proxy-n3", &params).await.err();
    let refused = refused.context("the proxy deleted another Lease")?.to_string();
    ensure!(refused.contains("of its own node"), "{refused}");
    Ok(())
}
