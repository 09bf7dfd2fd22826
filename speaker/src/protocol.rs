//! The protocol thread: runs the speaker state machine and restarts it when a new boot is needed.
//!
//! ```text
//!  gossip socket <--> ferrolb_core's Speaker -----> Plan (watch) --> announcer
//!  frames <--------------'
//!  ApiState (mailbox) ----+---------------^   \
//!  Interfaces (watch) ----+                    +--> Reports (mailbox) --> source
//!  Unserved (watch) ------+
//!  ObservedHosts ---------+
//! ```
//!
//! The thread never waits for the source of cluster state, so failover works while the API server is down. For
//! example, when a peer's heartbeats stop, the speaker takes over a VIP and publishes a new plan. The announcer
//! sends gratuitous ARP at once, and the source writes the claim's status whenever it can.
//!
//! A new boot starts when the gossip address changes, or when peers know a higher ID for this node.
//!
//! The cluster source runs on another thread, and the announcer applies the announcement plan. *Reports* are the status
//! that each claim should have.
//!
//! [Glossary](ferrolb_core::glossary): announcement plan, announcer, boot, cluster source.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::k8s::node::Boot;
use ferrolb_core::membership::{Config, Detection, Keys};
use ferrolb_core::placement::pods::Pods;
use ferrolb_core::placement::protection::Protection;
use ferrolb_core::placement::stance::Stances;
use ferrolb_core::responder::plan::Plan;
use ferrolb_core::speaker::{Gateways, Routing};
use ferrolb_runtime::clock;
use ferrolb_runtime::shutdown::Shutdown;
use k8s_openapi::jiff::Timestamp;
use serde_json::json;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

pub(crate) mod address;
pub(crate) mod check_socket;
mod driver;
pub(crate) mod guards;
mod inputs;
pub(crate) mod kernel_probes;
pub mod metrics;
mod report;
mod route_checks;
mod state;
pub(crate) mod state_file;

use crate::announcer::answering::Answering;
use crate::announcer::{ObservedHosts, RecentHandovers, Unserved};
use crate::entropy;
use crate::frames::Frames;
use crate::gossip::Gossip;
use crate::mailbox::Mailbox;
use crate::netlink::InterfacesWatch;
use crate::observations::{Observations, SilentPeers};
use crate::proxy_health::ProxyHealth;
use crate::source::{ApiState, Ask, Members, Reports, Role};
use crate::timer::Timer;
use crate::watchdog::Watchdog;
use address::Addresses;
use check_socket::CheckSocket;
use driver::{Driver, End};
use guards::ProtocolGuards;
use inputs::Inputs;
use kernel_probes::KernelProbes;
use metrics::ProtocolMetrics;
use report::Reporter;
use state_file::StateFile;

/// How long to wait at shutdown for the announcer to withdraw its VIPs. It needs only one poll.
const WITHDRAW_TIMEOUT: Duration = Duration::from_millis(250);

/// The random low bits of a boot ID; see [`entropy`].
const BOOT_ENTROPY_BITS: u32 = 20;

/// The channels and settings of the protocol thread. [`crate::source::SourcePorts`] describes the channels that it
/// shares with the source.
pub(crate) struct Ports {
    pub(crate) keys: watch::Receiver<Keys>,
    /// The failover profile.
    pub(crate) detection: Detection,
    pub(crate) role: Role,
    pub(crate) watchdog: Watchdog,
    pub(crate) timer: Timer,
    pub(crate) addresses: Addresses,
    pub(crate) cluster: Mailbox<ApiState>,
    pub(crate) state_file: StateFile,
    pub(crate) interfaces: InterfacesWatch,
    pub(crate) plan: watch::Sender<Arc<Plan>>,
    pub(crate) answering: watch::Receiver<Answering>,
    /// The interfaces on which the announcer has no working sockets.
    pub(crate) unserved: watch::Receiver<Unserved>,
    /// The other hosts that the announcer has seen using or resolving a VIP.
    pub(crate) observed_hosts: Mailbox<ObservedHosts>,
    /// The recent handover offers, by which the announcer tells a handover from a conflict.
    pub(crate) handovers: RecentHandovers,
    pub(crate) proxy_health: watch::Receiver<ProxyHealth>,
    /// Probes whether a silent peer's kernel still answers ARP or NDP.
    pub(crate) kernel_probes: KernelProbes,
    /// The socket for testing peers' VIPs; `None` if the address check is off or unavailable.
    pub(crate) check_socket: Option<CheckSocket>,
    pub(crate) steered_services: watch::Receiver<Arc<Protection>>,
    /// Whether this node would keep, yield or refuse each control plane VIP.
    pub(crate) stances: watch::Receiver<Stances>,
    pub(crate) gateways: watch::Receiver<Gateways>,
    pub(crate) pods: watch::Receiver<Arc<Pods>>,
    /// The state of the BGP sessions, if there are any.
    pub(crate) routing: watch::Receiver<Option<Routing>>,
    /// When this node last paused, as a frozen VM does.
    pub(crate) last_pause: watch::Sender<Option<Timestamp>>,
    /// This node's BGP MED, once a failure has lowered it.
    pub(crate) route_metric: watch::Sender<Option<u32>>,
    pub(crate) reports: Mailbox<Reports>,
    /// What this thread has seen of the node's peers, links and faults.
    pub(crate) observations: Mailbox<Observations>,
    pub(crate) members: watch::Sender<Members>,
    pub(crate) silent_peers: watch::Sender<SilentPeers>,
    pub(crate) state_requests: mpsc::Receiver<Ask>,
    /// The readiness conditions.
    pub(crate) guards: ProtocolGuards,
    pub(crate) metrics: ProtocolMetrics,
    /// Requested when the handover should begin.
    pub(crate) shutdown: Shutdown,
}

