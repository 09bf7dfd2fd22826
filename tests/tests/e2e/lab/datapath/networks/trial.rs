//! Takes a Service and its twin through one row: into the network, and out of it again.

use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ferrolb_crds::datapath::{ANNOTATION, Cause, Step};
use ferrolb_tests::lab::host::Host;
use ferrolb_tests::lab::{clock, eventually};
use ferrolb_tests::survival::{APP, Held, Protocol};
use ferrolb_tests::timeouts::SETTLING;
use serde_json::json;
use tokio::time::sleep;

use super::reports::Reports;
use super::requests::Requests;
use super::row::{Change, Expected, Onset, Row};
use super::scan::{DEAD_PORT, scan};
use super::site::{NODES, Site, Wiring};

/// How long an obstacle that appears later may make requests fail.
const MAX_COST: Duration = Duration::from_secs(15);

/// The requests of each kind that show a step.
const ROUNDS: usize = 10;

/// Enough requests of each kind to reach every node.
const STEADY_ROUNDS: usize = 40;

/// Enough to outlast the detection of any obstacle.
const DIRECT_ROUNDS: usize = 100;

/// A held connection that is answered within this time of an obstacle's onset works in spite of it.
const WORKS_WITHIN: Duration = Duration::from_secs(1);

/// One line of the printed table.
#[derive(Default)]
pub(super) struct Line {
    name: &'static str,
    step: String,
    /// Requests served by the twin and by the steered Service, from the onset until the step has held for a while.
    served: [String; 2],
    cost: String,
    step_up: String,
    kept: usize,
    held: usize,
    pub(super) problems: Vec<String>,
}

pub(super) struct Trial<'a> {
    site: &'a Site,
    row: &'a Row,
    client: Host,
    /// The steered Service and its twin.
    services: [String; 2],
    vips: Vec<IpAddr>,
    steered: Requests,
    twin: Requests,
    /// Whether the row's changes are in place.
    is_set_up: bool,
    line: Line,
}

impl<'a> Trial<'a> {
    /// Fails only if the lab is of no use for further rows.
    pub(super) async fn run(site: &'a Site, row: &'a Row, number: usize) -> Result<Line> {
        let services = [format!("row{number}"), format!("row{number}-twin")];
        let vips = create_service(site, row, &services[0], "true").await?;
        let twin_vips = create_service(site, row, &services[1], "false").await?;
        let client = site.client(row.client)?;
        let mut trial = Self {
            steered: Requests::start(&client, &vips, row),
            twin: Requests::start(&client, &twin_vips, row),
            line: Line {
                name: row.name,
                step: format!("{}, {}", row.expected.step.as_str(), row.expected.reason()),
                ..Line::default()
            },
            is_set_up: false,
            site,
            row,
            client,
            services,
            vips,
        };
        let result = trial.go_through().await;
        trial.note("the row was cut short", result);
        site.remove_proxies()?;
        if trial.is_set_up {
            trial.change(row.undo).await?;
        }
        let Self {
            services,
            line,
            steered,
            twin,
            ..
        } = trial;
        drop((steered, twin));
        site.lab
            .kubectl(["delete", "service", &services[0], &services[1]])?;
        Ok(line)
    }

    async fn go_through(&mut self) -> Result<()> {
        if self.row.onset == Onset::AtStart {
            self.set_up().await?;
        }
        for requests in [&self.steered, &self.twin] {
            eventually(SETTLING, "kube-proxy serves the Service", async || {
                requests
                    .latest(ROUNDS)?
                    .check_step(Step::KubeProxy, self.row.policy)
            })
            .await?;
        }
        if self.row.onset != Onset::AtStart {
            self.site.start_proxies()?;
            self.wait_step(Expected::DIRECT).await?;
        }
        self.enter().await?;
        if self.row.expected.cause.is_some() {
            self.leave().await?;
        }
        Ok(())
    }

