//! Generates random Service churn while a watcher checks for duplicate allocations.
//!
//! `FERROLB_CHANGES_PER_SECOND` sets the rate of the full workload; the test fails if it falls far short.
//! `FERROLB_SEED` repeats an earlier run's choices, but not its timing. Observed changes are written to
//! `versions.log` beside the lab's logs.

mod disturbed;
mod pools;
mod steady_state;
mod users;
mod watcher;

use std::collections::hash_map::RandomState;
use std::env;
use std::fs::File;
use std::hash::BuildHasher;
use std::io::BufWriter;
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use ferrolb_tests::lab::product::Controller;
use ferrolb_tests::lab::{Lab, clock, eventually};
use futures::future::try_join_all;
use kube::api::{DeleteParams, ListParams};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Interval, interval};

use self::disturbed::Disturbed;
use self::pools::Administrator;
use self::users::User;
pub(crate) use self::users::Workload;
use self::watcher::{THE_END, version_of, watch};
use crate::tenant::Tenant;

const SERVICES: usize = 200;

/// The number of concurrent users. A few saturate the API server; holding a fixed rate while it is slow
/// takes more.
const USERS: usize = 4;
const USERS_IN_STEP: usize = 40;

/// The default changes per second, low enough for a machine that also runs other tests.
const CHANGES: u32 = 25;

/// The timeout for convergence after the last fault.
const SETTLED: Duration = Duration::from_secs(60);

/// The quarantine of a tampered claim whose address is in no pool.
const RESTED: Duration = Duration::from_secs(60);

/// The minimum fraction of the requested rate that a run must reach.
const FAR_BELOW: f64 = 0.75;

/// An address outside all pools, reserved to mark the end of a run.
const ELSEWHERE: &str = "203.0.113.1";

/// A running workload and its invariant watcher.
pub(crate) struct Churn {
    tenant: Tenant,
    seed: u64,
    workload: Workload,
    /// The requested changes per second.
    asked: Option<u32>,
    quarantine: Duration,
    progress: Arc<Progress>,
    began: Instant,
    work: JoinHandle<Result<()>>,
    watch: JoinHandle<Result<()>>,
}

/// Progress counters shared between tasks.
#[derive(Default)]
struct Progress {
    is_over: AtomicBool,
    /// The number of accepted changes.
    changes: AtomicUsize,
    /// The number of allocations. Releases do not prove controller progress, since deleting a Service also
    /// removes its address.
    allocations: AtomicUsize,
    /// The number of Service and claim revisions checked.
    versions: AtomicUsize,
}

impl Churn {
    /// Starts creating and deleting Services at full speed, using a pool with this quarantine.
    pub(crate) async fn start(
        lab: &Lab,
        tenant: &Tenant,
        addresses: &str,
        quarantine: Duration,
    ) -> Result<Self> {
        let quarantined = format!("{}s", quarantine.as_secs());
        let spec = json!({ "addresses": [addresses], "autoAssign": true, "quarantine": quarantined });
        tenant.pool("churn", spec).await?;
        Self::begin(lab, tenant, seed()?, (Workload::Plain, None), quarantine).await
    }

    /// Starts the full workload, which edits Services, pools and claims.
    pub(crate) async fn start_colorful(lab: &Lab, tenant: &Tenant, seed: u64) -> Result<Self> {
        let asked = number("FERROLB_CHANGES_PER_SECOND")?;
        Self::begin(lab, tenant, seed, (Workload::Mixed, asked), Duration::ZERO).await
    }

    async fn begin(
        lab: &Lab,
        tenant: &Tenant,
        seed: u64,
        (workload, asked): (Workload, Option<u32>),
        quarantine: Duration,
    ) -> Result<Self> {
        let versions = (
            version_of(&tenant.services()).await?,
            version_of(&tenant.claims()).await?,
        );
        let progress = Arc::new(Progress::default());
        let disturbed = Disturbed::default();
        let administrator = match workload {
            Workload::Plain => None,
            Workload::Mixed => {
                let random = StdRng::seed_from_u64(!seed ^ u64::MAX >> 1);
                Some(Administrator::start(tenant.clone(), random, disturbed.clone()).await?)
            }
        };
        let ticker = match workload {
            Workload::Plain => None,
            Workload::Mixed => Some(interval(Duration::from_secs(1) / asked.unwrap_or(CHANGES))),
        };
        let count = if ticker.is_some() { USERS_IN_STEP } else { USERS };
        let user = |number: usize| {
            let random = StdRng::seed_from_u64(!seed ^ number as u64);
            User::new(tenant.clone(), random, workload, number, SERVICES / count)
        };
        let users = (0..count).map(user).collect();
        let watching = watch(
            tenant.clone(),
            versions,
            quarantine,
            (Arc::clone(&progress), disturbed),
            BufWriter::new(File::create(lab.home().log("versions"))?),
        );
        Ok(Self {
            tenant: tenant.clone(),
            seed,
            workload,
            asked,
            quarantine,
            began: clock::now(),
            work: tokio::spawn(live(users, administrator, ticker, Arc::clone(&progress))),
            watch: tokio::spawn(async {
                // Print the error now, because `goes_on` only sees that the watcher has exited.
                watching
                    .await
                    .inspect_err(|error| println!("the watcher: {error:#}"))
            }),
            progress,
        })
    }

    /// Returns a generator seeded with the run's seed.
    pub(crate) fn random(&self) -> StdRng {
        StdRng::seed_from_u64(self.seed)
    }

