//! The PodMonitor, the alerts and the dashboard as rendered. `cluster::monitoring` runs them against a cluster.

use std::process::Command;
use std::{env, fs, process};

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::artifacts::Artifacts;
use serde_json::{Value, json};

use super::values::object;
use super::{helm, render};

const POD_MONITOR: &str = "--set=monitoring.podMonitor.enabled=true";
const RULES: &str = "--set=monitoring.prometheusRule.enabled=true";
const DASHBOARD: &str = "--set=monitoring.dashboard.enabled=true";

/// Runs `work` with the path of an empty directory.
pub(super) fn in_directory<T>(name: &str, work: impl FnOnce(&str) -> Result<T>) -> Result<T> {
    let directory = env::temp_dir().join(format!("ferrolb-{name}-{}", process::id()));
    fs::create_dir_all(&directory)?;
    let result = work(&directory.display().to_string());
    fs::remove_dir_all(directory)?;
    result
}

fn copy_chart(directory: &str) -> Result<()> {
    let mut copy = Command::new("cp");
    copy.arg("-R").arg(chart::directory().join(".")).arg(directory);
    ensure!(copy.status()?.success(), "cannot copy the chart");
    Ok(())
}

fn alert_names(rendered: &str) -> Result<Vec<String>> {
    let object = object(rendered, "PrometheusRule")?;
    let rules = object["spec"]["groups"][0]["rules"].as_array();
    let names = rules.context("no rules")?.iter();
    Ok(names
        .filter_map(|rule| Some(rule["alert"].as_str()?.to_owned()))
        .collect())
}

