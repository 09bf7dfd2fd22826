//! Starts, changes and stops the BFD session that accompanies an established BGP session.

use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::bgp::bfd::State;
use ferrolb_core::bgp::config::{self, Peer};
use ferrolb_runtime::latest;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::bfd::{Bfd, BfdHandle};

/// The delay after a failed start, as when another daemon has BFD's port.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Detector<'a> {
    bfd: &'a Bfd,
    local: IpAddr,
    is_multihop: bool,
    phase: Phase,
}

/// What ended a wait in [`Detector::changed`].
pub(super) enum DetectorEvent {
    /// BFD has declared the router down.
    RouterDown,
    /// The state changed in another way, or a failed start should be retried.
    Other,
}

enum Phase {
    Off,
    /// The session failed to start. BGP continues without it until the next attempt.
    Retrying(Instant),
    Running {
        handle: BfdHandle,
        state: watch::Receiver<State>,
        settings: config::Bfd,
    },
}

impl<'a> Detector<'a> {
    pub(super) const fn new(bfd: &'a Bfd, local: IpAddr, is_multihop: bool) -> Self {
        Self {
            bfd,
            local,
            is_multihop,
            phase: Phase::Off,
        }
    }

    /// Applies the peer's current settings.
    pub(super) async fn configure(&mut self, peer: &Peer) {
        let Some(wanted) = peer.bfd else {
            return self.stop().await;
        };
        match &mut self.phase {
            Phase::Running { handle, settings, .. } => {
                if *settings != wanted {
                    *settings = wanted;
                    handle.set(wanted);
                }
            }
            Phase::Retrying(at) if Instant::now() < *at => {}
            Phase::Retrying(_) | Phase::Off => self.phase = self.start(peer, wanted),
        }
    }

    fn start(&self, peer: &Peer, settings: config::Bfd) -> Phase {
        match self
            .bfd
            .start(peer.address.ip(), self.local, self.is_multihop, settings)
        {
            Ok(handle) => Phase::Running {
                state: handle.state(),
                handle,
                settings,
            },
            Err(error) => {
                if matches!(self.phase, Phase::Off) {
                    tracing::warn!(
                        event = "bfd_start_failed",
                        peer = peer.name,
                        %error,
                        "Failed to start BFD, retrying; BGP continues without it"
                    );
                }
                Phase::Retrying(Instant::now() + RETRY_INTERVAL)
            }
        }
    }

    /// Tells the router that BFD ends on purpose.
    pub(super) async fn stop(&mut self) {
        if let Phase::Running { handle, .. } = std::mem::replace(&mut self.phase, Phase::Off) {
            handle.stop().await;
        }
    }

    /// Keeps the router from taking a restart of the speaker for a failure.
    pub(super) async fn suspend(&mut self) {
        if let Phase::Running { handle, .. } = std::mem::replace(&mut self.phase, Phase::Off) {
            handle.suspend().await;
        }
    }

    pub(super) fn state(&self) -> State {
        match &self.phase {
            Phase::Running { state, .. } => *state.borrow(),
            Phase::Off | Phase::Retrying(_) => State::Down,
        }
    }

    /// Waits for a new state or the next attempt to start. Cancel safe.
    pub(super) async fn changed(&mut self) -> DetectorEvent {
        match &mut self.phase {
            Phase::Off => std::future::pending().await,
            Phase::Retrying(at) => {
                sleep_until(*at).await;
                DetectorEvent::Other
            }
            Phase::Running { handle, state, .. } => tokio::select! {
                biased;
                () = handle.failed() => DetectorEvent::RouterDown,
                () = latest::changed(state) => DetectorEvent::Other,
            },
        }
    }
}