    /// Waits for a random number of allocations, then sleeps briefly to randomize the time of the next
    /// kill.
    pub(crate) async fn goes_on(&self, random: &mut StdRng, changes: Range<usize>) -> Result<()> {
        let allocated = || self.progress.allocations.load(Ordering::Relaxed);
        let first = allocated() + 1;
        // Each allocation has its own deadline, because their rate depends on the machine.
        for next in first..first + random.random_range(changes) {
            eventually(SETTLED, "another address is allocated", async || {
                ensure!(
                    !self.watch.is_finished(),
                    "the watcher exited; see its error above"
                );
                ensure!(!self.work.is_finished(), "the workload stopped");
                ensure!(allocated() >= next, "none after {}", allocated());
                Ok(())
            })
            .await?;
        }
        tokio::time::sleep(Duration::from_millis(random.random_range(0..30))).await;
        Ok(())
    }

    /// Whether the workload and the watcher are both running.
    pub(crate) fn is_going_on(&self) -> bool {
        !self.watch.is_finished() && !self.work.is_finished()
    }

    /// Returns an error if the workload or the watcher has exited.
    pub(crate) async fn check(&mut self) -> Result<()> {
        for task in [&mut self.watch, &mut self.work] {
            if task.is_finished() {
                task.await??;
                bail!("a churn task exited early");
            }
        }
        Ok(())
    }

    /// Stops the workload and checks convergence, then deletes all Services and checks that no address
    /// leaks.
    pub(crate) async fn settle(mut self, controllers: &mut [Controller]) -> Result<()> {
        let rate = self.end_of_work().await?;
        let what = "Services, claims and pools are consistent";
        let served = eventually(SETTLED + RESTED, what, async || {
            for controller in controllers.iter() {
                controller.process()?.check_running()?;
            }
            steady_state::check(&self.tenant).await
        })
        .await?;
        println!("steady state: {served}");
        if self.workload == Workload::Mixed {
            steady_state::is_left_alone(&self.tenant, controllers).await?;
        }
        steady_state::clear(&self.tenant).await?;
        let services = self.tenant.services();
        // On a busy machine the API server gives up after 34 s, having deleted only some.
        let (options, all) = (DeleteParams::default(), ListParams::default());
        eventually(SETTLED * 3, "the Services are deleted", async || {
            Ok(services.delete_collection(&options, &all).await?)
        })
        .await?;
        let what = "no address is allocated or quarantined";
        eventually(SETTLED + self.quarantine, what, async || {
            steady_state::is_empty(&self.tenant).await
        })
        .await?;
        // The Service marks the end. The claim advances the other watch, so the watcher knows that it
        // missed nothing.
        self.tenant.service(THE_END, json!({})).await?;
        self.tenant.reserve(ELSEWHERE.parse()?).await?;
        (&mut self.watch).await??;
        let allocations = self.progress.allocations.load(Ordering::Relaxed);
        let versions = self.progress.versions.load(Ordering::Relaxed);
        println!("{allocations} allocations without duplicates; {versions} revisions checked");
        if let Some(asked) = self.asked {
            ensure!(
                rate >= f64::from(asked) * FAR_BELOW,
                "{rate:.1} changes/s is far below the requested {asked}"
            );
        }
        Ok(())
    }

    /// Stops the workload and returns its changes per second.
    async fn end_of_work(&mut self) -> Result<f64> {
        let (changes, took) = (
            self.progress.changes.load(Ordering::Relaxed),
            self.began.elapsed().as_secs_f64(),
        );
        self.progress.is_over.store(true, Ordering::Relaxed);
        (&mut self.work).await??;
        let rate = changes as f64 / took;
        println!("{changes} changes in {took:.0} s ({rate:.1}/s)");
        Ok(rate)
    }
}

/// Parses an optional numeric environment variable.
pub(crate) fn number<T>(variable: &str) -> Result<Option<T>>
where
    T: FromStr,
{
    let Some(text) = env::var_os(variable) else {
        return Ok(None);
    };
    let number = text.to_str().and_then(|text| text.trim().parse().ok());
    let number = number.with_context(|| anyhow!("{variable} is not a valid number: {text:?}"));
    number.map(Some)
}

/// Prints and returns the run's seed, which is random unless `FERROLB_SEED` is set.
pub(crate) fn seed() -> Result<u64> {
    // The standard library's hasher is keyed at random.
    let seed = number("FERROLB_SEED")?.unwrap_or_else(|| RandomState::new().hash_one(()));
    println!("FERROLB_SEED={seed}");
    Ok(seed)
}

/// Runs the users and the administrator until stopped, under an optional shared rate limit.
async fn live(
    users: Vec<User>,
    administrator: Option<Administrator>,
    ticker: Option<Interval>,
    progress: Arc<Progress>,
) -> Result<()> {
    let ticker = Mutex::new(ticker);
    let may_go_on = async || {
        if let Some(ticker) = &mut *ticker.lock().await {
            ticker.tick().await;
        }
        !progress.is_over.load(Ordering::Relaxed)
    };
    let count = || progress.changes.fetch_add(1, Ordering::Relaxed);
    let users = users.into_iter().map(async |mut user: User| {
        while may_go_on().await {
            while !user.change().await? {}
            count();
        }
        anyhow::Ok(())
    });
    let administrates = async {
        let Some(mut administrator) = administrator else {
            return Ok(());
        };
        while may_go_on().await {
            while !administrator.change().await? {}
            count();
        }
        administrator.end().await
    };
    tokio::try_join!(try_join_all(users), administrates)?;
    Ok(())
}
