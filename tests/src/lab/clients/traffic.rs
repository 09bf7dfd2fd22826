//! Runs clients in a network namespace: paces their attempts, records them and stops them. A client supplies only its
//! protocol's exchange, whose outcome is a `T`.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use futures::future::try_join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{MissedTickBehavior, interval_at, sleep};

use crate::lab::clock;
use crate::lab::netns::Netns;

/// More than a client ever has in flight, so that no blocking exchange waits for a thread.
const MAX_THREADS: usize = 4096;

/// Clients that share a thread in one namespace. Dropping it abandons their open attempts.
#[derive(Debug)]
pub struct Traffic {
    is_halted: watch::Sender<bool>,
    thread: JoinHandle<Result<()>>,
}

/// One client's attempts, in the order of their start.
#[derive(Debug)]
pub struct Log<T>(Arc<Mutex<Vec<Attempt<T>>>>);

/// One exchange with a server.
#[derive(Clone, Debug)]
pub struct Attempt<T> {
    /// When it started.
    pub started: Instant,
    /// Zero while it is in progress.
    pub took: Duration,
    /// `None` while it is in progress.
    pub outcome: Option<T>,
}

/// When attempts start, however long the earlier ones take. A stalled client skips the ticks that it missed.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    /// Before the first tick.
    pub delay: Duration,
    /// Between two ticks.
    pub interval: Duration,
    /// The number of attempts per tick.
    pub burst: usize,
}

/// A client's view of its [`Traffic`].
struct Pacer(watch::Receiver<bool>);

impl Traffic {
    /// Starts exchanges at a fixed rate. Each gets its number.
    pub fn at_rate<T: Send + 'static, F: Future<Output = T> + 'static>(
        netns: &Netns,
        rate: Rate,
        log: &Log<T>,
        exchange: impl Fn(usize) -> F + Send + 'static,
    ) -> Self {
        let log = log.clone();
        let spawn = move |open: &mut JoinSet<()>, number| {
            let (end, outcome) = (log.begin(), exchange(number));
            open.spawn_local(async move { end(outcome.await) });
        };
        Self::start(netns, vec![move |pacer: Pacer| pacer.tick(rate, spawn)])
    }

    /// Like [`Traffic::at_rate`] for exchanges that block. Each runs on a thread that inherits the namespace.
    pub fn at_rate_blocking<T: Send + 'static>(
        netns: &Netns,
        rate: Rate,
        log: &Log<T>,
        exchange: impl FnOnce(usize) -> T + Clone + Send + 'static,
    ) -> Self {
        let log = log.clone();
        let spawn = move |open: &mut JoinSet<()>, number| {
            let (log, exchange) = (log.clone(), exchange.clone());
            open.spawn_blocking(move || {
                let end = log.begin();
                end(exchange(number));
            });
        };
        Self::start(netns, vec![move |pacer: Pacer| pacer.tick(rate, spawn)])
    }

    /// Starts clients that each wait for their delay and then make one exchange at a time.
    ///
    /// An exchange also returns the pause before the next one, or `None` to end its client. It may block only if there
    /// is no other client.
    pub fn in_turn<T, E>(netns: &Netns, clients: impl IntoIterator<Item = (Duration, Log<T>, E)>) -> Self
    where
        T: Send + 'static,
        E: AsyncFnMut() -> (T, Option<Duration>) + Send + 'static,
    {
        let clients = clients
            .into_iter()
            .map(|(delay, log, exchange)| move |pacer: Pacer| pacer.take_turns(delay, log, exchange));
        Self::start(netns, clients.collect())
    }

    /// Starts no further attempt.
    pub fn halt(&self) {
        self.is_halted.send_replace(true);
    }

    /// Halts, and blocks until the open attempts have ended.
    pub fn finish(self) -> Result<()> {
        self.halt();
        let joined = self.thread.join();
        joined.map_err(|_| anyhow!("the clients' thread panicked"))?
    }

    fn start<F: Future<Output = Result<()>> + 'static>(
        netns: &Netns,
        clients: Vec<impl FnOnce(Pacer) -> F + Send + 'static>,
    ) -> Self {
        let (is_halted, mut watched) = watch::channel(false);
        let thread = netns.start_thread(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .max_blocking_threads(MAX_THREADS)
                .enable_all()
                .build()?;
            let tasks = LocalSet::new();
            let clients = clients.into_iter().map(|client| client(Pacer(watched.clone())));
            let clients = try_join_all(Vec::from_iter(clients.map(|client| tasks.spawn_local(client))));
            tasks.block_on(&runtime, async {
                tokio::select! {
                    ended = clients => ended.context("a client panicked")?.into_iter().collect(),
                    _dropped = watched.wait_for(|_| false) => Ok(()),
                }
            })
        });
        Self { is_halted, thread }
    }
}