    /// Confronts the proxies with the network.
    async fn enter(&mut self) -> Result<()> {
        let mut held = Held::open(&self.client, &self.vips, self.row.protocols).await?;
        let onset = clock::now();
        match self.row.onset {
            Onset::AtStart => self.site.start_proxies()?,
            Onset::Later | Onset::Planned => self.set_up().await?,
        }
        let mut persistent = None;
        if self.row.onset == Onset::Later {
            let blocked = clock::now();
            // Like a VPN client, these keep their port although their first datagrams are lost.
            persistent = Some(Held::start(&self.client, &self.vips, &[Protocol::Udp]));
            sleep(WORKS_WITHIN).await;
            held.forget_silent(blocked);
        }
        if self.row.is_scanned {
            scan(&self.site.lab.client_host()?, &self.vips).await?;
        }
        let reached = self.wait_step(self.row.expected).await;
        if reached.is_ok() {
            let result = self.check_steady().await;
            self.note("the step did not hold", result);
        }
        self.check_cost(onset).await?;
        reached?;
        if let Some(persistent) = persistent {
            let lost = persistent
                .lost(MAX_COST.saturating_sub(onset.elapsed()).max(WORKS_WITHIN))
                .await;
            self.note("UDP sessions that began during the obstacle", none(&lost));
        }
        self.check_held(&held, "the first change of step").await;
        let reports = self.reports(self.row.expected);
        let result = eventually(SETTLING / 2, "the step is reported", async || {
            reports.check_others().await
        })
        .await;
        self.note("reports", result);
        Ok(())
    }

    /// Removes the cause of the step down.
    async fn leave(&mut self) -> Result<()> {
        let held = Held::open(&self.client, &self.vips, self.row.protocols).await?;
        let undone = clock::now();
        self.is_set_up = false;
        self.change(self.row.undo).await?;
        self.wait_step(Expected::DIRECT).await?;
        self.line.step_up = format!("{:.1} s", undone.elapsed().as_secs_f64());
        let result = self.steered.since(undone).await?.check_served();
        self.note("requests failed during the step up", result);
        self.check_held(&held, "the step up").await;
        Ok(())
    }

    async fn check_steady(&self) -> Result<()> {
        let Expected { step, cause, .. } = self.row.expected;
        if cause == Some(Cause::TopologyHints) {
            self.wait_hints().await?;
        }
        let rounds = cause.map_or(DIRECT_ROUNDS, |_| STEADY_ROUNDS);
        let (steered, twin) = tokio::try_join!(self.steered.next(rounds), self.twin.next(rounds))?;
        steered.check_step(step, self.row.policy)?;
        twin.check_step(Step::KubeProxy, self.row.policy)
            .context("the twin")?;
        let wanted = match step {
            Step::KubeProxy => twin.nodes(),
            _ => [NODES.into(), NODES.into()],
        };
        let reached = steered.nodes();
        ensure!(
            reached == wanted,
            "requests reached {reached:?} instead of {wanted:?}"
        );
        self.reports(self.row.expected).check_condition().await
    }

    /// kube-proxy learns the hints of each Service and IP family separately, and may do so after the step has changed.
    async fn wait_hints(&self) -> Result<()> {
        eventually(SETTLING, "kube-proxy leaves out the other zone", async || {
            for requests in [&self.steered, &self.twin] {
                let sample = requests.latest(STEADY_ROUNDS)?;
                ensure!(sample.nodes().iter().all(|nodes| nodes.len() < NODES.len()));
            }
            Ok(())
        })
        .await
    }

    /// Compares the requests since the onset with the twin's.
    async fn check_cost(&mut self, onset: Instant) -> Result<()> {
        let (twin, steered) = tokio::try_join!(self.twin.since(onset), self.steered.since(onset))?;
        let cost = steered.last_failure().map(|last| last - onset);
        self.line.served = [twin.to_string(), steered.to_string()];
        self.line.cost = format!("{:.1} s", cost.unwrap_or_default().as_secs_f64());
        self.note("kube-proxy fails on this network", twin.check_served());
        let problem = match (self.row.onset, cost) {
            (Onset::Later, Some(cost)) if cost > MAX_COST => Some(format!(
                "requests failed for {cost:.1?}; the limit is {MAX_COST:?}"
            )),
            (Onset::Later, _) => None,
            _ if self.row.onset == Onset::Planned && self.row.expected.cause.is_none() => {
                let result = steered.check_step(Step::Direct, self.row.policy);
                result
                    .err()
                    .map(|error| format!("the Service left the direct path: {error}"))
            }
            _ => steered
                .check_served()
                .err()
                .map(|error| format!("no request may fail: {error}")),
        };
        self.line.problems.extend(problem);
        Ok(())
    }

