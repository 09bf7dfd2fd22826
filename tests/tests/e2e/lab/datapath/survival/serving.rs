//! A node gets new connections only while it can serve them, unless no other node can.
//!
//! Kubernetes has its default timers, so it removes no endpoint during a row. `FERROLB_ROW` selects rows by name.

mod table;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_core::placement::candidate::EXCLUDE_LABEL;
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::survival::{Fault, Held, Load, Outcome, Protocol, Scenario, Stage};
use ferrolb_tests::timeouts::{REACTION, SETTLING};
use tokio::time::sleep;

pub(crate) use self::table::REBOOT;
use self::table::{Expect, On, ROWS, Row, SAMPLE, Setup, Step};
use crate::plugin::Plugin;

/// Frequent enough to measure an outage to 100 ms.
const LOAD: Load = Load {
    interval: Duration::from_millis(100),
    held: 4,
    pause: Duration::from_millis(500),
};

/// How long new connections may fail while a fault is repaired.
const REPAIR_LIMIT: Duration = Duration::from_secs(1);

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn every_row_on_two_nodes() -> Result<()> {
        run_all(&start(2).await?, ROWS).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn every_row_on_three_nodes() -> Result<()> {
        run_all(&start(3).await?, ROWS).await
    }

    /// For saturated CPUs, so it checks no time. Kubernetes would never remove the endpoints.
    #[tokio::test(flavor = "multi_thread")]
    async fn traffic_leaves_a_node_that_hangs_or_cannot_forward() -> Result<()> {
        let stage = super::super::stage_with_ready_nodes(2).await?;
        stage.enable_datapath().await?;
        let (lab, node) = (stage.lab(), stage.node(0)?);
        let traffic = stage.traffic(&stage.vips(), super::super::LOAD).await?;
        // A pod with a UDP port is judged by its TCP ports only once the proxy, which samples every second, has seen them serve.
        traffic.wait_attempts(25).await?;
        for fault in SAMPLE {
            fault.inflict(lab, node).await?;
            traffic
                .wait_only("n2")
                .await
                .with_context(|| format!("{fault:?}"))?;
            fault.repair(lab, node).await?;
            stage.wait_datapath().await?;
        }
        Ok(())
    }
}

async fn start(nodes: u8) -> Result<Stage> {
    let lab = Lab::builder().process_nodes(nodes).default_timers();
    let stage = Stage::start_in(lab.start().await?, &[]).await?;
    stage.enable_datapath().await?;
    Ok(stage)
}

pub(crate) async fn run_all(stage: &Stage, rows: &[Row]) -> Result<()> {
    let filter = std::env::var("FERROLB_ROW").unwrap_or_default();
    let rows = Vec::from_iter(rows.iter().filter(|row| row.name.contains(&filter)));
    ensure!(!rows.is_empty(), "no row matches {filter:?}");
    let mut problems = Vec::new();
    for (number, row) in rows.into_iter().enumerate() {
        println!("{}", row.name);
        let found = run(stage, row, number).await.context(row.name)?;
        problems.extend(found.iter().map(|problem| format!("{}: {problem}", row.name)));
    }
    ensure!(problems.is_empty(), "{problems:#?}");
    Ok(())
}

/// `n1` owns one VIP of each policy and family, and which ones alternates from row to row.
async fn run(stage: &Stage, row: &Row, number: usize) -> Result<Vec<String>> {
    let lab = stage.lab();
    let mut scenario = Scenario::start(stage, LOAD).await?;
    let (one, other) = (stage.node(number % 2)?, stage.node((number + 1) % 2)?);
    scenario.move_vips([one, other, other, one]).await?;
    set_up(stage, &mut scenario, row.setup, true).await?;
    let sessions = match row.keeps_connections {
        true => Some(
            Held::open(
                &lab.remote_host()?,
                &stage.vips(),
                &[Protocol::Tcp, Protocol::Udp],
            )
            .await?,
        ),
        false => None,
    };
    let (mut limits, mut problems) = (Vec::new(), Vec::new());
    for step in row.steps {
        let position = scenario.begin_fault(&format!("{:?} on {:?}", step.fault, step.on));
        limits.push((position, step.limit, false));
        inflict(lab, step).await?;
    }
    // A new UDP flow takes another way than a connection: it visits every node.
    let new = Held::start(&lab.remote_host()?, &stage.vips(), &[Protocol::Udp]);
    problems.extend(new.lost(REPAIR_LIMIT).await.into_iter().take(4));
    drop(new);
    if let Some(sessions) = sessions {
        problems.extend(sessions.lost(REACTION).await.into_iter().take(4));
    }
    limits.push((scenario.begin_fault("repair"), Some(REPAIR_LIMIT), true));
    repair(lab, row.steps).await?;
    set_up(stage, &mut scenario, row.setup, false).await?;
    wait_recovery(stage).await?;
    scenario.settle().await?;
    let outcomes = scenario.finish().await?;
    let events = Vec::from_iter(outcomes.chunk_by(|one, other| one.event.at == other.event.at));
    for (position, limit, is_repair) in limits {
        problems.extend(judge(events[position], limit, is_repair));
        let broken = events[position].iter().flat_map(|flow| &flow.broken);
        problems.extend(broken.filter(|text| row.must_keep(text)).take(4).cloned());
    }
    Ok(problems)
}

