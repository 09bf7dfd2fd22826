//! Takes a Service and its twin through one row.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ferrolb_crds::datapath::{ANNOTATION, CONDITION, Step};
use ferrolb_tests::lab::process::Process;
use ferrolb_tests::lab::{Lab, clock, eventually};
use ferrolb_tests::logs;
use ferrolb_tests::survival::{Protocol, Session};
use ferrolb_tests::timeouts::SETTLING;
use futures::future::try_join_all;
use k8s_openapi::api::core::v1::Service;
use kube::Api;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::bystanders::Bystanders;
use super::programs::{self, PORT, Wrk};
use super::table::Row;
use super::trouble::Trouble;
use crate::lab::datapath::networks::row::{Change, Client};
use crate::lab::datapath::networks::site::Site;

/// One for the twin, then one for the steered Service.
pub(super) type Twins<T> = [T; 2];

/// Each bystander's attempts after the trouble, in which a late verdict would show.
const AFTERMATH: usize = 5;

pub(super) struct Trial<'a> {
    site: &'a Site,
    pub(super) lab: &'a Lab,
    pub(super) row: &'a Row,
    pub(super) names: Twins<String>,
    pub(super) vips: Twins<Vec<IpAddr>>,
    /// nginx in each pod.
    pub(super) servers: Vec<Process>,
}

/// Prints the row's line and returns its problems. Fails if the row's trouble did not happen.
pub(super) async fn run(site: &Site, row: &Row, number: usize) -> Result<Vec<String>> {
    let (lab, nodes) = (&site.lab, row.pods.nodes.iter());
    let resolvers = nodes.clone().map(|node| programs::dnsmasq(lab, row, node));
    let _resolvers = resolvers.collect::<Result<Vec<_>>>()?;
    let servers = nodes.map(|node| programs::nginx(lab, row, node, PORT));
    let mut trial = Trial {
        names: [format!("row{number}-twin"), format!("row{number}")],
        vips: Twins::default(),
        servers: servers.collect::<Result<_>>()?,
        site,
        lab,
        row,
    };
    let (twin, steered) = tokio::try_join!(trial.create(0), trial.create(1))?;
    trial.vips = [twin, steered];
    site.start_proxies()?;
    let problems = trial.go_through().await.context(row.name)?;
    site.remove_proxies()?;
    lab.kubectl(["delete", "services", "--field-selector=spec.type=LoadBalancer"])?;
    Ok(problems)
}

