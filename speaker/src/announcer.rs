//! Announces and answers the plan's VIPs on the node's interfaces.
//!
//! A VIP is assigned to no interface, so the kernel does not answer ARP or NDP for it. The announcer does that on
//! packet sockets. Its input is the election's announcement plan.
//!
//! For example, when the plan gains 192.0.2.10 on eth0, the task of eth0 adds the address to its socket filter,
//! sends gratuitous ARP and answers requests. If another host also uses the address, the task reports that host.
//!
//! ```text
//! Plan (watch) ──────┬──> task of eth0: sockets, groups, Responder ──> frames
//! Interfaces (watch) ┴──> task of eth1: ...
//!                                │
//!                                ├──> Answering (watch): VIP -> interfaces, with the log lines
//!                                ├──> ObservedHosts (mailbox): other hosts that use a VIP
//!                                └──> Unserved (watch): interfaces without sockets
//! ```
//!
//! Each interface that the plan names gets a task, which watches the plan and the interface list. Other interfaces
//! cost nothing, which matters because a node has a link per pod. A task runs until its interface becomes unusable.
//! The announcer knows nothing about the election.
//!
//! [Glossary](ferrolb_core::glossary): announcement plan, announcer.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;

use ferrolb_core::net::address_set::AddressSet;
use ferrolb_core::net::interface::{IfIndex, MacAddress};
use ferrolb_core::responder::burst::Pacing;
use ferrolb_core::responder::plan::Plan;
use ferrolb_runtime::latest;
use tokio::sync::{broadcast, watch};
use tokio::task::JoinSet;

use crate::mailbox::Mailbox;
use crate::netlink::InterfacesWatch;
use crate::observations::Observations;
use crate::socket::SocketPool;
use crate::watchdog::Watchdog;

pub mod answering;
mod conflicts;
mod handovers;
mod interface;
pub mod metrics;

use answering::{Answering, AnsweringTable};
pub(crate) use handovers::RecentHandovers;
use interface::InterfaceTask;
use metrics::FrameMetrics;

/// The announcer's configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Settings {
    /// The rate limit and refresh interval of each interface.
    pub pacing: Pacing,
    /// Whether pings for VIPs are answered.
    pub answers_pings: bool,
    /// Jitters re-announcements; any value that differs between nodes and runs.
    pub seed: u64,
}

/// The channels that the announcer shares with other components.
#[derive(Debug)]
pub(crate) struct Watches {
    pub(crate) plan: watch::Receiver<Arc<Plan>>,
    pub(crate) interfaces: InterfacesWatch,
    /// The addresses of all pools, for detecting overlap with a DHCP range.
    pub(crate) pool_addresses: watch::Receiver<Arc<AddressSet>>,
    /// The DHCP broadcasts that the address check's socket receives. If `None`, each interface opens its own socket
    /// for DHCP.
    pub(crate) dhcp: Option<DhcpFrames>,
    pub(crate) unresolved: watch::Receiver<Unresolved>,
    /// Receives the pool addresses that a DHCP server leased.
    pub(crate) observations: Mailbox<Observations>,
}

/// The DHCP broadcasts of all interfaces.
pub(crate) type DhcpFrames = broadcast::Sender<(IfIndex, Arc<[u8]>)>;

/// The IPv6 VIPs that the address check could not resolve to this node.
pub(crate) type Unresolved = BTreeSet<IpAddr>;

/// Reconciles sockets and responders with the plan and the usable interfaces.
#[derive(Debug)]
pub struct Announcer {
    shared: Shared,
}

/// State shared by all interface tasks.
#[derive(Clone, Debug)]
struct Shared {
    settings: Settings,
    /// Forbids sending after this process has stalled, because a peer may have taken the VIPs.
    watchdog: Watchdog,
    plan: watch::Receiver<Arc<Plan>>,
    interfaces: InterfacesWatch,
    pool_addresses: watch::Receiver<Arc<AddressSet>>,
    dhcp: Option<DhcpFrames>,
    unresolved: watch::Receiver<Unresolved>,
    /// The idle packet sockets, from which each task takes those for its interface.
    sockets: SocketPool,
    /// The VIPs that are being answered, with their interfaces.
    table: AnsweringTable,
    unserved: Arc<watch::Sender<Unserved>>,
    observed_hosts: Mailbox<ObservedHosts>,
    observations: Mailbox<Observations>,
    handovers: RecentHandovers,
    metrics: FrameMetrics,
}

/// Observations of other hosts, by VIP and interface.
pub type ObservedHosts = BTreeMap<(IpAddr, IfIndex), Seen>;

/// Observations of other hosts that use or resolve one VIP.
#[derive(Clone, Debug, Default)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Seen {
    /// The hosts that use the VIP, and whether each replied to a probe.
    pub hosts: BTreeMap<MacAddress, bool>,
    /// A client that resolved the VIP.
    pub asked_by: Option<MacAddress>,
    /// The probe has finished, and all replies have been reported.
    pub is_over: bool,
}

