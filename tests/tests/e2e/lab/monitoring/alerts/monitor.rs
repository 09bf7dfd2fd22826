//! Evaluates the rendered rules, and tracks which of them have had a live case.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::artifacts::Artifacts;
use ferrolb_tests::lab::home::Home;
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::lab::{clock, eventually};
use ferrolb_tests::timeouts::SETTLING;
use serde_json::{Value, json};

use crate::prometheus::Server;

const SPEEDUP: u32 = 10;

/// The node in `optionalNodes`.
pub(super) const OPTIONAL: &str = "n3";

/// The alerts without a live case, and why.
const NOT_LIVE: [(&str, &str); 1] = [(
    "FerroLBDatapathTableFull",
    "a table has up to 262,144 entries; lab::datapath::isolation fills the tables and checks the gauge",
)];

/// Every rule belongs to one of these.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Rules {
    Services,
    ControlPlane,
}

pub(super) struct Monitor {
    server: Server,
    untested: BTreeSet<String>,
}

/// The real length of so many minutes in a rule.
pub(super) fn minutes(count: u64) -> Duration {
    Duration::from_secs(60 * count) / SPEEDUP
}

/// A pod, with the labels that the PodMonitors give it.
pub(super) fn target(component: &str, node: &str, revision: &str, address: SocketAddr) -> Value {
    let pod = format!("{component}-{node}-{revision}");
    json!({"targets": [address], "labels": {"job": format!("ferrolb-{component}"), "node": node, "pod": pod}})
}

impl Monitor {
    pub(super) fn start(home: &Home, netns: &Netns, wanted: Rules) -> Result<Self> {
        let values = json!({"enabled": true, "optionalNodes": [OPTIONAL]});
        let arguments = [
            "template",
            "charts/ferrolb",
            "--show-only=templates/monitoring/prometheusrule.yaml",
            &format!("--set-json=monitoring.prometheusRule={values}"),
        ];
        let mut object: Value = serde_saphyr::from_str(&chart::helm(&Artifacts::from_env()?, arguments)?)?;
        let mut untested = BTreeSet::new();
        for group in object["spec"]["groups"].as_array_mut().context("no groups")? {
            let rules = group["rules"].as_array_mut().context("no rules")?;
            let name = |rule: &Value| rule["alert"].as_str().unwrap().to_owned();
            rules.retain(|rule| name(rule).contains("ControlPlane") == (wanted == Rules::ControlPlane));
            for rule in rules {
                untested.insert(name(rule));
                for field in ["expr", "for"] {
                    if let Some(Value::String(text)) = rule.get_mut(field) {
                        *text = shorten(text);
                    }
                }
            }
        }
        let interval = format!("{}ms", (minutes(1) / 2).as_millis());
        let job = json!({"job_name": "pods", "honor_labels": true, "scrape_interval": interval});
        let server = Server::start(home, netns, &object["spec"], vec![job])?;
        Ok(Self { server, untested })
    }

    /// Replaces the targets, and waits until all respond.
    pub(super) async fn scrape(&self, targets: &[Value]) -> Result<()> {
        self.server.set_targets("pods", &json!(targets))?;
        self.wait(&format!("sum(up) == count(up) == {}", targets.len()))
            .await
    }

    /// Waits until a query has a result.
    pub(super) async fn wait(&self, query: &str) -> Result<()> {
        eventually(minutes(15) + 3 * SETTLING, query, async || {
            let state = "ALERTS or up == 0 or ferrolb_controller_service_condition_timestamp_seconds";
            ensure!(!self.series(query)?.is_empty(), "{}", self.series(state)?);
            Ok(())
        })
        .await
    }

    /// Waits until no alert is pending, and fails if any has ever fired.
    pub(super) async fn check_quiet(&self) -> Result<()> {
        let fired = r#"count_over_time(ALERTS{alertstate="firing"}[1h])"#;
        self.wait(&format!("absent_over_time(ALERTS[10s]) or {fired}"))
            .await?;
        println!(
            "seconds pending:\n{}",
            self.series("count_over_time(ALERTS[1h])")?
        );
        let fired = self.series(fired)?;
        ensure!(fired.is_empty(), "false alerts:\n{fired}");
        Ok(())
    }

    /// Takes alert names and label matchers. Checks that none of them fires before the faults, and each one afterward.
    pub(super) async fn expect(
        &mut self,
        alerts: &[(&str, &str)],
        faults: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let firing =
            |name, labels| format!(r#"ALERTS{{alertstate="firing",alertname="FerroLB{name}",{labels}}}"#);
        for (name, labels) in alerts {
            let early = self.series(&firing(name, labels))?;
            ensure!(early.is_empty(), "an alert precedes its fault: {early}");
        }
        let started = clock::now();
        faults.await?;
        for (name, labels) in alerts {
            self.wait(&firing(name, labels)).await?;
            println!("{name} {labels} fires within {:.0?}", started.elapsed());
            self.untested.remove(&format!("FerroLB{name}"));
        }
        Ok(())
    }

    pub(super) fn check_complete(mut self) -> Result<()> {
        for (name, reason) in NOT_LIVE {
            if self.untested.remove(name) {
                println!("{name} has no live case: {reason}");
            }
        }
        ensure!(self.untested.is_empty(), "no live case for {:?}", self.untested);
        Ok(())
    }

    /// One line for each sample.
    fn series(&self, query: &str) -> Result<String> {
        let samples = self.server.query(query)?.into_iter();
        Ok(Vec::from_iter(samples.map(|it| format!("{} {}", it["value"][1], it["metric"]))).join("\n"))
    }
}

/// Divides every duration by [`SPEEDUP`].
fn shorten(text: &str) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let pieces = text.split_inclusive(is_separator).map(|piece| {
        let word = piece.trim_end_matches(is_separator);
        let mut units = [('s', 1), ('m', 60), ('h', 3600), ('d', 86_400)].into_iter();
        match units.find_map(|(unit, seconds)| Some(word.strip_suffix(unit)?.parse::<u32>().ok()? * seconds))
        {
            Some(seconds) => piece.replace(word, &format!("{}ms", seconds * 1000 / SPEEDUP)),
            None => piece.to_owned(),
        }
    });
    pieces.collect()
}
