//! Random faults under traffic, for `FERROLB_SOAK_SECONDS`. `FERROLB_SEED` repeats the sequence of faults.

mod unreliable;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::node::Program::{Kubelet, Pods, Proxy, Speaker};
use ferrolb_tests::lab::process::Process;
use ferrolb_tests::lab::{Lab, clock, eventually};
use ferrolb_tests::survival::{
    APP, Disturbance, EVERYTHING, Fault, Loss, Outcome, SWITCH_RESTART, Scenario, Stage,
};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::sleep;

use self::unreliable::UnreliableClients;
use super::serving::{judge, wait_recovery};
use super::{LOAD, check};
use crate::churn::{number, seed};

const NODES: usize = 3;

/// The node whose proxy is never restarted, because a restart would hide growth.
const WITNESS: usize = 0;

/// The allocator's slack, and code that is paged in when it first runs.
const MEMORY_TOLERANCE_KIB: u64 = 1024;

/// The longest pause that must break no connection.
const MAX_PAUSE_MS: u64 = 4_000;

/// The longest that new connections may fail while a healthy pod is reachable, whatever else has failed.
const MAX_OUTAGE: Duration = Duration::from_secs(5);

/// The faults that overlap in pairs, each on a node of its own.
const FAULTS: [Fault; 14] = [
    Fault::Hang(EVERYTHING),
    Fault::Hang(&[Proxy]),
    Fault::Stop(&[Kubelet, Pods]),
    Fault::PodsVanish,
    Fault::NoForwarding,
    Fault::LoadRules,
    Fault::LoadFirewall,
    Fault::ApiOutage,
    Fault::SwitchRestart,
    // The rest restart the proxy.
    Fault::Stop(EVERYTHING),
    Fault::Stop(&[Kubelet, Pods, Proxy]),
    Fault::Stop(&[Proxy]),
    Fault::Restart(&[Proxy, Speaker]),
    Fault::PowerCut,
];

/// How many of [`FAULTS`] may happen to the witness.
const WITNESS_FAULTS: usize = 9;

struct Soak<'a> {
    stage: &'a Stage,
    scenario: Scenario<'a>,
    random: StdRng,
    /// The number of pods on each node.
    pods: [usize; NODES],
    /// The position of each event of a pair of faults, its limit, and whether it is a repair.
    overlaps: Vec<(usize, Duration, bool)>,
}

mod full {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread")]
        async fn random_faults_break_no_connection_and_leak_nothing() -> Result<()> {
            let duration = Duration::from_secs(number("FERROLB_SOAK_SECONDS")?.unwrap_or(60));
            let random = StdRng::seed_from_u64(seed()?);
            let lab = Lab::builder().process_nodes(NODES as u8).default_timers();
            let stage = Stage::start_in(lab.start().await?, &[]).await?;
            stage.enable_datapath().await?;
            let mut soak = Soak {
                stage: &stage,
                scenario: Scenario::start(&stage, LOAD).await?,
                random,
                pods: [1; NODES],
                overlaps: Vec::new(),
            };
            let unreliable = UnreliableClients::start(&stage)?;
            let (rules, started) = (count_steady_rules(&stage).await?, clock::now());
            let mut memory = Vec::new();
            while started.elapsed() < duration {
                if let Err(error) = soak.step().await {
                    // Printed, because a violation that the lab's packet oracle finds would replace it.
                    println!("A step failed: {error:#}");
                    report(&judge_overlaps(&soak.scenario.finish().await?, &soak.overlaps).0);
                    return Err(error);
                }
                memory.push(stage.node(WITNESS)?.with_datapath(Process::resident_kib)?);
            }
            for (node, pods) in stage.lab().nodes().iter().zip(soak.pods) {
                for _ in 1..pods {
                    soak.scenario.scale_down(node).await?;
                }
            }
            let (outcomes, mut slow) = judge_overlaps(&soak.scenario.finish().await?, &soak.overlaps);
            report(&outcomes);
            unreliable.finish()?;
            let (warm, last) = (memory[memory.len() / 4], memory[memory.len() - 1]);
            println!("Proxy memory: {warm} KiB after a quarter of the run, {last} KiB at its end");
            ensure!(
                last <= warm + MEMORY_TOLERANCE_KIB,
                "the proxy grew: {memory:?} KiB"
            );
            eventually(Duration::from_secs(10), "the rules are as before", async || {
                let now = count_rules(&stage)?;
                ensure!(now == rules, "{rules:?} objects became {now:?}");
                println!("nftables objects per node: {rules:?} before, {now:?} after");
                Ok(())
            })
            .await?;
            slow.extend(outcomes.iter().filter_map(Outcome::slow_recovery));
            ensure!(slow.is_empty(), "{slow:#?}");
            check(&outcomes)
        }
    }
}