async fn set_up(stage: &Stage, scenario: &mut Scenario<'_>, setup: Setup, is_on: bool) -> Result<()> {
    let (lab, nodes) = (stage.lab(), stage.lab().nodes());
    match setup {
        Setup::Plain => {}
        Setup::OnlyPodOnFirst => {
            for node in &nodes[1..] {
                match is_on {
                    true => scenario.scale_down(node).await?,
                    false => scenario.scale_up(node).await?,
                }
            }
        }
        Setup::LastIsExcluded => {
            let last = nodes[nodes.len() - 1].name();
            lab.label_node(&last, EXCLUDE_LABEL, is_on.then_some("")).await?;
            for vip in stage.vips().into_iter().filter(|_| is_on) {
                lab.wait_owner(vip, Some(&last)).await?;
            }
        }
    }
    Ok(())
}

fn targets(lab: &Lab, on: On) -> &[Node] {
    let nodes = lab.nodes();
    match on {
        On::First => &nodes[..1],
        On::Second => &nodes[1..2],
        On::Others => &nodes[1..],
        On::AllButLast => &nodes[..nodes.len() - 1],
        On::All => nodes,
    }
}

async fn inflict(lab: &Lab, step: &Step) -> Result<()> {
    let (end, nodes) = (sleep(step.length), targets(lab, step.on));
    let before = match step.expect {
        Expect::Repair => repairs(&nodes[0]).await?,
        _ => 0,
    };
    futures::future::try_join_all(nodes.iter().map(|node| step.fault.inflict(lab, node))).await?;
    end.await;
    match step.expect {
        Expect::Nothing => {}
        Expect::Repair => ensure!(repairs(&nodes[0]).await? > before, "no repair is reported"),
        Expect::Finding(reason) => wait_finding(lab, reason).await?,
    }
    Ok(())
}

/// A node that has lost power needs no other repair.
async fn repair(lab: &Lab, steps: &[Step]) -> Result<()> {
    let mut booted = Vec::new();
    for step in steps.iter().rev() {
        for node in targets(lab, step.on) {
            if step.fault == Fault::ApiOutage || !booted.contains(&node.name()) {
                step.fault.repair(lab, node).await?;
            }
            booted.extend((step.fault == Fault::PowerCut).then(|| node.name()));
        }
    }
    Ok(())
}

/// Waits until every node and pod gets connections again, and every speaker would take a VIP.
pub(super) async fn wait_recovery(stage: &Stage) -> Result<()> {
    let lab = stage.lab();
    let (client, vips) = (lab.remote_host()?, stage.vips());
    eventually(SETTLING * 2, "every node serves", async || {
        for vip in &vips {
            let mut unseen = Vec::from_iter(lab.nodes().iter().map(Node::name));
            for _ in 0..20 {
                let served = client.http_get(*vip, 80).await?;
                unseen.retain(|node| *node != served.node);
            }
            ensure!(unseen.is_empty(), "{vip} does not reach {unseen:?}");
        }
        Ok(())
    })
    .await?;
    stage.wait_datapath().await
}

/// The outage of a fault counts from its start. A repair takes a while, so its outage counts from the first failure.
pub(super) fn judge(flows: &[Outcome], limit: Option<Duration>, is_repair: bool) -> Option<String> {
    let outage = |flow: &Outcome| {
        flow.outage
            - if is_repair {
                flow.first_failure
            } else {
                Duration::ZERO
            }
    };
    let worst = flows
        .iter()
        .max_by_key(|flow| (outage(flow), flow.failed.len()))?;
    let failed: usize = flows.iter().map(|flow| flow.failed.len()).sum();
    let text = format!(
        "{}: {failed} new connections failed, for {:.2?}",
        worst.event.name,
        outage(worst)
    );
    println!("    {text}");
    let is_met = limit.map_or(failed == 0, |limit| outage(worst) <= limit);
    (!is_met).then(|| format!("{text} in {}; the limit is {limit:?}", worst.flow))
}

async fn repairs(node: &Node) -> Result<u64> {
    let page = node.datapath_metrics().await?;
    let mut lines = page.lines();
    let value = lines.find_map(|line| line.strip_prefix("ferrolb_proxy_repairs_total "));
    Ok(value.context("the metric is missing")?.parse()?)
}

async fn wait_finding(lab: &Lab, reason: &str) -> Result<()> {
    eventually(REACTION, &format!("doctor reports {reason} on n1"), async || {
        let report = tokio::task::block_in_place(|| Plugin::of(lab).json("doctor"))?;
        let mut findings = report["findings"].as_array().context("no findings")?.iter();
        let is_found = findings.any(|finding| finding["reason"] == reason && finding["object"] == "Node n1");
        ensure!(is_found, "{report}");
        Ok(())
    })
    .await
}
