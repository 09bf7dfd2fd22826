//! Kills controller replicas at random times under churn. `lab/allocation/crash.rs` does so with speakers running.
//!
//! The seed's parity decides whether the Service finalizer is enabled.
//!
//! `FERROLB_KILLS` sets the number of kills. See `churn.rs` for the variables that control the load.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::product::{Controller, LEASE, NAMESPACE};
use ferrolb_tests::lab::{clock, eventually};
use k8s_openapi::api::coordination::v1::Lease;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client};
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::json;

use super::churn::{Churn, number, seed};
use super::shared::start_with;
use super::tenant::Tenant;
use crate::suite::sized;

/// The number of kills unless `FERROLB_KILLS` is set.
fn kills() -> usize {
    sized(6, 20)
}

/// The maximum delay before the next kill, in milliseconds.
const AT_WORK: u64 = 1000;

/// The timeout for leader election, allowing for Lease expiry on a busy machine.
const WORKS: Duration = Duration::from_secs(30);

/// Kill and recovery statistics.
#[derive(Default)]
struct KillStats {
    kills: usize,
    leaders: usize,
    standbys: usize,
    both: usize,
    /// In-flight requests that the victims reported just before being killed, by type.
    calls: BTreeMap<String, usize>,
    idle: usize,
    /// The time from each kill to the next allocation.
    recoveries: Vec<Duration>,
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_kills_never_duplicate_or_leak_addresses() -> Result<()> {
    let seed = seed()?;
    let (lab, mut controllers) = start_with(2, finalizing(seed.is_multiple_of(2))).await?;
    let mut churn = Churn::start_colorful(&lab, &Tenant::new(&lab, "crash").await?, seed).await?;
    let mut random = churn.random();
    let mut stats = KillStats::default();
    for kill in 0..number("FERROLB_KILLS")?.unwrap_or(kills()) {
        let leads = wait_leader(&churn, &controllers).await?;
        at_any_moment(&mut random).await;
        stats.note_calls(&controllers[leads]).await;
        let victims: &[usize] = match random.random_range(0..10) {
            0..7 => &[leads],
            7 => &[1 - leads],
            _ => &[0, 1],
        };
        let began = clock::now();
        for victim in victims {
            controllers[*victim].kill()?;
        }
        for victim in victims {
            controllers[*victim].start()?;
        }
        stats.count(victims, leads);
        // Usually release the Lease. This speeds up the test and makes the new leader race with the old
        // leader's last requests.
        if victims.contains(&leads) && random.random_ratio(9, 10) {
            give_up_lease(&lab.client()).await?;
        }
        churn.check().await?;
        recovers(&mut churn, &mut random, began, &mut stats)
            .await
            .with_context(|| format!("after kill {kill}"))?;
    }
    println!("{stats}");
    churn.settle(&mut controllers).await
}

mod full {
    use super::*;

    /// Split brain is the worst failure of leader election.
    #[tokio::test(flavor = "multi_thread")]
    async fn concurrent_leaders_never_duplicate_addresses() -> Result<()> {
        let seed = seed()?;
        let flags = [&["--leader-elect=false"], finalizing(!seed.is_multiple_of(2))].concat();
        let (lab, mut controllers) = start_with(2, &flags).await?;
        let mut churn = Churn::start_colorful(&lab, &Tenant::new(&lab, "crash").await?, seed).await?;
        let mut random = churn.random();
        let mut stats = KillStats::default();
        for kill in 0..number("FERROLB_KILLS")?.unwrap_or(kills()) / 2 {
            at_any_moment(&mut random).await;
            let one = random.random_range(0..2);
            stats.note_calls(&controllers[one]).await;
            let began = clock::now();
            controllers[one].kill()?;
            controllers[one].start()?;
            stats.count(&[one], one);
            churn.check().await?;
            recovers(&mut churn, &mut random, began, &mut stats)
                .await
                .with_context(|| format!("after kill {kill}"))?;
        }
        println!("{stats}");
        // End the split brain and let the remaining replica clean up.
        controllers[1].kill()?;
        controllers.truncate(1);
        churn.settle(&mut controllers).await
    }
}

/// Returns the flags for a run with or without the Service finalizer.
fn finalizing(with_finalizer: bool) -> &'static [&'static str] {
    println!("with a finalizer on Services: {with_finalizer}");
    if with_finalizer {
        &["--service-finalizer"]
    } else {
        &[]
    }
}

/// Sleeps to randomize the time of the next kill.
async fn at_any_moment(random: &mut StdRng) {
    let moment = random.random_range(0..AT_WORK);
    tokio::time::sleep(Duration::from_millis(moment)).await;
}

/// Waits for a leader and returns its index.
async fn wait_leader(churn: &Churn, controllers: &[Controller]) -> Result<usize> {
    eventually(WORKS, "a leader is elected", async || {
        for (index, controller) in controllers.iter().enumerate() {
            // A replica that has just started may not respond yet.
            if controller.is_leading().await.unwrap_or(false) {
                return Ok(index);
            }
        }
        ensure!(churn.is_going_on(), "the churn has ended");
        anyhow::bail!("no leader")
    })
    .await
}

/// Waits until a Service gets an address after a kill.
async fn recovers(
    churn: &mut Churn,
    random: &mut StdRng,
    killed: Instant,
    stats: &mut KillStats,
) -> Result<()> {
    let gone_on = churn.goes_on(random, 1..2).await;
    churn.check().await?;
    gone_on?;
    stats.recoveries.push(killed.elapsed());
    Ok(())
}

/// Releases the Lease, as a leader does on graceful shutdown.
async fn give_up_lease(client: &Client) -> Result<()> {
    let leases: Api<Lease> = Api::namespaced(client.clone(), NAMESPACE);
    let nobody = Patch::Merge(json!({ "spec": { "holderIdentity": "" } }));
    leases.patch(LEASE, &PatchParams::default(), &nobody).await?;
    Ok(())
}

impl KillStats {
    /// Records the in-flight requests of the replica about to be killed.
    async fn note_calls(&mut self, controller: &Controller) {
        let Ok(state) = controller.state().await else {
            self.idle += 1;
            return;
        };
        let calls = state["callsUnderWay"].as_array().cloned().unwrap_or_default();
        if calls.is_empty() {
            self.idle += 1;
        }
        for call in calls {
            let word = call.as_str().unwrap_or_default().to_owned();
            *self.calls.entry(word).or_default() += 1;
        }
    }

    fn count(&mut self, victims: &[usize], leads: usize) {
        self.kills += victims.len();
        match victims {
            [one] if *one == leads => self.leaders += 1,
            [_] => self.standbys += 1,
            _ => self.both += 1,
        }
    }
}

impl fmt::Display for KillStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            kills,
            leaders,
            standbys,
            both,
            calls,
            idle,
            recoveries,
        } = self;
        let mut sorted = recoveries.clone();
        sorted.sort();
        let at = |part: usize| sorted.get(sorted.len() * part / 100).or(sorted.last());
        write!(
            f,
            "{kills} kills ({leaders} leader, {standbys} standby, {both} both); in flight: {calls:?}, \
             idle: {idle}; recovery p50 {:?}, p99 {:?}, max {:?}",
            at(50).unwrap_or(&Duration::ZERO),
            at(99).unwrap_or(&Duration::ZERO),
            sorted.last().unwrap_or(&Duration::ZERO),
        )
    }
}