/// Returns the outcomes of the single faults, which have stricter limits, and the pairs' violations of the invariant.
fn judge_overlaps(outcomes: &[Outcome], overlaps: &[(usize, Duration, bool)]) -> (Vec<Outcome>, Vec<String>) {
    let (mut singles, mut violations) = (Vec::new(), Vec::new());
    let events = outcomes.chunk_by(|one, other| one.event.at == other.event.at);
    for (position, flows) in events.enumerate() {
        match overlaps.iter().find(|(at, ..)| *at == position) {
            Some((_, limit, is_repair)) => violations.extend(judge(flows, Some(*limit), *is_repair)),
            None => singles.extend_from_slice(flows),
        }
    }
    (singles, violations)
}

impl Soak<'_> {
    async fn step(&mut self) -> Result<()> {
        let number = self.random.random_range(0..NODES);
        let node = self.stage.node(number)?;
        match self.random.random_range(0..28) {
            16.. => self.overlap().await,
            0..=3 => self.failure(number).await,
            4 if self.pods[number] < 3 => {
                self.pods[number] += 1;
                self.scenario.scale_up(node).await
            }
            4 | 5 if self.pods[number] > 1 => {
                self.pods[number] -= 1;
                self.scenario.scale_down(node).await
            }
            5 | 6 => self.scenario.replace_pod(node).await,
            7 => {
                self.scenario
                    .restart(&self.stage.lab().nodes()[WITNESS + 1..])
                    .await
            }
            8 => self.churn_service().await,
            9..=12 => self.drop_frames(&node.name()).await,
            _ => self.disturb(&[0, 1, 2]).await,
        }
    }

    /// Starts two faults one after the other, and repairs them in either order. The third node stays healthy.
    async fn overlap(&mut self) -> Result<()> {
        let (lab, mut numbers, mut pair) = (self.stage.lab(), [0, 1, 2], Vec::new());
        numbers.shuffle(&mut self.random);
        for number in &numbers[..2] {
            let possible = if *number == WITNESS {
                &FAULTS[..WITNESS_FAULTS]
            } else {
                &FAULTS[..]
            };
            let others = Vec::from_iter(possible.iter().filter(|fault| {
                **fault != Fault::ApiOutage || pair.iter().all(|(known, _)| known != *fault)
            }));
            let (fault, node) = (
                **others.choose(&mut self.random).context("no fault")?,
                self.stage.node(*number)?,
            );
            if fault == Fault::LoadRules {
                Fault::SaveRules.inflict(lab, node).await?;
                self.scenario.scale_up(node).await?;
                self.scenario.scale_down(node).await?;
            }
            pair.push((fault, node));
        }
        for (fault, node) in &pair {
            // No pod is reachable while the switch is down.
            let limit = MAX_OUTAGE
                + if *fault == Fault::SwitchRestart {
                    SWITCH_RESTART
                } else {
                    Duration::ZERO
                };
            let position = self
                .scenario
                .begin_fault(&format!("{fault:?} on {}", node.name()));
            self.overlaps.push((position, limit, false));
            let end = sleep(limit + Duration::from_secs(2));
            fault.inflict(lab, node).await?;
            end.await;
        }
        pair.shuffle(&mut self.random);
        for (fault, node) in pair {
            let position = self
                .scenario
                .begin_fault(&format!("repair of {fault:?} on {}", node.name()));
            self.overlaps.push((position, MAX_OUTAGE, true));
            fault.repair(lab, node).await?;
            if fault == Fault::ApiOutage {
                lab.restart_controller_manager()?;
            }
            sleep(Duration::from_millis(self.random.random_range(0..4_000))).await;
        }
        wait_recovery(self.stage).await?;
        self.scenario.settle().await
    }

    /// Silences this node or the whole switch, or makes the switch lose frames.
    async fn drop_frames(&mut self, node: &str) -> Result<()> {
        let disturbance = match self.random.random_range(0..4) {
            0 => Disturbance::SilentSwitch,
            1 => Disturbance::Loss(self.random.random_range(1..=20)),
            _ => Disturbance::SilentNode(node),
        };
        let length = Duration::from_millis(self.random.random_range(100..=MAX_PAUSE_MS));
        self.scenario.disturb(disturbance, length).await
    }

    /// Fails a node until its connections are reset and sometimes up to a minute longer, which may make it NotReady.
    async fn failure(&mut self, number: usize) -> Result<()> {
        let loses_power = self.random.random_bool(0.7) && number != WITNESS;
        let loss = if loses_power { Loss::Power } else { Loss::Cable };
        let is_api_out = self.random.random_bool(0.3);
        self.scenario
            .fail(self.stage.node(number)?, loss, is_api_out)
            .await?;
        let others: Vec<_> = (0..NODES).filter(|other| *other != number).collect();
        match self.random.random_range(0..4) {
            0 => {}
            1 => sleep(Duration::from_millis(self.random.random_range(0..60_000))).await,
            _ => self.disturb(&others).await?,
        }
        self.scenario.restore().await
    }

    /// Moves VIPs among these nodes, or kills a program on one of them.
    async fn disturb(&mut self, numbers: &[usize]) -> Result<()> {
        let picks = [(); 4].map(|()| numbers[self.random.random_range(0..numbers.len())]);
        let nodes = picks.map(|number| &self.stage.lab().nodes()[number]);
        match self.random.random_range(0..4) {
            0 => self.scenario.kill_speaker(nodes[0]).await,
            1 if picks[0] != WITNESS => self.scenario.kill_proxy(nodes[0]).await,
            _ => self.scenario.move_vips(nodes).await,
        }
    }

    async fn churn_service(&mut self) -> Result<()> {
        self.scenario.begin("another Service comes and goes");
        let lab = self.stage.lab();
        let spec = json!({"selector": {"app": APP}, "sessionAffinity": "ClientIP"});
        lab.create_load_balancer("other", spec).await?;
        lab.wait_addresses("other", 2).await?;
        self.scenario.settle().await?;
        lab.kubectl(["delete", "service", "other"]).map(drop)
    }
}

