//! Summarizes the rounds of one event and compares them with its budget.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::announcer::Announcer;
use super::event::Event;
use super::round::{Defect, Round};
use crate::bench::percentile;

/// The rounds of one event with one announcer. It prints as a row of a Markdown table.
pub(super) struct Summary {
    event: Event,
    announcer: &'static str,
    is_judged: bool,
    rounds: Vec<Figures>,
}

/// The figures of one round.
#[derive(Clone, Default)]
struct Figures {
    gap: Duration,
    election: Option<Duration>,
    requests: usize,
    failed: usize,
    delayed: usize,
    slowest: Duration,
    defects: Vec<Defect>,
}

impl Figures {
    fn of(round: &Round) -> Self {
        let (observed, report) = (&round.observed, &round.report);
        Self {
            gap: observed.gap,
            election: observed.election,
            requests: report.total(),
            failed: report.failed(),
            delayed: report.delayed(),
            slowest: report.slowest(),
            defects: observed.defects.iter().copied().collect(),
        }
    }

    fn gap_without_election(&self) -> Duration {
        self.gap.saturating_sub(self.election.unwrap_or_default())
    }
}

impl Summary {
    pub(super) const HEADING: &str = "\
        | event | program | rounds | gap p50 | gap p99 | requests | failed | delayed | slowest \
        | budget | met | notes |\n\
        |---|---|---|---|---|---|---|---|---|---|---|---|";

    pub(super) fn new<A: Announcer>(event: Event) -> Self {
        Self {
            event,
            announcer: A::NAME,
            is_judged: A::IS_JUDGED,
            rounds: Vec::new(),
        }
    }

    pub(super) fn event(&self) -> Event {
        self.event
    }

    pub(super) fn name(&self) -> String {
        format!("{}, {}", self.announcer, self.event.as_str())
    }

    pub(super) fn add(&mut self, round: &Round) {
        self.rounds.push(Figures::of(round));
    }

    /// Whether a round would miss the budget by itself.
    pub(super) fn is_suspect(&self, round: &Round) -> bool {
        let alone = Self {
            rounds: vec![Figures::of(round)],
            ..*self
        };
        !alone.excesses().is_empty()
    }

    /// Describes each budget violation.
    pub(super) fn excesses(&self) -> Vec<String> {
        if !self.is_judged {
            return Vec::new();
        }
        let mut excesses = self.defects();
        if let Some((percent, limit)) = self.event.limit()
            && let Some(gap) = self.percentile(percent, Figures::gap_without_election)
            && gap > limit
        {
            excesses.push(format!(
                "p{percent} gap is {gap:.1?}, and the budget is {limit:?}"
            ));
        }
        let failed = self.sum(|round| round.failed);
        if self.is_planned() && failed > 0 {
            excesses.push(format!("{failed} requests failed, and the budget is 0"));
        }
        excesses
            .iter()
            .map(|excess| format!("{}: {excess}", self.name()))
            .collect()
    }

    fn is_planned(&self) -> bool {
        matches!(self.event, Event::ApiStopped | Event::ProgramUpgraded)
    }

    fn budget(&self) -> String {
        match self.event.limit() {
            Some((100, limit)) => format!("{limit:?}"),
            Some((percent, limit)) => format!("p{percent} {limit:?}"),
            None if self.is_planned() => "no failure".to_owned(),
            None => "one owner, nothing left".to_owned(),
        }
    }

    fn defects(&self) -> Vec<String> {
        let mut counts = BTreeMap::<Defect, usize>::new();
        for defect in self.rounds.iter().flat_map(|round| &round.defects) {
            *counts.entry(*defect).or_default() += 1;
        }
        let describe = |(defect, count): (Defect, usize)| format!("{} in {count} rounds", defect.as_str());
        counts.into_iter().map(describe).collect()
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = self.defects();
        if self.event == Event::CutLeader {
            let whole = [50, 99].map(|percent| self.millis(percent, |round| round.gap));
            let election =
                [50, 99].map(|percent| self.millis(percent, |round| round.election.unwrap_or_default()));
            notes.push(format!("p50 and p99 of the whole gap: {}", whole.join(", ")));
            notes.push(format!("of the election: {}", election.join(", ")));
        }
        notes
    }

    fn sum(&self, count: impl Fn(&Figures) -> usize) -> usize {
        self.rounds.iter().map(count).sum()
    }

    fn percentile(&self, percent: usize, time: impl Fn(&Figures) -> Duration) -> Option<Duration> {
        let mut sorted = Vec::from_iter(self.rounds.iter().map(time));
        sorted.sort();
        percentile(&sorted, percent).ok()
    }

    fn millis(&self, percent: usize, time: impl Fn(&Figures) -> Duration) -> String {
        let time = self.percentile(percent, time);
        time.map_or_else(String::new, |time| format!("{} ms", time.as_millis()))
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_met = !self.rounds.is_empty() && self.excesses().is_empty();
        let (budget, met) = match self.is_judged {
            true => (self.budget(), if is_met { "yes" } else { "no" }),
            false => (String::new(), ""),
        };
        let cells = [
            self.event.as_str().to_owned(),
            self.announcer.to_owned(),
            self.rounds.len().to_string(),
            self.millis(50, Figures::gap_without_election),
            self.millis(99, Figures::gap_without_election),
            self.sum(|round| round.requests).to_string(),
            self.sum(|round| round.failed).to_string(),
            self.sum(|round| round.delayed).to_string(),
            self.millis(100, |round| round.slowest),
            budget,
            met.to_owned(),
            self.notes().join("; "),
        ];
        write!(f, "| {} |", cells.join(" | "))
    }
}

#[cfg(test)]
mod tests {
    use super::super::announcer::FerroLb;
    use super::super::keepalived::Keepalived;
    use super::*;

    fn is_met<A: Announcer>(event: Event, round: Figures) -> bool {
        let mut summary = Summary::new::<A>(event);
        summary.rounds = vec![Figures::default(), round];
        summary.excesses().is_empty()
    }

    fn timed(gap: u64, election: Option<u64>) -> Figures {
        Figures {
            gap: Duration::from_millis(gap),
            election: election.map(Duration::from_millis),
            failed: 9,
            ..Figures::default()
        }
    }

    #[test]
    fn one_slow_round_misses_the_budget() {
        for (event, gap, election, expected) in [
            (Event::Cut, 400, None, true),
            (Event::Cut, 401, None, false),
            (Event::CutLeader, 1900, Some(1500), true),
            (Event::CutLeader, 1901, Some(1500), false),
            (Event::ApiFrozen, 3000, None, true),
            (Event::ApiFrozen, 3001, None, false),
        ] {
            assert_eq!(
                is_met::<FerroLb>(event, timed(gap, election)),
                expected,
                "{event:?} {gap}"
            );
        }
        assert!(is_met::<Keepalived>(Event::Cut, timed(4000, None)));
    }

    #[test]
    fn a_defect_or_a_failure_in_a_planned_move_misses_the_budget() {
        let failed = |failed| Figures {
            failed,
            ..Figures::default()
        };
        assert!(is_met::<FerroLb>(Event::ApiStopped, failed(0)));
        assert!(!is_met::<FerroLb>(Event::ApiStopped, failed(1)));
        assert!(!is_met::<FerroLb>(Event::ProgramUpgraded, failed(1)));
        let moved = Figures {
            defects: vec![Defect::Moved],
            ..Figures::default()
        };
        assert!(!is_met::<FerroLb>(Event::NoQuorum, moved));
    }
}
