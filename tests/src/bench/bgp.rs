//! Measures BGP with FRR and BIRD as the router. BIRD on the nodes is the baseline, and has no budgets.

use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;

mod events;
mod scale;
mod steady;

use self::events::Events;
use self::steady::Upload;
use super::rounds::{self, share};
use super::table::Table;
use crate::bgp::conventional::Fleet;
use crate::bgp::{Failover, Software, Speakers};
use crate::lab::{Lab, clock};
use crate::survival::{Load, Loss, Scenario, Stage};

const LOAD: Load = Load {
    interval: Duration::from_millis(10),
    held: 15,
    pause: Duration::from_millis(200),
};

/// The time until the API server is started again. It then needs a few seconds more.
const API_OUTAGE: Duration = Duration::from_secs(2);

const FAILOVERS: [(Failover, Event); 3] = [
    (Failover::Med, Event::Med),
    (Failover::NextHops, Event::NextHops),
    (Failover::Bfd, Event::Bfd),
];

const METHOD: &str = "\
Three nodes with the datapath and a pod each advertise to a router that runs the plugin's configuration. A client behind
it has four flows (policies Cluster and Local, IPv4 and IPv6). Each holds 15 TCP connections and opens a new one every
10 ms. A dying node loses its power and its link in turn. An outage lasts from the fault to the first new connection
after the last failed one, in the worst flow. A held connection is broken if it is reset or silent for 11.8 s. The hold
time is 9 s, and BFD's detection time is 3 times 100 ms. The baseline is BIRD on the nodes, with the same datapath.
The datapath's reset grace period is 0 instead of the default 5 s.";

/// Benchmark options.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Rounds for each of med, next-hops, bfd and scale, and for the planned events together; the routers share them.
    #[arg(long, default_value_t = 30)]
    rounds: usize,
    /// Such rounds with BIRD on the nodes, for comparison. BFD gets as many as FerroLB, because they set its budget.
    /// 0 skips them all, and that budget.
    #[arg(long, default_value_t = 4)]
    bird_rounds: usize,
    /// The routers.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "frr,bird")]
    routers: Vec<Software>,
    /// The events to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Event::value_variants().to_vec())]
    events: Vec<Event>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Event {
    /// The router's routes, and an upload to three rate-limited nodes.
    Steady,
    /// A node dies, with default settings. In every third round, a second one follows.
    Med,
    /// A node's programs are killed and its rules removed, once for each router.
    Killed,
    /// A node dies, with floating next hops and no BFD.
    NextHops,
    /// A node dies, with BFD.
    Bfd,
    /// A node is drained and undrained.
    Drain,
    /// A speaker restarts.
    Restart,
    /// All speakers and proxies restart in turn.
    Upgrade,
    /// The community of all routes changes.
    Reconfigure,
    /// The API server is killed and started again.
    ApiOutage,
    /// A session with 10,000 addresses comes up, and they fail over.
    Scale,
}

/// What runs on the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subject {
    FerroLb,
    Bird,
}

/// The rounds with one subject, router and `BGPPeer`.
#[derive(Debug)]
struct Run {
    subject: Subject,
    router: Software,
    failover: Failover,
    has_steady_state: bool,
    has_kill: bool,
    /// Each with its number.
    planned: Vec<(usize, Event)>,
    deaths: Range<usize>,
}

/// Runs the benchmark and fails if a budget is exceeded. If a round fails, the tables have the earlier results.
pub(super) async fn run(args: Args) -> Result<()> {
    let began = clock::now();
    println!("{METHOD}\n");
    let (mut table, mut events) = (Table::default(), Events::default());
    let mut result = measure_traffic(&args, &mut table, &mut events).await;
    if result.is_ok() && args.events.contains(&Event::Scale) {
        result = scale::measure(&args, &mut table).await;
    }
    println!("\nAll results, after {} s:\n", began.elapsed().as_secs());
    events.print()?;
    print!("\n{table}");
    result?;
    super::verdict(&[events.excesses()?, table.excesses()].concat())
}