impl Trial<'_> {
    async fn go_through(&self) -> Result<Vec<String>> {
        let (lab, row, started) = (self.lab, self.row, clock::now());
        let is_local = row.policy == "Local";
        self.wait_served(&self.vips[0], is_local).await?;
        self.wait_step(Step::Direct).await?;
        lab.wait_datapath().await?;
        self.prepare().await?;

        let known = self.verdicts()?;
        let start = |side: usize| Bystanders::start(lab, &self.vips[side], row);
        let bystanders = [start(0)?, start(1)?];
        let load = |side: usize| Wrk::steady(lab, &self.names[side], self.vips[side][0]);
        let (loads, mut reports) = ([load(0)?, load(1)?], BTreeSet::new());
        let (onset, (evidence, mut problems)) = tokio::select! {
            result = self.disturb(&bystanders) => result?,
            Err(error) = self.watch_reports(&mut reports) => return Err(error),
        };
        let mut verdicts = self.verdicts()?;
        verdicts.retain(|verdict| !known.contains(verdict));

        let [twin, steered] = bystanders;
        let local = if is_local { &["n1"] } else { row.pods.nodes };
        let mut harms = [
            twin.finish(row, onset, local, is_local)?,
            steered.finish(row, onset, row.pods.nodes, row.step == Step::Direct)?,
        ];
        for (harm, load) in harms.iter_mut().zip(loads) {
            if let Some(errors) = load.finish().await? {
                harm.add("wrk with errors", errors);
            }
        }
        if row.step != Step::Direct {
            self.change(row.undo).await?;
        }
        let [twin, steered] = harms;
        for (kind, cases) in &steered.cases {
            if cases.len() > twin.cases.get(kind).map_or(0, Vec::len) {
                problems.push(format!("{} {kind}, such as {}", cases.len(), cases[0]));
            }
        }
        problems.extend(
            verdicts
                .first()
                .map(|first| format!("{} verdicts, such as {first}", verdicts.len())),
        );
        problems.extend(reports);
        println!(
            "{:<40} kube-proxy: {twin} | datapath: {steered} | {evidence} | {:.0?}{}",
            row.name,
            started.elapsed(),
            if problems.is_empty() { "" } else { " FAILED" }
        );
        Ok(problems)
    }

    /// Causes the trouble while the bystanders run. Returns when it started, its evidence and further problems.
    async fn disturb(&self, bystanders: &Twins<Bystanders>) -> Result<(Instant, (String, Vec<String>))> {
        let wait = async |count| {
            let since = clock::now();
            let check = async || {
                bystanders
                    .iter()
                    .try_for_each(|side| side.check_attempts(since, count))
            };
            eventually(SETTLING * 2, "the bystanders make progress", check).await
        };
        wait(2).await?;
        let (onset, mut problems) = (clock::now(), Vec::new());
        self.change(self.row.set_up).await?;
        let evidence = self.cause(&bystanders[1], &mut problems).await?;
        // A lowered Service would step up, so its obstacle outlasts the bystanders.
        if self.row.step == Step::Direct {
            self.change(self.row.undo).await?;
            wait(AFTERMATH).await?;
        }
        Ok((onset, (evidence, problems)))
    }

    /// Collects each condition and sample that shows another step than the row's.
    async fn watch_reports(&self, reports: &mut BTreeSet<String>) -> Result<Infallible> {
        // The metric does not name the Service.
        let is_any_lowered = self.row.step != Step::Direct || self.row.trouble == Trouble::Blocked;
        loop {
            let reason = reason(self.lab, &self.names[1]).await?;
            if reason != reason_of(self.row.step) {
                reports.insert(format!("the condition was {reason}"));
            }
            let lowered = self.samples("ferrolb_proxy_stepped_down_services{").await?;
            if let Some(sample) = lowered.first().filter(|_| !is_any_lowered) {
                reports.insert(format!("a proxy reported {sample}"));
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// The log events that exclude a pod, or give the steered Service another step than the row's.
    pub(super) fn verdicts(&self) -> Result<Vec<String>> {
        let mut verdicts = Vec::new();
        for node in self.lab.nodes() {
            let log = node.with_datapath(Process::read_log)?;
            // A node that reaches no peer can steer nothing itself, which matters only if it becomes the owner.
            let is_cut_off = self.row.trouble == Trouble::Blocked && node.name() == "n3";
            let steps = logs::select(&log, "step_changed")?.into_iter().filter(|line| {
                let is_ours =
                    line["service"] == "*" || line["service"] == format!("default/{}", self.names[1]);
                is_ours && !is_cut_off && line["step"] != self.row.step.as_str()
            });
            // A closed port does refuse connections, and the bystanders show whether that matters.
            let pods = logs::select(&log, "endpoint_changed")?
                .into_iter()
                .filter(|line| {
                    line["is_failing"] == true && !logs::mentions(line, "endpoint", programs::CLOSED_ENDPOINT)
                });
            verdicts.extend(steps.chain(pods).map(|line| format!("{}: {line}", node.name())));
        }
        Ok(verdicts)
    }

    /// Creates one of the Services, and returns its VIPs once they are announced.
    pub(super) async fn create(&self, side: usize) -> Result<Vec<IpAddr>> {
        let (lab, row, name) = (self.lab, self.row, &self.names[side]);
        let spec = json!({
            "selector": {"app": row.pods.app},
            "externalTrafficPolicy": row.policy,
            "sessionAffinity": if row.has_affinity { "ClientIP" } else { "None" },
            "ports": programs::ports(),
        });
        lab.create_load_balancer(name, spec).await?;
        if side == 0 {
            let patch = json!({"metadata": {"annotations": {ANNOTATION: "false"}}});
            lab.patch_service(name, &patch).await?;
        }
        self.wait_announced(name).await
    }

    pub(super) async fn wait_announced(&self, service: &str) -> Result<Vec<IpAddr>> {
        let vips = self.lab.wait_addresses(service, 2).await?;
        for vip in &vips {
            self.lab.oracle()?.expect(*vip);
            self.lab.wait_owner(*vip, None).await?;
        }
        Ok(vips)
    }

    /// Waits until both the traffic and the condition show the steered Service's step.
    pub(super) async fn wait_step(&self, step: Step) -> Result<()> {
        self.wait_served(&self.vips[1], step == Step::Direct).await?;
        eventually(SETTLING, "the condition shows the step", async || {
            let reason = reason(self.lab, &self.names[1]).await?;
            ensure!(reason == reason_of(step), "the reason is {reason}");
            Ok(())
        })
        .await
    }

    /// Waits until enough new flows to reach every pod are served, with or without the client's address.
    pub(super) async fn wait_served(&self, vips: &[IpAddr], sees_client: bool) -> Result<()> {
        let host = self.lab.remote_host()?;
        let request = async |vip: IpAddr, protocol| {
            let answer = Session::open(&host, (vip, PORT).into(), protocol)
                .await?
                .exchange(1)
                .await?;
            ensure!(answer.sees_client == sees_client, "{answer:?}");
            Ok(())
        };
        eventually(SETTLING, &format!("{vips:?} are served"), async || {
            let kinds = vips
                .iter()
                .flat_map(|vip| [(*vip, Protocol::Tcp), (*vip, Protocol::Udp)]);
            let kinds = Vec::from_iter(kinds);
            // One round at a time, so that a short accept queue suffices.
            for _ in 0..20 {
                let round = try_join_all(kinds.iter().map(|(vip, protocol)| request(*vip, *protocol)));
                timeout(Duration::from_secs(1), round).await??;
            }
            Ok(())
        })
        .await
    }

    /// All proxies' samples of a metric that are not zero, in lower case.
    pub(super) async fn samples(&self, name: &str) -> Result<Vec<String>> {
        let mut samples = Vec::new();
        for node in self.lab.nodes() {
            let page = node.datapath_metrics().await?;
            let lines = page
                .lines()
                .filter(|line| line.starts_with(name) && !line.ends_with(" 0"));
            samples.extend(lines.map(str::to_lowercase));
        }
        Ok(samples)
    }

    pub(super) async fn change(&self, changes: &[Change]) -> Result<()> {
        let [twin, steered] = &self.names;
        self.site.change(changes, Client::Routed, [steered, twin]).await
    }
}

/// The reason in a Service's datapath condition.
pub(super) async fn reason(lab: &Lab, service: &str) -> Result<String> {
    let service = Api::<Service>::default_namespaced(lab.client())
        .get(service)
        .await?;
    let conditions = service
        .status
        .and_then(|status| status.conditions)
        .unwrap_or_default();
    let condition = conditions
        .into_iter()
        .find(|condition| condition.type_ == CONDITION);
    Ok(condition.context("the Service has no datapath condition")?.reason)
}

fn reason_of(step: Step) -> &'static str {
    if step == Step::Direct {
        "Direct"
    } else {
        "Masqueraded"
    }
}