#[test]
fn every_alert_fires_in_promtool_and_is_documented() -> Result<()> {
    let rendered = render(&[
        RULES,
        "--set=monitoring.prometheusRule.optionalNodes={nas,gpu.lan}",
    ])?;
    let tests = fs::read_to_string(chart::source().join("tests/tests/e2e/api/chart/alerts.yaml"))?;
    let rules = object(&rendered, "PrometheusRule")?["spec"].to_string();
    let done = in_directory("alerts", |directory| {
        fs::write(format!("{directory}/rules.yaml"), &rules)?;
        fs::write(format!("{directory}/tests.yaml"), &tests)?;
        let mut promtool = Command::new(Artifacts::from_env()?.prometheus().join("promtool"));
        promtool.args(["test", "rules", "tests.yaml"]);
        Ok(promtool.current_dir(directory).output()?)
    })?;
    let printed = [done.stdout, done.stderr].concat();
    ensure!(done.status.success(), "{}", String::from_utf8_lossy(&printed));

    let tests: Value = serde_saphyr::from_str(&tests)?;
    let tests = tests["tests"].as_array().context("no tests")?.iter();
    let checks = tests.filter_map(|test| test["alert_rule_test"].as_array());
    let firing: Vec<_> = checks
        .flatten()
        .filter(|check| check["exp_alerts"].is_array())
        .collect();
    let manual = fs::read_to_string(chart::source().join("docs/monitoring.md"))?;
    for name in alert_names(&rendered)? {
        let fires = firing.iter().any(|check| check["alertname"] == name);
        ensure!(fires, "no test fires {name}");
        ensure!(
            manual.contains(&format!("\n### {name}\n")),
            "the manual lacks {name}"
        );
        let link = format!(r#""runbook_url":"docs/monitoring.md#{}""#, name.to_lowercase());
        ensure!(rules.contains(&link), "{name} does not link to its remedy");
    }
    // The tests supply their own series, so they would accept a misspelled metric.
    let reference = fs::read_to_string(chart::source().join("docs/appendix/metrics.md"))?;
    let queries = rules + &fs::read_to_string(chart::directory().join("files/dashboard.json"))?;
    let words = queries.split(|c: char| !c.is_alphanumeric() && c != '_');
    for metric in words.filter(|word| word.starts_with("ferrolb_")) {
        let metric = metric.trim_end_matches("_bucket");
        ensure!(
            reference.contains(&format!("| `{metric}` |")),
            "there is no {metric}"
        );
    }
    Ok(())
}

#[test]
fn runbook_links_follow_the_release_or_the_value() -> Result<()> {
    in_directory("runbooks", |directory| {
        copy_chart(directory)?;
        let path = format!("{directory}/Chart.yaml");
        let source = fs::read_to_string(&path)?;
        let without_home = source.lines().filter(|line| !line.starts_with("home:"));
        let unpublished = String::from_iter(without_home.map(|line| format!("{line}\n")));
        let metadata = format!("{unpublished}home: https://github.com/Me/lb\n");
        let tag = format!("https://github.com/Me/lb/blob/v{}/", env!("CARGO_PKG_VERSION"));
        let build = metadata.replace(env!("CARGO_PKG_VERSION"), "0.7.0-build.20270102173000");
        for (metadata, registry, value, base) in [
            (&metadata, "ghcr.io/me", "", tag.as_str()),
            (
                &metadata,
                "ghcr.io/me",
                "https://example.org/lb/",
                "https://example.org/lb/",
            ),
            (&metadata, "\"\"", "", ""),
            (&unpublished, "ghcr.io/me", "", ""),
            (&build, "ghcr.io/me", "", ""),
        ] {
            fs::write(
                &path,
                format!("{metadata}annotations:\n  ferrolb.io/published-to: {registry}\n"),
            )?;
            let flag = format!("--set=monitoring.prometheusRule.runbookBaseURL={value}");
            let rules = object(&helm(&["template", directory, RULES, &flag])?, "PrometheusRule")?;
            assert_eq!(
                rules["spec"]["groups"][0]["rules"][0]["annotations"]["runbook_url"],
                format!("{base}docs/monitoring.md#ferrolbaddressnotannounced")
            );
            if value.is_empty() {
                let notes = helm(&["install", "ferrolb", directory, "--dry-run=client"])?;
                assert!(notes.contains(&format!(" see {base}docs/bgp.md")), "{notes}");
            }
        }
        Ok(())
    })
}

#[test]
fn values_set_labels_ports_and_alerts() -> Result<()> {
    let values = json!({
        "labels": {"release": "stack", "grafana_dashboard": "true"},
        "podMonitor": {"enabled": true, "interval": "15s"},
        "prometheusRule": {"enabled": true, "disabledAlerts": ["FerroLBPoolNearlyFull"]},
        "dashboard": {"enabled": true, "namespace": "grafana", "annotations": {"folder": "a: {{ b }}"}},
    });
    let flag = format!("--set-json=monitoring={values}");
    let rendered = render(&[&flag, "--set=speaker.metricsBind=0.0.0.0:09000"])?;
    for kind in ["PodMonitor", "PrometheusRule", "ConfigMap"] {
        let labels = &object(&rendered, kind)?["metadata"]["labels"];
        assert_eq!(labels["release"], "stack", "{kind}");
        assert_eq!(labels["grafana_dashboard"], "true", "{kind}");
    }
    let endpoints = &object(&rendered, "PodMonitor")?["spec"]["podMetricsEndpoints"];
    assert_eq!(endpoints[0]["honorLabels"], true);
    assert_eq!(endpoints[1]["interval"], "15s");
    assert_eq!(endpoints[1]["relabelings"][1]["replacement"], "$1:9000");
    let mut expected = alert_names(&render(&[RULES])?)?;
    expected.retain(|name| name != "FerroLBPoolNearlyFull");
    assert_eq!(alert_names(&rendered)?, expected);
    let dashboard = &object(&rendered, "ConfigMap")?["metadata"];
    assert_eq!(dashboard["namespace"], "grafana");
    assert_eq!(dashboard["annotations"], values["dashboard"]["annotations"]);
    Ok(())
}

#[test]
fn rejects_values_that_would_break_monitoring() {
    for (value, error) in [
        (
            "speaker.metricsBind=127.0.0.1:7982",
            "speaker.metricsBind: the PodMonitor cannot reach",
        ),
        (
            "datapath.metricsBind=0.0.0.0:0",
            "datapath.metricsBind: the PodMonitor cannot reach",
        ),
        (
            "speaker.metricsBind=0.0.0.0:7984",
            "the same port as datapath.metricsBind",
        ),
        (
            "speaker.adminPort=7982",
            "admin port. Use another port, such as 7985",
        ),
        (
            "monitoring.podMonitor.interval=soon",
            "at '/monitoring/podMonitor/interval'",
        ),
        (
            "monitoring.prometheusRule.disabledAlerts={Full}",
            "\"Full\" is not an alert",
        ),
    ] {
        let flags = [POD_MONITOR, RULES, "--set=datapath.enabled=true", "--set", value];
        let found = render(&flags).expect_err(value).to_string();
        assert!(found.contains(error), "{found}");
    }
}

/// `helm upgrade --reuse-values` replaces the chart's defaults with those of the installed release.
#[test]
fn each_object_is_opt_in_even_with_the_released_defaults() -> Result<()> {
    let objects = [
        (POD_MONITOR, "PodMonitor"),
        (RULES, "PrometheusRule"),
        (DASHBOARD, "ConfigMap"),
    ];
    let current = render(&[POD_MONITOR, RULES, DASHBOARD])?;
    let defaults = render(&[])?;
    assert!(objects.iter().all(|(_, kind)| object(&defaults, kind).is_err()));
    in_directory("reused-values", |directory| {
        copy_chart(directory)?;
        let released = chart::source().join("tests/released/0.1.0/values.yaml");
        fs::copy(released, format!("{directory}/values.yaml"))?;
        for flag in ["--is-upgrade", POD_MONITOR, RULES, DASHBOARD] {
            let rendered = helm(&[
                "template",
                chart::RELEASE,
                directory,
                "-n",
                chart::NAMESPACE,
                flag,
            ])?;
            for (enabling, kind) in objects {
                let expected = object(&current, kind).ok().filter(|_| flag == enabling);
                assert_eq!(object(&rendered, kind).ok(), expected, "{kind} with {flag}");
            }
            assert_eq!(
                rendered.contains("- --metrics-bind=[::]:7982\n"),
                flag == POD_MONITOR
            );
        }
        Ok(())
    })
}