/// Interfaces that are usable according to the kernel, but have no working sockets.
pub type Unserved = BTreeSet<IfIndex>;

impl Announcer {
    /// Creates an announcer, which is idle until [`Self::run`].
    pub(crate) fn new(settings: Settings, watchdog: Watchdog, watches: Watches, sockets: SocketPool) -> Self {
        let Watches {
            plan,
            interfaces,
            pool_addresses,
            dhcp,
            unresolved,
            observations,
        } = watches;
        Self {
            shared: Shared {
                settings,
                watchdog,
                plan,
                interfaces,
                pool_addresses,
                dhcp,
                unresolved,
                sockets,
                table: AnsweringTable::default(),
                unserved: Arc::default(),
                observed_hosts: Mailbox::new(),
                observations,
                handovers: RecentHandovers::default(),
                metrics: FrameMetrics::default(),
            },
        }
    }

    /// The VIPs that this node is answering for, with their interfaces.
    pub fn answering(&self) -> watch::Receiver<Answering> {
        self.shared.table.subscribe()
    }

    /// The interfaces for which acquiring sockets failed and is being retried.
    pub fn unserved(&self) -> watch::Receiver<Unserved> {
        self.shared.unserved.subscribe()
    }

    /// Observations of other hosts that use the plan's VIPs.
    pub fn observed_hosts(&self) -> Mailbox<ObservedHosts> {
        self.shared.observed_hosts.clone()
    }

    /// Where to record handovers, so that they are not reported as conflicts.
    pub(crate) fn handovers(&self) -> RecentHandovers {
        self.shared.handovers.clone()
    }

    /// The counters of all interfaces, for a registry.
    pub fn metrics(&self) -> FrameMetrics {
        self.shared.metrics.clone()
    }

    /// Runs until dropped, which stops all interfaces and returns their sockets to the pool. For a graceful stop,
    /// publish an empty plan and wait until [`Self::answering`] is empty.
    pub async fn run(mut self) -> Infallible {
        let mut tasks: JoinSet<IfIndex> = JoinSet::new();
        // The task ID keeps the exit of an old task from being attributed to its successor.
        let mut running: BTreeMap<IfIndex, tokio::task::Id> = BTreeMap::new();
        loop {
            for index in self.shared.planned_interfaces() {
                running.entry(index).or_insert_with(|| {
                    let task = InterfaceTask::new(index, self.shared.clone());
                    tasks.spawn(task.run()).id()
                });
            }
            tokio::select! {
                // Watches go first; a task that exited because of a change is collected in the next iteration.
                biased;
                () = latest::changed(&mut self.shared.plan) => {}
                () = latest::changed(&mut self.shared.interfaces) => {}
                Some(ended) = tasks.join_next_with_id() => match ended {
                    // Forget the task that ended, so that its interface can get a new one.
                    Ok((id, index)) => running.retain(|key, task| *key != index || *task != id),
                    Err(error) => match error.try_into_panic() {
                        Ok(panic) => std::panic::resume_unwind(panic),
                        Err(error) => tracing::error!(
                            event = "interface_task_failed",
                            %error,
                            "Interface task ended unexpectedly"
                        ),
                    },
                },
            }
        }
    }
}

impl Shared {
    /// The usable interfaces that the newest plan names.
    fn planned_interfaces(&mut self) -> Vec<IfIndex> {
        let plan = self.plan.borrow_and_update();
        let planned_interfaces: BTreeSet<IfIndex> = plan
            .announcements
            .values()
            .flat_map(|announcement| announcement.interfaces.iter().copied())
            // Interfaces on which a VIP is probed: a new one for conflicts (`trials`), or a peer's (`checks`).
            .chain(
                plan.trials
                    .values()
                    .chain(plan.checks.values())
                    .flatten()
                    .copied(),
            )
            // Interfaces on which another node also acts as the owner, and this node has yielded to it.
            .chain(plan.yielded.values().flat_map(|links| links.keys().copied()))
            .collect();
        let interfaces = self.interfaces.borrow_and_update();
        let usable = interfaces.iter().flat_map(|interfaces| &interfaces.usable);
        usable
            .map(|interface| interface.index)
            .filter(|index| planned_interfaces.contains(index))
            .collect()
    }

    /// Publishes whether an interface has working sockets.
    fn set_served(&self, index: IfIndex, is_served: bool) {
        self.unserved.send_if_modified(|unserved| {
            if is_served {
                unserved.remove(&index)
            } else {
                unserved.insert(index)
            }
        });
    }
}

/// Renamed to [`ObservedHosts`].
#[deprecated(note = "use `ObservedHosts`")]
pub type Sightings = ObservedHosts;

impl Announcer {
    /// Renamed to [`Self::observed_hosts`].
    #[deprecated(note = "use `observed_hosts`")]
    pub fn sightings(&self) -> Mailbox<ObservedHosts> {
        self.observed_hosts()
    }
}