impl Pacer {
    async fn tick(mut self, rate: Rate, spawn: impl Fn(&mut JoinSet<()>, usize)) -> Result<()> {
        let mut ticks = interval_at((clock::now() + rate.delay).into(), rate.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let (mut open, mut numbers) = (JoinSet::new(), 0..);
        while self.is_running_after(ticks.tick()).await {
            for number in numbers.by_ref().take(rate.burst) {
                spawn(&mut open, number);
            }
            while let Some(ended) = open.try_join_next() {
                ended?;
            }
        }
        open.join_all().await;
        Ok(())
    }

    async fn take_turns<T>(
        mut self,
        mut pause: Duration,
        log: Log<T>,
        mut exchange: impl AsyncFnMut() -> (T, Option<Duration>),
    ) -> Result<()> {
        while self.is_running_after(sleep(pause)).await {
            let end = log.begin();
            let (outcome, next) = exchange().await;
            end(outcome);
            let Some(next) = next else { break };
            pause = next;
        }
        Ok(())
    }

    async fn is_running_after(&mut self, timer: impl Future) -> bool {
        tokio::select! {
            biased;
            _ = self.0.wait_for(|is_halted| *is_halted) => false,
            _ = timer => true,
        }
    }
}

impl<T> Log<T> {
    /// The attempts so far. The client waits while the guard exists.
    pub fn attempts(&self) -> MutexGuard<'_, Vec<Attempt<T>>> {
        self.0.lock()
    }

    /// When the last attempt with such an outcome started.
    pub fn last_start(&self, matches: impl Fn(&T) -> bool) -> Option<Instant> {
        let attempts = self.attempts();
        let last = attempts
            .iter()
            .rfind(|attempt| attempt.outcome.as_ref().is_some_and(&matches));
        last.map(|attempt| attempt.started)
    }

    /// Records the start of an attempt, and returns the function that records its outcome.
    fn begin(&self) -> impl FnOnce(T) + use<T> {
        let mut attempts = self.attempts();
        let (log, index) = (self.clone(), attempts.len());
        attempts.push(Attempt {
            started: clock::now(),
            took: Duration::ZERO,
            outcome: None,
        });
        move |outcome| {
            let ended = clock::now();
            if let Some(attempt) = log.attempts().get_mut(index) {
                attempt.took = ended - attempt.started;
                attempt.outcome = Some(outcome);
            }
        }
    }
}

impl<T, E: Clone> Log<Result<T, E>> {
    /// The end and the error of the last attempt, if it failed.
    pub fn failure(&self) -> Option<(Instant, E)> {
        let attempts = self.attempts();
        let last = attempts.last()?;
        Some((last.ended(), last.outcome.as_ref()?.as_ref().err()?.clone()))
    }
}

impl<T> Default for Log<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Clone for Log<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Attempt<T> {
    /// When its outcome was known.
    pub fn ended(&self) -> Instant {
        self.started + self.took
    }
}

impl Rate {
    /// One attempt now, and one after each interval.
    pub const fn every(interval: Duration) -> Self {
        Self {
            delay: Duration::ZERO,
            interval,
            burst: 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Barrier;

    use super::*;

    #[tokio::test]
    async fn attempts_overlap_and_a_halt_waits_for_the_open_ones() {
        let (is_halted, watched) = watch::channel(false);
        let (log, all_open) = (Log::default(), Arc::new(Barrier::new(4)));
        let rate = Rate {
            burst: 2,
            ..Rate::every(Duration::from_millis(1))
        };
        let ticking = Pacer(watched).tick(rate, |open, number| {
            let (end, all_open) = (log.begin(), Arc::clone(&all_open));
            is_halted.send_replace(number >= 2);
            open.spawn(async move {
                all_open.wait().await;
                end(number);
            });
        });
        ticking.await.unwrap();
        let outcomes = Vec::from_iter(log.attempts().iter().map(|attempt| attempt.outcome));
        assert_eq!(outcomes, [0, 1, 2, 3].map(Some));
    }

    #[tokio::test]
    async fn a_client_that_ends_keeps_its_last_success_and_its_failure() {
        let (_is_halted, watched) = watch::channel(false);
        let (log, mut script) = (Log::default(), [Ok(()), Ok(()), Err("reset")].into_iter());
        let turns = Pacer(watched).take_turns(Duration::ZERO, log.clone(), async || {
            let outcome = script.next().unwrap();
            (outcome, outcome.is_ok().then_some(Duration::ZERO))
        });
        turns.await.unwrap();
        let attempts = log.attempts().clone();
        assert_eq!(log.last_start(Result::is_ok), Some(attempts[1].started));
        assert_eq!(log.failure(), Some((attempts[2].ended(), "reset")));
    }
}