    async fn check_held(&mut self, held: &Held, during: &str) {
        let lost = held.lost(SETTLING / 2).await;
        self.line.held += held.count();
        self.line.kept += held.count() - lost.len();
        self.note(&format!("working sessions broke during {during}"), none(&lost));
    }

    /// Waits until both the traffic and the condition show the step.
    async fn wait_step(&self, expected: Expected) -> Result<()> {
        let what = format!(
            "the step is {} with reason {}",
            expected.step.as_str(),
            expected.reason()
        );
        eventually(SETTLING, &what, async || {
            self.reports(expected).check_condition().await?;
            self.steered
                .latest(ROUNDS)?
                .check_step(expected.step, self.row.policy)
        })
        .await
    }

    async fn set_up(&mut self) -> Result<()> {
        self.change(self.row.set_up).await?;
        self.is_set_up = true;
        Ok(())
    }

    async fn change(&self, changes: &[Change]) -> Result<()> {
        let services = self.services.each_ref().map(String::as_str);
        self.site.change(changes, self.row.client, services).await
    }

    fn reports(&self, expected: Expected) -> Reports<'_> {
        Reports {
            lab: &self.site.lab,
            service: &self.services[0],
            expected,
        }
    }

    fn note(&mut self, what: &str, result: Result<()>) {
        self.line
            .problems
            .extend(result.err().map(|error| format!("{what}: {error:#}")));
    }
}

/// Creates a Service with this value of the annotation, and returns its VIPs once they are announced.
async fn create_service(site: &Site, row: &Row, name: &str, annotation: &str) -> Result<Vec<IpAddr>> {
    let mut ports = Vec::new();
    for protocol in row.protocols {
        let protocol = format!("{protocol:?}").to_uppercase();
        for port in [80].into_iter().chain(row.is_scanned.then_some(DEAD_PORT)) {
            let name = format!("{protocol}{port}").to_lowercase();
            ports.push(json!({"name": name, "protocol": protocol, "port": port, "targetPort": 8000 + port}));
        }
    }
    let lab = &site.lab;
    let spec = json!({"selector": {"app": APP}, "externalTrafficPolicy": row.policy, "ports": ports});
    lab.create_load_balancer(name, spec).await?;
    lab.patch_service(
        name,
        &json!({"metadata": {"annotations": {ANNOTATION: annotation}}}),
    )
    .await?;
    let vips = lab.wait_addresses(name, 2).await?;
    for vip in &vips {
        match site.wiring {
            Wiring::SecondSegment => lab.oracle()?.leave_alone(*vip),
            _ => lab.oracle()?.expect(*vip),
        }
        lab.wait_owner(*vip, None).await?;
    }
    Ok(vips)
}

fn none(lost: &[String]) -> Result<()> {
    ensure!(
        lost.is_empty(),
        "{}, such as {:?}",
        lost.len(),
        &lost[..lost.len().min(4)]
    );
    Ok(())
}

pub(super) fn heading() -> String {
    columns([
        "network",
        "expected",
        "kube-proxy",
        "datapath",
        "cost",
        "step up",
        "sessions kept",
        "",
    ])
}

fn columns([name, step, twin, steered, cost, step_up, kept, verdict]: [&str; 8]) -> String {
    format!("{name:<38} {step:<29} {twin:>13} {steered:>13} {cost:>7} {step_up:>7} {kept:>13} {verdict}")
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [twin, steered] = &self.served;
        let kept = format!("{} of {}", self.kept, self.held);
        let verdict = if self.problems.is_empty() { "" } else { "FAILED" };
        f.write_str(&columns([
            self.name,
            &self.step,
            twin,
            steered,
            &self.cost,
            &self.step_up,
            &kept,
            verdict,
        ]))
    }
}
