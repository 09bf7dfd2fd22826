//! The event loop of one interface, which restarts with backoff when a socket fails.
//!
//! The task applies the election's announcement plan, and answers ARP and NDP requests. The [`Responder`] decides which
//! frames to send and when. [`Installed`] combines it with the interface's sockets, and lasts until one of them fails.
//!
//! For example, eth0 is set down and up again, which makes its sockets fail. The task drops `Installed`, waits 50
//! ms, takes new sockets and announces the VIPs again. If eth0 stays down for another second, the task ends.
//!
//! [Glossary](ferrolb_core::glossary): announcement plan, responder.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::net::interface::{IfIndex, Interface};
use ferrolb_core::responder::Responder;
use ferrolb_core::time::Time;
use ferrolb_runtime::latest;
use tokio::sync::broadcast;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use crate::announcer::{DhcpFrames, Shared};
use crate::netlink::Interfaces;
use crate::socket::{Failure, TakeError};
use crate::wait::until;

mod installed;
mod sockets;

use installed::Installed;

/// Fits any ARP or NDP frame at an MTU of 1500. Longer frames are truncated and then rejected.
const BUFFER_LENGTH: usize = 2048;
/// The initial delay before acquiring sockets again after a failure. It doubles up to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// The window of the responder's rate limit. A task outlives its link by this long, so that a short flap does not
/// reset the limit.
const RATE_WINDOW: Duration = Duration::from_secs(1);

/// Serves one interface until it becomes unusable. Cancel safe: dropping it withdraws the VIPs and returns the
/// sockets.
#[derive(Debug)]
pub(super) struct InterfaceTask {
    index: IfIndex,
    shared: Shared,
    /// The DHCP broadcasts of all interfaces, which reveal leases of pool addresses.
    dhcp: Option<broadcast::Receiver<(IfIndex, Arc<[u8]>)>>,
    /// The origin of the responder's clock.
    origin: Instant,
}

/// Why serving stopped.
#[derive(Debug)]
enum Stop {
    /// The interface is not usable any more.
    Gone,
    /// A socket failed or could not be acquired.
    Failed(Failure, TakeError),
}

/// What woke the task.
#[derive(Debug)]
enum Wake {
    /// The plan or the interfaces changed, or a multicast join is due.
    Converge,
    /// An announcement or probe is due.
    Frame,
    /// A DHCP client has sent this broadcast.
    Dhcp(Arc<[u8]>),
    /// The VIPs that the address check could not resolve have changed.
    Unresolved,
    /// A socket failed.
    Stop(Stop),
}

impl InterfaceTask {
    pub(super) fn new(index: IfIndex, shared: Shared) -> Self {
        Self {
            index,
            dhcp: shared.dhcp.as_ref().map(DhcpFrames::subscribe),
            shared,
            origin: Instant::now(),
        }
    }

