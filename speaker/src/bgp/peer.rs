//! Keeps the session with one router up: connects, and reconnects after a failure.

use std::time::Duration;

use ferrolb_core::bgp::failure::Failure;
use ferrolb_core::bgp::session::State;
use ferrolb_runtime::backoff::Backoff;
use tokio::time::{Instant, timeout};

use super::bfd::Bfd;
use super::connection::Connection;
use super::status::Reporter;
use super::{Credentials, Inputs, dial};

const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// The backoff starts over only after a session this long, so that a flapping router causes little work.
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// Runs until the peer is gone or the speaker stops.
pub(super) async fn run(name: &str, mut inputs: Inputs, mut reporter: Reporter, bfd: &Bfd) {
    let mut backoff = Backoff::with_cap(MAX_BACKOFF);
    while let Some(target) = inputs.target(name) {
        let Credentials::Known(password) = &target.credentials else {
            if let Credentials::Missing(key) = &target.credentials {
                reporter.failed(Failure::PasswordMissing(key.clone()));
            }
            reporter.disconnected(State::Idle, &target.peer);
            inputs.target_changed(&target).await;
            continue;
        };
        reporter.disconnected(State::Connect, &target.peer);
        let probe_port = inputs.probe_port;
        let connected = tokio::select! {
            connected = dial::connect(&target.peer, password.as_ref(), probe_port) => connected,
            () = inputs.target_changed(&target) => continue,
        };
        let began = Instant::now();
        match connected {
            Ok(socket) => {
                let connection = Connection::new(socket, target.clone(), &mut inputs, &mut reporter, bfd);
                connection.run().await;
            }
            Err(failure) => reporter.failed(failure),
        }
        if began.elapsed() >= STABLE_AFTER {
            backoff.reset();
        }
        // An edit of the peer may have corrected the cause, so it ends the backoff.
        let was_edited = timeout(backoff.next_wait(), inputs.target_changed(&target))
            .await
            .is_ok();
        if was_edited {
            backoff.reset();
        }
    }
}
