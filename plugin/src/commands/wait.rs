//! Waits for the speakers to report a result in the claims.

use std::time::Duration;

use anyhow::Result;
use tokio::time::{Instant, sleep};

use crate::args::Wait;
use crate::client::{Client, Selector};
use crate::snapshot::Snapshot;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Refreshes the snapshot's claims until `is_done` holds or the time is up.
pub(super) async fn for_claims(
    client: &Client,
    snapshot: &mut Snapshot,
    wait: Wait,
    is_done: impl Fn(&Snapshot) -> bool,
) -> Result<()> {
    let started = Instant::now();
    loop {
        let claims = client.list(Selector::ALL).await?;
        snapshot.claims.clear();
        snapshot.unreadable.retain(|object| object.kind != "AddressClaim");
        for claim in claims {
            snapshot.add_claim(claim);
        }
        if is_done(snapshot) || started.elapsed() >= wait.timeout {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}
