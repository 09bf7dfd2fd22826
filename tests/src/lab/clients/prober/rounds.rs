//! Repeats a test's rounds until its probers have sent enough datagrams.
//!
//! CPU contention or a non-preemptible kernel can delay a prober for milliseconds at a time. Unsent datagrams could
//! hide loss, so extra rounds make up for them.

use std::fmt;

use anyhow::{Result, ensure};

use super::ProbeReport;

/// The maximum number of extra rounds.
const SPARE: usize = 10;

/// Counts rounds and the datagrams that their two probers sent.
#[derive(Debug)]
pub struct Rounds {
    needed: usize,
    completed: usize,
    /// Datagrams scheduled in the required rounds.
    due: [usize; 2],
    sent: [usize; 2],
    /// The reason for each discarded round.
    stalls: Vec<String>,
}

impl Rounds {
    /// Requires at least `needed` rounds.
    pub const fn new(needed: usize) -> Self {
        Self {
            needed,
            completed: 0,
            due: [0; 2],
            sent: [0; 2],
            stalls: Vec::new(),
        }
    }

    /// The number of the next round, or `None` when done.
    pub fn next(&self) -> Option<usize> {
        (self.completed < self.needed || !self.is_enough()).then_some(self.completed)
    }

    /// Records a round. Its datagrams do not count if a prober stalled.
    ///
    /// # Errors
    /// If too few datagrams were sent and no extra rounds remain.
    pub fn count(&mut self, reports: [&ProbeReport; 2]) -> Result<()> {
        let pauses = reports.iter().try_for_each(|report| report.check_pauses());
        if let Err(error) = &pauses {
            self.stalls.push(format!("in round {} {error:#}", self.completed));
        }
        let clients = self.due.iter_mut().zip(&mut self.sent);
        for (report, (due, sent)) in reports.into_iter().zip(clients) {
            if self.completed < self.needed {
                *due += report.due();
            }
            if pauses.is_ok() {
                *sent += report.sent();
            }
        }
        self.completed += 1;
        ensure!(
            self.is_enough() || self.completed < self.needed + SPARE,
            "{self}: too few to rule out loss"
        );
        Ok(())
    }

    fn is_enough(&self) -> bool {
        let mut clients = self.sent.into_iter().zip(self.due);
        clients.all(|(sent, due)| ProbeReport::is_enough(sent, due))
    }
}

impl fmt::Display for Rounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            needed,
            completed,
            due,
            sent,
            stalls,
        } = self;
        write!(
            f,
            "{completed} rounds, {sent:?} datagrams where {due:?} were due in {needed}"
        )?;
        stalls.iter().try_for_each(|stall| write!(f, "; {stall}"))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::{Duration, SystemTime};

    use super::super::{Probe, ProberOptions};
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(10);

    /// A 1 s report in which the given datagrams, out of 100, were sent.
    fn mk_report(sent: impl Iterator<Item = u32>) -> ProbeReport {
        let probes = sent.map(|index| Probe {
            sent: INTERVAL * index,
            received: None,
        });
        ProbeReport {
            started: SystemTime::UNIX_EPOCH,
            probes: probes.collect(),
            options: ProberOptions {
                interval: INTERVAL,
                tolerance: INTERVAL,
            },
            asked_for: INTERVAL * 100,
            duplicates: 0,
            servers: BTreeMap::new(),
        }
    }

    /// A report that skips every tenth datagram.
    fn mk_slow() -> ProbeReport {
        mk_report((0..100).filter(|index| index % 10 != 5))
    }

    /// Runs all rounds and returns their number.
    fn run(needed: usize, mut round: impl FnMut(usize) -> [ProbeReport; 2]) -> Result<usize> {
        let mut rounds = Rounds::new(needed);
        let mut completed = 0;
        while let Some(number) = rounds.next() {
            assert_eq!(number, completed);
            completed += 1;
            let [one, other] = round(number);
            rounds.count([&one, &other])?;
        }
        Ok(completed)
    }

    #[test]
    fn adds_no_round_at_full_rate() {
        let completed = run(4, |_| [mk_report(0..100), mk_report(0..95)]);
        assert_eq!(completed.expect("enough were sent"), 4);
    }

    #[test]
    fn adds_a_round_for_a_slow_prober() {
        let completed = run(4, |_| [mk_report(0..100), mk_slow()]);
        assert_eq!(completed.expect("at least 380 of 400 were sent"), 5);
    }

    #[test]
    fn discards_a_stalled_round() {
        let pause = || mk_report((0..100).filter(|index| !(40..52).contains(index)));
        let completed = run(2, |number| match number {
            0 => [pause(), mk_report(0..100)],
            _ => [mk_report(0..100), mk_report(0..100)],
        });
        assert_eq!(completed.expect("enough were sent"), 3);
    }

    #[test]
    fn fails_with_counts_after_the_last_extra_round() {
        let mut completed = 0;
        let error = run(2, |_| {
            completed += 1;
            [mk_report(std::iter::empty()), mk_report(std::iter::empty())]
        });
        let message = error.expect_err("nothing was sent").to_string();
        assert_eq!(completed, 2 + SPARE, "{message}");
        let what = "12 rounds, [0, 0] datagrams where [200, 200] were due in 2; in round 0 the prober sent nothing; ";
        assert!(message.starts_with(what), "{message}");
    }
}