async fn measure_traffic(args: &Args, table: &mut Table, events: &mut Events) -> Result<()> {
    let (baseline, own) = (args.runs(Subject::Bird), args.runs(Subject::FerroLb));
    if baseline.is_empty() && own.is_empty() {
        return Ok(());
    }
    // Without a grace, a round does not wait 5 s for the resets of the dead pod's connections.
    let stage = Stage::start_routed(&["--reset-grace-ms=0"]).await?;
    // The baseline goes first, because FerroLB's speakers would use the same BGP sessions and BFD ports.
    for run in &baseline {
        run.measure(&stage, table, events).await?;
    }
    stage.start_speakers().await?;
    for run in &own {
        run.measure(&stage, table, events).await?;
    }
    Ok(())
}

impl Args {
    const fn rounds_of(&self, subject: Subject) -> usize {
        match subject {
            Subject::FerroLb => self.rounds,
            Subject::Bird => self.bird_rounds,
        }
    }

    /// Divides a subject's rounds among the routers and the kinds of failover. Each planned event gets at least one.
    fn runs(&self, subject: Subject) -> Vec<Run> {
        let (rounds, routers) = (self.rounds_of(subject), self.routers.len());
        let kinds = self.events.iter().copied().filter(|event| event.is_planned());
        let planned_rounds = rounds.max(kinds.clone().count());
        let planned: Vec<_> = kinds.cycle().take(planned_rounds).enumerate().collect();
        let mut runs = Vec::new();
        for (index, &router) in self.routers.iter().enumerate() {
            for (failover, death) in FAILOVERS {
                let own = share(planned.len(), runs.len(), routers * FAILOVERS.len());
                // BIRD has only the hold time in place of both the MED and floating next hops.
                let is_measured =
                    self.events.contains(&death) && (subject, death) != (Subject::Bird, Event::NextHops);
                let deaths = match death {
                    _ if !is_measured => 0,
                    Event::Bfd => self.rounds,
                    _ => rounds,
                };
                let has = |event| failover == Failover::Med && self.events.contains(&event);
                runs.push(Run {
                    subject,
                    router,
                    failover,
                    has_steady_state: has(Event::Steady),
                    has_kill: has(Event::Killed) && subject == Subject::FerroLb,
                    planned: planned.get(own).unwrap_or_default().to_vec(),
                    deaths: share(deaths, index, routers),
                });
            }
        }
        runs.retain(|run| rounds > 0 && (run.has_steady_state || run.has_events()));
        runs
    }
}

impl Event {
    const fn is_planned(self) -> bool {
        !matches!(
            self,
            Self::Steady | Self::Med | Self::Killed | Self::NextHops | Self::Bfd | Self::Scale
        )
    }
}

impl Subject {
    const fn as_str(self) -> &'static str {
        match self {
            Self::FerroLb => "FerroLB",
            Self::Bird => "BIRD",
        }
    }

    /// The start of a row's name.
    fn with_router(self, router: Software) -> String {
        format!("{} to {}", self.as_str(), router.as_str().to_uppercase())
    }

    /// Only FerroLB has budgets.
    fn budget<T>(self, limit: T) -> Option<T> {
        (self == Self::FerroLb).then_some(limit)
    }
}

impl Run {
    fn has_events(&self) -> bool {
        !self.planned.is_empty() || !self.deaths.is_empty() || self.has_kill
    }

    fn name(&self) -> String {
        let failover = match (self.failover, self.subject) {
            (Failover::Bfd, _) => "BFD",
            (Failover::NextHops, Subject::FerroLb) => "floating next hops",
            (Failover::Med, Subject::FerroLb) => "default settings",
            (_, Subject::Bird) => "hold time",
        };
        format!("{}, {failover}", self.subject.with_router(self.router))
    }