/// A proxy has further rules for its first 2 s.
async fn count_steady_rules(stage: &Stage) -> Result<Vec<usize>> {
    eventually(Duration::from_secs(30), "the rules stay the same", async || {
        let before = count_rules(stage)?;
        sleep(Duration::from_secs(3)).await;
        ensure!(count_rules(stage)? == before);
        Ok(before)
    })
    .await
}

/// The number of chains, rules, sets and elements on each node.
fn count_rules(stage: &Stage) -> Result<Vec<usize>> {
    let mut counts = Vec::new();
    for node in stage.lab().nodes() {
        let mut count = 0;
        for family in ["ip", "ip6"] {
            let table = node.exec("nft", &["--json", "list", "table", family, "ferrolb"])?;
            let table: Value = serde_json::from_str(&table)?;
            for object in table["nftables"].as_array().context("nft listed no objects")? {
                // The traffic fills the sets and maps that have a maximum size, and their elements expire.
                if object["set"]["size"].is_number() || object["map"]["size"].is_number() {
                    continue;
                }
                let elements = ["set", "map"].map(|kind| object[kind]["elem"].as_array().map_or(0, Vec::len));
                count += 1 + elements.iter().sum::<usize>();
            }
        }
        counts.push(count);
    }
    Ok(counts)
}

fn report(outcomes: &[Outcome]) {
    let events = outcomes.chunk_by(|one, other| one.event.at == other.event.at);
    for flows in events.clone() {
        let (event, failed) = (&flows[0].event, flows.iter().map(|flow| flow.failed.len()));
        println!(
            "{:7.1?} {} {}: {} new connections failed, within {:.0?}",
            event.at - outcomes[0].event.at,
            event.name,
            event.failure.as_ref().map_or("", |failure| &failure.node),
            failed.sum::<usize>(),
            flows.iter().map(|flow| flow.outage).max().unwrap_or_default(),
        );
    }
    let slow = outcomes.iter().filter_map(Outcome::slow_recovery);
    for problem in outcomes.iter().flat_map(Outcome::damage).chain(slow) {
        println!("{problem}");
    }
    let sum = |count: fn(&Outcome) -> usize| outcomes.iter().map(count).sum::<usize>();
    println!(
        "{} events, {} of them node failures; held connections survived {} times and broke {} times",
        events.clone().count(),
        events.filter(|flows| flows[0].event.failure.is_some()).count(),
        sum(|outcome| outcome.kept),
        sum(|outcome| outcome.broken.len()),
    );
    println!(
        "{} lost connections were reset and {} were not",
        sum(|outcome| outcome.resets.len()),
        sum(|outcome| outcome.hung.len() + outcome.hung_on_reused_port),
    );
}
