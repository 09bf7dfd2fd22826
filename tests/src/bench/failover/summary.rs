//! Summarizes the rounds of one fault and compares them with the failover budget.

use std::fmt;
use std::time::Duration;

use anyhow::Result;

use crate::bench::percentile;
use crate::lab::owner_fault::Fault;
use crate::lab::prober::ProbeReport;

/// Outage budgets: p50, p99 and maximum.
const LIMITS: [(usize, Duration); 3] = [
    (50, Duration::from_millis(200)),
    (99, Duration::from_millis(300)),
    (100, Duration::from_millis(500)),
];

/// The result of one round.
pub(super) struct Round {
    outage: Duration,
    lost: usize,
    sent: usize,
}

/// The results of all rounds of one fault.
pub(super) struct Summary {
    name: String,
    /// At the percentiles of [`LIMITS`].
    outages: [Duration; 3],
    lost: usize,
    sent: usize,
}

impl Round {
    pub(super) const fn outage(&self) -> Duration {
        self.outage
    }
}

impl From<&ProbeReport> for Round {
    fn from(report: &ProbeReport) -> Self {
        Self {
            outage: report.longest_outage(),
            lost: report.lost(),
            sent: report.sent(),
        }
    }
}

impl Summary {
    pub(super) const HEADING: &str =
        "scenario                           p50 ms    p99 ms    max ms       datagrams lost";

    pub(super) fn of(name: String, rounds: &[Round]) -> Result<Self> {
        let mut sorted: Vec<Duration> = rounds.iter().map(|round| round.outage).collect();
        sorted.sort();
        let mut outages = [Duration::ZERO; 3];
        for (outage, (percent, _)) in outages.iter_mut().zip(LIMITS) {
            *outage = percentile(&sorted, percent)?;
        }
        Ok(Self {
            name,
            outages,
            lost: rounds.iter().map(|round| round.lost).sum(),
            sent: rounds.iter().map(|round| round.sent).sum(),
        })
    }

    /// Describes each budget violation.
    pub(super) fn excess(&self, fault: Fault) -> Vec<String> {
        let Self { name, lost, sent, .. } = self;
        if fault == Fault::Leaves {
            let loss = format!("{name}: {lost} of {sent} datagrams lost; the budget is 0");
            return Vec::from_iter((*lost > 0).then_some(loss));
        }
        let limits = self.outages.iter().zip(LIMITS);
        limits
            .filter(|(outage, (_, limit))| *outage > limit)
            .map(|(outage, (percent, limit))| {
                let (outage, limit) = (millis(*outage), limit.as_millis());
                format!("{name}: p{percent} outage is {outage:.1} ms; the budget is {limit} ms")
            })
            .collect()
    }
}

impl fmt::Display for Summary {
    /// A row of the table.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [p50, p99, max] = self.outages.map(millis);
        let lost = format!("{} of {}", self.lost, self.sent);
        write!(f, "{:<31} {p50:>9.1} {p99:>9.1} {max:>9.1} {lost:>20}", self.name)
    }
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::verdict;

    fn excess(fault: Fault, outage_ms: u64, lost: usize) -> Vec<String> {
        let round = Round {
            outage: Duration::from_millis(outage_ms),
            lost,
            sent: 2000,
        };
        Summary::of("n".to_owned(), &[round]).unwrap().excess(fault)
    }

    #[test]
    fn a_missed_failover_budget_fails_the_benchmark() {
        for (outages, passes) in [
            ([300, 150, 200], true),
            ([201, 150, 201], false),
            ([301, 150, 150], false),
        ] {
            let rounds = outages.map(|millis| Round {
                outage: Duration::from_millis(millis),
                lost: 150,
                sent: 2000,
            });
            let summary = Summary::of("killed".to_owned(), &rounds).unwrap();
            assert_eq!(
                verdict(&summary.excess(Fault::Killed)).is_ok(),
                passes,
                "{outages:?}"
            );
        }
    }

    #[test]
    fn enforces_each_percentile_and_lossless_shutdown() {
        assert!(excess(Fault::NodeGone, 200, 999).is_empty());
        for (outage, expected) in [(201, 1), (301, 2), (501, 3)] {
            let excess = excess(Fault::Killed, outage, 999);
            assert_eq!(excess.len(), expected, "{excess:?}");
        }
        assert_eq!(
            excess(Fault::LinkDown, 201, 0),
            ["n: p50 outage is 201.0 ms; the budget is 200 ms"]
        );
        assert!(excess(Fault::Leaves, 0, 0).is_empty());
        assert_eq!(
            excess(Fault::Leaves, 1, 1),
            ["n: 1 of 2000 datagrams lost; the budget is 0"]
        );
    }
}