    async fn measure(&self, stage: &Stage, table: &mut Table, events: &mut Events) -> Result<()> {
        let (planned, deaths) = (self.planned.len(), self.deaths.len());
        println!("{}: {planned} planned events, {deaths} deaths.", self.name());
        let upload = Upload::create(stage.lab()).await?;
        let router = stage.start_router(self.router, self.failover).await?;
        let speakers = match self.subject {
            Subject::FerroLb => Speakers::FerroLb,
            Subject::Bird => {
                let vips = [stage.vips(), upload.vips()].concat();
                Speakers::Bird(Fleet::start(stage.lab(), &vips, self.failover == Failover::Bfd).await?)
            }
        };
        if (self.subject, self.failover) == (Subject::FerroLb, Failover::NextHops) {
            stage.wait_next_hops(&router).await?;
        }
        if self.has_steady_state {
            steady::measure(table, stage, &router, &upload, self).await?;
        }
        // A Service outside the datapath would make the speakers wait for a node that may be slow.
        Upload::delete(stage.lab())?;
        if !self.has_events() {
            return Ok(());
        }
        let mut scenario = Scenario::behind(&router, stage, speakers, LOAD).await?;
        let result = self.play(stage.lab(), &mut scenario).await;
        let result = result.inspect_err(rounds::print_failure);
        events.add(self, scenario.finish_rounds().await?)?;
        result
    }

    async fn play(&self, lab: &Lab, scenario: &mut Scenario<'_>) -> Result<()> {
        rounds::run("planned events", self.planned.clone(), async |(number, event)| {
            let node = scenario.busiest_node(number).await?;
            match event {
                Event::Drain => scenario.drain(node).await?,
                Event::Restart => scenario.restart_speaker(node).await?,
                Event::Upgrade => scenario.restart(lab.nodes()).await?,
                Event::Reconfigure => scenario.reconfigure().await?,
                Event::ApiOutage => scenario.lose_api_server(API_OUTAGE).await?,
                Event::Steady | Event::Med | Event::Killed | Event::NextHops | Event::Bfd | Event::Scale => {}
            }
            Ok(())
        })
        .await?;
        rounds::run("deaths", self.deaths.clone(), async |number| {
            let loss = if number % 2 == 0 { Loss::Power } else { Loss::Cable };
            let node = scenario.busiest_node(number).await?;
            scenario.fail(node, loss, false).await?;
            let is_default = (self.subject, self.failover) == (Subject::FerroLb, Failover::Med);
            if is_default && number % 3 == 2 {
                scenario
                    .fail(scenario.busiest_node(number).await?, loss, false)
                    .await?;
            }
            scenario.restore().await?;
            if is_default {
                scenario.wait_all_nodes().await?;
            }
            Ok(())
        })
        .await?;
        if self.has_kill {
            scenario.kill_programs(scenario.busiest_node(0).await?).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(rounds: usize, events: &[Event]) -> Args {
        Args {
            rounds,
            bird_rounds: 0,
            routers: vec![Software::Frr, Software::Bird],
            events: events.to_vec(),
        }
    }

    #[test]
    fn runs_add_up_to_the_rounds() {
        let args = args(30, Event::value_variants());
        let runs = args.runs(Subject::FerroLb);
        let counts: Vec<_> = runs
            .iter()
            .map(|run| (run.planned.len(), run.deaths.len()))
            .collect();
        assert_eq!(counts, [(5, 15); 6]);
        assert!(args.runs(Subject::Bird).is_empty());
    }

    #[test]
    fn only_selected_events_run_and_each_at_least_once() {
        let runs = args(1, &[Event::Drain, Event::Restart]).runs(Subject::FerroLb);
        let planned: Vec<_> = runs.iter().flat_map(|run| run.planned.clone()).collect();
        assert_eq!(planned, [(0, Event::Drain), (1, Event::Restart)]);
        assert!(
            runs.iter()
                .all(|run| run.deaths.is_empty() && !run.has_steady_state)
        );
        assert!(args(30, &[Event::Scale]).runs(Subject::FerroLb).is_empty());
    }
}
