//! Sums up the rounds with traffic, and compares them with their budgets.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use k8s_openapi::jiff::Timestamp;

use super::{Run, Subject};
use crate::bench::percentile;
use crate::bgp::Failover;
use crate::lab::clock;
use crate::survival::{Outcome, Round};

/// The p99 outage with default settings.
const MED_BUDGET: Duration = Duration::from_millis(400);

/// The longest outage after a node's programs are killed.
const KILLED_BUDGET: Duration = Duration::from_secs(1);

/// The p99 outage with floating next hops.
const NEXT_HOP_BUDGET: Duration = Duration::from_millis(300);

/// The longest outage with BFD, relative to that with BIRD on the nodes. The router decides most of it.
const BFD_BUDGET: f64 = 1.1;

/// The rounds so far.
#[derive(Default)]
pub(super) struct Events {
    /// By whether the event is planned, and by name.
    rows: BTreeMap<(bool, String), Row>,
    /// What FerroLB broke.
    damage: Vec<String>,
    /// The longest outage with BFD and BIRD on the nodes, whose rounds come first.
    bfd_baseline: Option<Duration>,
}

#[derive(Default)]
struct Row {
    rounds: Vec<Round>,
    /// A percentile of the outages, and its limit.
    budget: Option<(usize, Duration)>,
}

impl Events {
    /// Adds a run's rounds. Prints those of FerroLB that missed a budget, with the time to look for in the logs.
    pub(super) fn add(&mut self, run: &Run, rounds: Vec<Round>) -> Result<()> {
        for round in rounds {
            let (event, is_planned) = (&round.event, round.event.is_planned());
            let (outage, damage) = (round.outage(), round.damage());
            let name = if is_planned {
                run.subject.as_str().to_owned()
            } else {
                run.name()
            };
            let budget = match (run.subject, run.failover) {
                (Subject::Bird, Failover::Bfd) if !is_planned => {
                    self.bfd_baseline = self.bfd_baseline.max(Some(outage));
                    None
                }
                (Subject::Bird, _) => None,
                _ if is_planned => Some((100, Duration::ZERO)),
                _ if event.name == "programs are killed" => Some((100, KILLED_BUDGET)),
                (_, Failover::Med) => Some((99, MED_BUDGET)),
                (_, Failover::NextHops) => Some((99, NEXT_HOP_BUDGET)),
                (_, Failover::Bfd) => self.bfd_baseline.map(|it| (100, it.mul_f64(BFD_BUDGET))),
            };
            let is_late = budget.is_some_and(|(_, limit)| outage > limit);
            if run.subject == Subject::FerroLb && (is_late || !damage.is_empty()) {
                let at = Timestamp::try_from(clock::wall_clock() - event.at.elapsed())?;
                println!("{at:.3} {}: outage {outage:.0?}, {damage:?}", event.name);
                let describe = |problem: &String| format!("{}, {problem}", run.name());
                self.damage.extend(damage.iter().map(describe));
            }
            let key = (is_planned, format!("{}, {name}", event.name));
            let row = self.rows.entry(key).or_default();
            row.budget = budget;
            row.rounds.push(round);
        }
        Ok(())
    }

    /// Prints a Markdown table.
    pub(super) fn print(&self) -> Result<()> {
        println!(
            "| event | rounds | outage p50 | p99 | max | budget | new failed | held kept | other sessions closed |\n\
             |---|---|---|---|---|---|---|---|---|"
        );
        for ((_, name), row) in &self.rows {
            let [p50, p99, max] = [50, 99, 100].map(|percent| row.outage(percent));
            let (p50, p99, max) = (p50?.as_millis(), p99?.as_millis(), max?.as_millis());
            let budget = row.budget.map(|(_, limit)| format!("{} ms", limit.as_millis()));
            let (failed, attempts) = (row.sum(|it| it.failed.len()), row.sum(|it| it.attempts));
            let (kept, broken) = (row.sum(|it| it.kept), row.sum(|it| it.broken.len()));
            let closed: usize = row.rounds.iter().map(|round| round.closed_sessions.len()).sum();
            println!(
                "| {name} | {} | {p50} ms | {p99} ms | {max} ms | {} \
                 | {failed} of {attempts} | {kept} of {} | {closed} |",
                row.rounds.len(),
                budget.unwrap_or_default(),
                kept + broken
            );
        }
        let hung: usize = self
            .rows
            .values()
            .map(|row| row.sum(|it| it.hung_on_reused_port))
            .sum();
        println!("\nConnections to a dead node that timed out because their client port was reused: {hung}");
        Ok(())
    }

    /// Describes every missed budget.
    pub(super) fn excesses(&self) -> Result<Vec<String>> {
        let mut excesses = self.damage.clone();
        for ((_, name), row) in &self.rows {
            let Some((percent, limit)) = row.budget else {
                continue;
            };
            let outage = row.outage(percent)?;
            if outage > limit {
                excesses.push(format!(
                    "{name}: p{percent} outage is {outage:.1?}; the budget is {limit:?}"
                ));
            }
            if row.sum(|outcome| outcome.kept) == 0 {
                excesses.push(format!("{name}: no connection was held"));
            }
        }
        Ok(excesses)
    }
}

impl Row {
    fn outage(&self, percent: usize) -> Result<Duration> {
        let mut outages: Vec<_> = self.rounds.iter().map(Round::outage).collect();
        outages.sort();
        percentile(&outages, percent)
    }

    fn sum(&self, count: fn(&Outcome) -> usize) -> usize {
        let outcomes = self.rounds.iter().flat_map(|round| &round.outcomes);
        outcomes.map(count).sum()
    }
}