/// The gossip sockets.
struct Transport {
    udp: Gossip,
    ethernet: Frames,
}

/// Runs until shutdown is requested, the handover is complete and all VIPs are withdrawn.
pub(crate) async fn run(udp: Gossip, ethernet: Frames, mut ports: Ports) {
    let mut transport = Transport { udp, ethernet };
    let mut inputs = Inputs::default();
    // Outlives a boot, so that the next one can retract stale reports.
    let mut reporter = Reporter::default();
    let mut boot = new_boot(Boot::default());
    loop {
        let Some(advertised) = wait_for_address(&mut ports, &mut inputs).await else {
            return;
        };
        tracing::info!(
            event = "gossip_joining",
            boot = boot.0,
            address = %advertised,
            "Joining the other speakers"
        );
        // A new boot has to join and sync again before it counts as ready.
        ports.guards.begin();
        let config = Config {
            name: ports.addresses.node.clone(),
            boot,
            advertise: advertised,
            keys: ports.keys.borrow_and_update().clone(),
            profile: ports.detection.profile(),
            seed: entropy::random(),
        };
        let driver = Driver::new(&mut transport, &mut ports, &mut inputs, &mut reporter, config);
        let end = driver.run().await;
        match end {
            End::Left => break,
            End::Superseded(known) => {
                tracing::warn!(
                    event = "boot_superseded",
                    boot = boot.0,
                    known = known.0,
                    "Peers know a later boot ID for this node, rejoining with a new one; \
                     if this repeats, a second speaker uses this node's name"
                );
                boot = new_boot(known);
            }
            End::Readdressed => {
                tracing::warn!(event = "node_address_changed", "Node address changed; rejoining");
                boot = new_boot(boot);
            }
        }
        ports.metrics.restarts.inc();
        // Withdraw all VIPs until the next boot has synced.
        ports.plan.send_replace(Arc::default());
    }
    let mut answering = ports.answering.clone();
    if timeout(WITHDRAW_TIMEOUT, answering.wait_for(Answering::is_empty))
        .await
        .is_err()
    {
        tracing::warn!(event = "handover_incomplete", "Exiting with VIPs still announced");
    }
}

/// Waits until the address to advertise is known; `None` on shutdown.
async fn wait_for_address(ports: &mut Ports, inputs: &mut Inputs) -> Option<SocketAddr> {
    loop {
        let interfaces = ports.interfaces.borrow_and_update().clone();
        inputs.set_interfaces(interfaces, ports.unserved.borrow_and_update().clone());
        if let Some(advertised) = ports.addresses.advertised(&inputs.election_state()) {
            return Some(advertised);
        }
        // Show the missing address as the reason for not being ready.
        ports.guards.without_address();
        tokio::select! {
            () = ports.shutdown.requested() => return None,
            api = ports.cluster.take() => inputs.set_cluster_state(api),
            Ok(()) = ports.interfaces.changed() => {}
            Some(ask) = ports.state_requests.recv() => {
                // The HTTP client may have disconnected.
                let _gone = ask.send(json!({"members": [], "vips": {}}));
            }
        }
    }
}

/// A boot ID above `known`: the time plus random low bits.
///
/// The ID is part of the nonces that encrypt gossip, so it must not repeat. The time alone could, because a machine
/// without a battery-backed clock may always start at the same time.
fn new_boot(known: Boot) -> Boot {
    let millis = u64::try_from(clock::wall().as_millis()).unwrap_or(0);
    let random = entropy::random() >> (u64::BITS - BOOT_ENTROPY_BITS);
    let by_time = (millis << BOOT_ENTROPY_BITS) | random;
    Boot(by_time.max(known.0.saturating_add(1 + random)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_boot_exceeds_known_and_earlier_boots() {
        let first = new_boot(Boot::default());
        assert!(
            first.0 >> BOOT_ENTROPY_BITS > 1_500_000_000_000,
            "milliseconds since 1970: {first:?}"
        );
        let future = Boot(first.0 << 1);
        assert!(new_boot(future) > future);
    }

    #[test]
    fn two_boots_in_one_millisecond_differ() {
        let future = Boot(u64::MAX / 2);
        let boots: std::collections::BTreeSet<_> = (0..100).map(|_| new_boot(future)).collect();
        assert!(
            boots.len() > 90,
            "only {} of 100 boots were different",
            boots.len()
        );
    }
}