    /// Serves the interface until it is gone, retrying after failures. Returns its index.
    pub(super) async fn run(mut self) -> IfIndex {
        let mut backoff = MIN_BACKOFF;
        // A persistent failure is logged once, but counted each time.
        let mut logged_failure = None;
        // Survives socket failures and link flaps, because the rate limit applies to the switch port.
        let mut responder = None;
        while let Some(interface) = self.wait_for_interface().await {
            let started = Instant::now();
            let responder = responder.get_or_insert_with(|| self.responder(&interface));
            let (was_served, stop) = self.serve(responder).await;
            responder.fall_silent(self.now());
            let Stop::Failed(failure, error) = stop else {
                continue;
            };
            let name = interface.name;
            self.shared.metrics.count(&name, failure);
            // The sockets worked for a while, so treat this as a new failure.
            if started.elapsed() > MAX_BACKOFF {
                backoff = MIN_BACKOFF;
                logged_failure = None;
            }
            if logged_failure != Some(failure) {
                logged_failure = Some(failure);
                tracing::warn!(
                    event = "interface_failed",
                    interface = name,
                    reason = failure.as_str(),
                    %error,
                    "Interface stopped answering"
                );
            }
            // Repeated link resets do not increase the backoff.
            if was_served && failure == Failure::InterfaceGone {
                backoff = MIN_BACKOFF;
            }
            // Events do not shorten the delay, so an interface that fails immediately cannot cause a busy loop.
            tokio::time::sleep(backoff).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
        // The interface is gone. Marking it as served removes it from the set of interfaces that lack sockets.
        self.shared.set_served(self.index, true);
        self.index
    }

    fn responder(&self, interface: &Interface) -> Responder {
        let settings = &self.shared.settings;
        let seed = settings.seed ^ u64::from(self.index.0);
        Responder::new(interface.mac, settings.pacing, seed)
    }

    /// Returns whether serving started, and why it stopped.
    async fn serve(&mut self, responder: &mut Responder) -> (bool, Stop) {
        let installed = self.install(responder);
        // Tell the election whether the interface has sockets, because VIPs move away from one that has none. A
        // socket that fails later is not reported, since it is replaced before clients notice.
        self.shared.set_served(self.index, installed.is_ok());
        let mut installed = match installed {
            Ok(installed) => installed,
            Err(stop) => return (false, stop),
        };
        let mut buffer = [0; BUFFER_LENGTH];
        loop {
            let served = match self.wait(&mut installed, &mut buffer).await {
                // Does not yield, so that new VIPs are announced before other tasks run.
                Wake::Converge => self.converge(&mut installed),
                Wake::Frame => {
                    let sent = installed.send_due(&mut buffer);
                    // Gossip shares this thread.
                    yield_now().await;
                    sent
                }
                Wake::Dhcp(frame) => installed.handle_dhcp(&frame),
                Wake::Unresolved => {
                    installed.handle_unresolved(&self.shared.unresolved.borrow());
                    Ok(())
                }
                Wake::Stop(stop) => Err(stop),
            };
            if let Err(stop) = served {
                return (true, stop);
            }
        }
    }

    /// Answers requests until other work is due.
    async fn wait(&mut self, installed: &mut Installed<'_>, buffer: &mut [u8]) -> Wake {
        let next_frame = installed
            .next_frame_at()
            .map(|at| self.origin + at.since_origin());
        let dhcp = async {
            let broadcasts = self.dhcp.as_mut()?;
            // The channel stays open, because this task has a sender. An error only means that frames were dropped.
            loop {
                if let Ok((index, frame)) = broadcasts.recv().await
                    && index == self.index
                {
                    return Some(frame);
                }
            }
        };
        tokio::select! {
            // Withdrawals go first. Announcements precede replies, and cannot starve them because of the rate
            // limit.
            biased;
            () = latest::changed(&mut self.shared.plan) => Wake::Converge,
            () = latest::changed(&mut self.shared.interfaces) => Wake::Converge,
            () = latest::changed(&mut self.shared.unresolved) => Wake::Unresolved,
            () = until(installed.rejoin_at()) => Wake::Converge,
            () = until(next_frame) => Wake::Frame,
            stop = installed.answer(buffer) => Wake::Stop(stop),
            Some(frame) = dhcp => Wake::Dhcp(frame),
        }
    }

    /// Acquires the sockets and applies the current plan.
    fn install<'a>(&mut self, responder: &'a mut Responder) -> Result<Installed<'a>, Stop> {
        let interface = self.interface().ok_or(Stop::Gone)?;
        let mut installed = Installed::new(&self.shared, interface, responder, self.origin)?;
        self.converge(&mut installed)?;
        Ok(installed)
    }

    /// Applies the latest plan and interface list.
    fn converge(&mut self, installed: &mut Installed<'_>) -> Result<(), Stop> {
        let plan = Arc::clone(&self.shared.plan.borrow_and_update());
        let interfaces = self.shared.interfaces.borrow_and_update().clone();
        let interfaces = interfaces.ok_or(Stop::Gone)?;
        installed.converge(&plan, &interfaces)
    }

    /// Waits up to one rate limit window for the interface to be usable.
    async fn wait_for_interface(&mut self) -> Option<Interface> {
        let index = self.index;
        let is_usable = |interfaces: &Option<Arc<Interfaces>>| {
            interfaces
                .as_ref()
                .is_some_and(|interfaces| interfaces.get(index).is_some())
        };
        let found = timeout(RATE_WINDOW, self.shared.interfaces.wait_for(is_usable)).await;
        let Ok(Ok(interfaces)) = found else {
            return None;
        };
        interfaces.as_ref()?.get(index).cloned()
    }

    /// The current state of the interface.
    fn interface(&self) -> Option<Interface> {
        self.shared.interfaces.borrow().as_ref()?.get(self.index).cloned()
    }

    fn now(&self) -> Time {
        Time::from_origin(self.origin.elapsed())
    }
}

impl Stop {
    fn of(error: io::Error) -> Self {
        let failure = Failure::of(&error).unwrap_or(Failure::Unexpected);
        Self::Failed(failure, TakeError::Listen(error))
    }

    fn of_take(error: TakeError) -> Self {
        match error {
            TakeError::PoolEmpty => Self::Failed(Failure::NoSocket, error),
            TakeError::Listen(error) => Self::of(error),
        }
    }
}
