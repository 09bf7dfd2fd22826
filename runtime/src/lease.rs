//! Leader election on a Kubernetes Lease.
//!
//! Safety does not depend on the Lease: the API server prevents a double allocation even with two leaders. It
//! can therefore be short, and a killed leader is replaced within 5 s. A leader that cannot renew steps down
//! 1 s before the Lease expires and continues as a follower.
//!
//! Clocks are never compared between hosts. A Lease expires when the observer has seen no change for its
//! duration.
//!
//! For example, the leader renews at 0 s and then loses the API server. It steps down at 3 s. A follower that first read
//! that renewal at 0.4 s takes the Lease at 4.4 s.
//!
//! kube-runtime has no leader election, and kubert and kube-leader-election require an older kube.

mod election;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use kube::Client;
use kube::api::{Api, PostParams};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

use self::election::{Election, Step};
use crate::clock;
use crate::error::{ApiError, Reason};
use crate::shutdown::Shutdown;

/// By default, the Lease must have been unchanged for this long before another replica takes it.
pub const DURATION: Duration = Duration::from_secs(4);

/// How often the leader renews.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);

/// How often a follower reads the Lease, which bounds how late its expiry timer starts.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The leader steps down after this long without a renewal, leaving 1 s for in-flight requests to finish.
const RENEW_DEADLINE: Duration = Duration::from_secs(3);

/// A leadership term, from acquiring the Lease to losing it.
#[derive(Clone, Debug)]
pub struct Term {
    /// The renewal deadline, in milliseconds of `clock::boottime`.
    until: Arc<AtomicU64>,
}

/// The current term, or `None` on a follower.
pub type Leadership = watch::Receiver<Option<Term>>;

/// Acquires and renews the Lease.
#[derive(Debug)]
pub struct Elector {
    api: Api<Lease>,
    /// Decides what to write to the Lease, and when.
    election: Election,
    term: watch::Sender<Option<Term>>,
    /// The last logged error, until a request succeeds.
    last_error: Option<ApiError>,
}

/// Permanent leadership without a Lease, for a single replica and for tests.
pub fn always() -> Leadership {
    let until = Arc::new(AtomicU64::new(u64::MAX));
    let (_sender, receiver) = watch::channel(Some(Term { until }));
    receiver
}

impl Term {
    /// Whether no other replica can have acquired the Lease. Check this immediately before a write.
    pub fn is_certain(&self) -> bool {
        millis(clock::boottime()) < self.until.load(Ordering::Relaxed)
    }

    fn extend(&self, until: Duration) {
        self.until.store(millis(until), Ordering::Relaxed);
    }
}

impl Elector {
    /// Starts as a follower. The identity must be unique to this process.
    pub fn new(client: Client, namespace: &str, name: &str, identity: String) -> (Self, Leadership) {
        let (term, leadership) = watch::channel(None);
        let elector = Self {
            api: Api::namespaced(client, namespace),
            election: Election::new(name.to_owned(), identity),
            term,
            last_error: None,
        };
        (elector, leadership)
    }

    /// Sets the Lease's duration in whole seconds. All other intervals scale with it.
    #[must_use]
    pub fn with_duration(mut self, duration: Duration) -> Self {
        self.election.set_duration(duration);
        self
    }

    /// Runs the election until shutdown, then releases the Lease. Writers must stop first. If the future is
    /// dropped, the Lease expires instead.
    pub async fn run(mut self, shutdown: Shutdown) {
        loop {
            let wait = self.tick().await;
            tokio::select! {
                biased;
                () = shutdown.requested() => break,
                () = tokio::time::sleep(wait) => {}
            }
        }
        self.release().await;
    }

    /// Reads or renews the Lease once, and returns the delay until the next attempt.
    async fn tick(&mut self) -> Duration {
        let now = clock::boottime();
        // A leader's request must time out by its deadline for stepping down.
        let time_left = match self.election.deadline() {
            Some(until) => until.saturating_sub(now),
            None => self.election.scaled(RENEW_DEADLINE),
        };
        let mut retry_after = Duration::ZERO;
        match timeout(time_left, self.request()).await {
            Ok(Ok(())) => self.last_error = None,
            Ok(Err(error)) => {
                // Honoring a longer Retry-After would cost the leader its Lease.
                retry_after = error.wait.unwrap_or_default().min(RENEW_INTERVAL);
                self.report(error);
            }
            Err(_) => self.report(ApiError::timed_out()),
        }
        let now = clock::boottime();
        self.election.expire(now);
        self.publish();
        self.election.next_poll(now).max(retry_after)
    }

    /// Reads the Lease if necessary, and then acquires or renews it if this replica may.
    async fn request(&mut self) -> Result<(), ApiError> {
        if !self.election.can_skip_read() {
            let name = self.election.name();
            let seen = self
                .api
                .get_opt(name)
                .await
                .map_err(|error| ApiError::of(&error))?;
            // Use the response time: the leader may have renewed while the request was in flight.
            self.election.observe(seen, clock::boottime());
        }
        // The term counts from the earliest time at which the write can take effect.
        let now = clock::boottime();
        let written = match self.election.step(now) {
            Step::Wait => return Ok(()),
            Step::Create(lease) => self.api.create(&PostParams::default(), &lease).await,
            Step::Replace(lease) => {
                self.api
                    .replace(self.election.name(), &PostParams::default(), &lease)
                    .await
            }
        };
        match written {
            Ok(lease) => {
                self.election.written(lease, now);
                Ok(())
            }
            Err(error) => {
                let error = ApiError::of(&error);
                // The next read shows whether the write took effect.
                self.election.note_write_failed();
                match error.reason {
                    // Losing the race against another writer is a normal outcome.
                    Reason::Conflict => Ok(()),
                    _ => Err(error),
                }
            }
        }
    }

    /// Updates the shared term. Receivers wake when leadership changes, but not for a renewal.
    fn publish(&mut self) {
        let until = self.election.deadline();
        self.term.send_if_modified(|term| match (&term, until) {
            (Some(term), Some(until)) => {
                term.extend(until);
                false
            }
            (None, Some(until)) => {
                info!(
                    event = "lease_acquired",
                    lease = self.election.name(),
                    "Acquired leader Lease"
                );
                *term = Some(Term {
                    until: Arc::new(AtomicU64::new(millis(until))),
                });
                true
            }
            (Some(_), None) => {
                warn!(
                    event = "lease_lost",
                    lease = self.election.name(),
                    "Lost leader Lease; continuing as standby"
                );
                *term = None;
                true
            }
            (None, None) => false,
        });
    }

    /// Logs an error, unless it repeats the previous one.
    fn report(&mut self, error: ApiError) {
        if self.last_error.as_ref() != Some(&error) {
            warn!(
                event = "lease_update_failed",
                lease = self.election.name(),
                reason = error.reason.as_str(),
                error = error.sentence,
                "Failed to read or update leader Lease"
            );
            self.last_error = Some(error);
        }
    }

    /// Releases the Lease so that a follower need not wait for it to expire.
    async fn release(mut self) {
        self.term.send_replace(None);
        let Some(lease) = self.election.released() else {
            return;
        };
        let name = self.election.name();
        match timeout(
            RENEW_INTERVAL,
            self.api.replace(name, &PostParams::default(), &lease),
        )
        .await
        {
            Ok(Ok(_)) => info!(event = "lease_released", lease = name, "Released leader Lease"),
            Ok(Err(error)) => self.report(ApiError::of(&error)),
            Err(_) => self.report(ApiError::timed_out()),
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
