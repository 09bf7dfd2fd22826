//! Evaluates a client's requests around a fault.

use std::fmt;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::Result;

use crate::lab::clock;
use crate::lab::traffic::Attempt;

/// A slower request counts as delayed. A retransmitted SYN adds 1 s.
const DELAYED: Duration = Duration::from_millis(500);

/// The time of a fault. Injecting one takes a few milliseconds, in which requests may still succeed.
#[derive(Clone, Copy, Debug)]
pub struct Mark {
    began: Instant,
    injected: Instant,
    wall_clock: SystemTime,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Served,
    /// The TCP handshake failed.
    NotConnected(String),
    /// The connection was reset or timed out, or TLS failed.
    Broken(String),
    /// The API server returned an error, or ended the TLS session without a response.
    Declined(String),
}

type Request = Attempt<Outcome>;

/// The requests that ended after a fault, in the order of their starts. It prints as a timeline.
#[derive(Clone, Debug)]
pub struct Report {
    mark: Mark,
    requests: Vec<Request>,
}

impl Mark {
    /// Marks the present.
    pub fn now() -> Self {
        let now = clock::now();
        Self {
            began: now,
            injected: now,
            wall_clock: clock::wall_clock(),
        }
    }

    /// Injects a fault and marks it.
    pub fn around(inject: impl FnOnce() -> Result<()>) -> Result<Self> {
        let mut mark = Self::now();
        inject()?;
        mark.injected = clock::now();
        Ok(mark)
    }

    /// The start of the injection.
    pub fn began(self) -> Instant {
        self.began
    }

    /// From the start of the injection to the first success of a request that started after its end.
    pub(super) fn gap(self, requests: &[Request]) -> Option<Duration> {
        let served = requests
            .iter()
            .filter(|request| request.is_served_since(self.injected));
        served.map(|request| request.ended() - self.began).min()
    }

    fn millis_until(self, time: Instant) -> f64 {
        let after = time.saturating_duration_since(self.began);
        let before = self.began.saturating_duration_since(time);
        (after.as_secs_f64() - before.as_secs_f64()) * 1000.0
    }
}

impl Request {
    pub(super) fn is_served_since(&self, time: Instant) -> bool {
        self.is_served() && self.started >= time
    }

    fn is_served(&self) -> bool {
        self.outcome == Some(Outcome::Served)
    }

    fn is_delayed(&self) -> bool {
        self.is_served() && self.took > DELAYED
    }
}

impl Report {
    pub(super) fn new(mark: Mark, mut requests: Vec<Request>) -> Self {
        requests.retain(|request| request.ended() >= mark.began);
        Self { mark, requests }
    }

    /// The number of requests.
    pub fn total(&self) -> usize {
        self.requests.len()
    }

    /// The number of requests that failed.
    pub fn failed(&self) -> usize {
        self.count(|request| !request.is_served())
    }

    /// The number of requests whose TCP handshake failed.
    pub fn not_connected(&self) -> usize {
        self.count(|request| matches!(request.outcome, Some(Outcome::NotConnected(_))))
    }

    /// The number of requests that succeeded after more than 500 ms.
    pub fn delayed(&self) -> usize {
        self.count(Request::is_delayed)
    }

    /// The duration of the slowest request that succeeded.
    pub fn slowest(&self) -> Duration {
        let served = self.requests.iter().filter(|request| request.is_served());
        served.map(|request| request.took).max().unwrap_or_default()
    }

    fn count(&self, matches: impl Fn(&Request) -> bool) -> usize {
        self.requests.iter().filter(|request| matches(request)).count()
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Served => write!(f, "served"),
            Self::NotConnected(error) => write!(f, "not connected: {error}"),
            Self::Broken(error) => write!(f, "broken after connecting: {error}"),
            Self::Declined(error) => write!(f, "declined by the API server: {error}"),
        }
    }
}

impl fmt::Display for Report {
    /// One line for each run of requests with the same outcome.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = self
            .mark
            .wall_clock
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let [hours, minutes, seconds] = [
            time.as_secs() / 3600 % 24,
            time.as_secs() / 60 % 60,
            time.as_secs() % 60,
        ];
        let millis = time.subsec_millis();
        write!(
            f,
            "requests by start time, relative to {hours:02}:{minutes:02}:{seconds:02}.{millis:03} UTC:"
        )?;
        let is_alike = |one: &Request, other: &Request| {
            one.outcome == other.outcome && one.is_delayed() == other.is_delayed()
        };
        for run in self.requests.chunk_by(is_alike) {
            let (Some(first), Some(last)) = (run.first(), run.last()) else {
                continue;
            };
            write!(
                f,
                "\n    {:+.0} to {:+.0} ms: {} {} (took {} to {} ms)",
                self.mark.millis_until(first.started),
                self.mark.millis_until(last.started),
                run.len(),
                first
                    .outcome
                    .as_ref()
                    .map_or("open".to_owned(), Outcome::to_string),
                first.took.as_millis(),
                last.took.as_millis(),
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fault from 100 to 110 ms, and requests given by their start and end in milliseconds.
    fn report(requests: &[(u64, u64, Outcome)]) -> Report {
        let origin = clock::now();
        let at = |millis| origin + Duration::from_millis(millis);
        let mark = Mark {
            began: at(100),
            injected: at(110),
            wall_clock: UNIX_EPOCH,
        };
        let requests = requests.iter().map(|(start, end, outcome)| Request {
            started: at(*start),
            took: Duration::from_millis(end - start),
            outcome: Some(outcome.clone()),
        });
        Report::new(mark, requests.collect())
    }

    #[test]
    fn gap_ends_with_the_first_success_that_started_after_the_injection() {
        let report = report(&[
            (105, 108, Outcome::Served),
            (120, 1130, Outcome::Served),
            (140, 150, Outcome::NotConnected(String::new())),
            (300, 310, Outcome::Served),
        ]);
        assert_eq!(
            report.mark.gap(&report.requests),
            Some(Duration::from_millis(210))
        );
        assert_eq!(
            (report.failed(), report.not_connected(), report.delayed()),
            (1, 1, 1)
        );
        assert_eq!(report.slowest(), Duration::from_millis(1010));
    }
}
