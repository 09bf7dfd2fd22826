//! Elects one owner per VIP and decides what this node announces, without I/O. `docs/contributing/election.md`
//! describes the protocol.
//!
//! Exactly one node should answer ARP and NDP for a VIP, even without a quorum or the API server. Each owner therefore
//! gossips an ownership record per VIP. Among live speakers, the record with the highest epoch wins. For example, n1
//! owns a VIP at epoch 4 and falls silent. n2 ranks first among the other candidates, and takes the VIP at epoch 5.
//! When n1 returns, it receives n2's record and stops answering.
//!
//! After each `handle_*` call, the driver applies [`Ownership::plan`] (the VIPs to answer for) if its revision changed,
//! then drains [`Ownership::poll_effect`], then arms its timer from [`Ownership::poll_timeout`]. This order makes a
//! handover gapless: the new owner answers before the old one can learn of it.
//!
//! [`Ownership`] only connects components. `inputs` routes each input and timer to them, and requeues the VIPs that may
//! be affected. `reconcile` then moves each of those to its next state, and `status` answers queries. A component
//! imports only from rows below its own:
//!
//! | Module | Responsibility |
//! |---|---|
//! | `transitions` | Taking a VIP, giving it up, and publishing the change |
//! | `planner` | The plan for the announcer |
//! | `election` | The rules for waits, takeover, handover and epochs |
//! | `vip` | The state of each VIP, and which ones are requeued |
//! | `conflict` | Other hosts that answer for a VIP |
//! | `candidates` | Which nodes may own a VIP |
//! | `cluster`, `lifecycle`, `replication` | Cluster state; startup, stalls and exit; publishing records |
//! | `peers` | Liveness, and each peer's interfaces and records |
//! | `outbox`, `timers` | Pending effects and deadlines |
//! | `wire`, `timing`, `sparse` | Messages, durations and storage for rare state |
//!
//! [Glossary](crate::glossary): announcement plan, driver, epoch, ownership record, requeue.

mod candidates;
mod cluster;
mod conflict;
mod election;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod inputs;
mod lifecycle;
mod outbox;
mod peers;
mod planner;
mod reconcile;
mod replication;
mod sparse;
mod status;
mod timers;
mod timing;
mod transitions;
mod vip;
mod wire;

pub use self::conflict::host::ConflictingHost;
pub use self::election::waits::Wait;
pub use self::outbox::{Effect, Move};
pub use self::peers::MemberEvent;
pub use self::status::diagnosis::Diagnoses;
pub use self::status::{DesiredStatus, NamedOwner, VipView};
pub use self::timing::Timing;
pub use self::wire::checkpoint::decode_checkpoint;
pub use self::wire::extension::Extension;
pub use self::wire::message::{
    Checked, Digest, EpochsPage, Have, HighestEpoch, Message, Offer, Profile, Refusal, Rest, Stage,
    StatePart, StateRequest,
};
#[doc(hidden)]
pub use crate::deprecated::ownership::*;

pub(crate) use self::election::preflights::{Preflight, PreflightResult};
pub(crate) use self::election::waits::{LONGEST_WAIT, PAUSE_GRACE, PeerState, STALL_GRACE};

use self::candidates::Candidates;
use self::cluster::state_transfer::StateTransfer;
use self::cluster::view::ClusterView;
use self::election::epochs::EpochSync;
use self::election::handover::Handovers;
use self::election::isolation::Isolation;
use self::election::preflights::Preflights;
use self::election::takeover::Takeovers;
use self::election::waits::Waits;
use self::lifecycle::Lifecycle;
use self::outbox::Outbox;
use self::peers::Peers;
use self::planner::Planner;
use self::replication::Replicator;
use self::timers::{Timer, Timers};
use self::transitions::Transitions;
use self::vip::Vips;
use crate::k8s::node::{Boot, NodeName};
use crate::time::Time;

/// The configuration of [`Ownership`].
#[derive(Clone, Debug)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Config {
    /// This node.
    pub node: NodeName,
    /// This instance of the speaker.
    pub boot: Boot,
    /// Intervals and timeouts.
    pub timing: Timing,
}

/// The ownership state machine of one speaker.
#[derive(Clone, Debug)]
pub struct Ownership {
    /// The claims, pools, Nodes and pods, and this node's interfaces.
    cluster: ClusterView,
    /// Copies the cluster state from a peer while this speaker's API watches do not work.
    transfer: StateTransfer,
    /// The other speakers, and the records that they have published.
    peers: Peers,
    /// Publishes this node's records.
    replicator: Replicator,
    /// Whether this speaker is starting, recovering from a stall, or exiting.
    lifecycle: Lifecycle,
    /// The state of each VIP, and the queue of VIPs to reconcile.
    vips: Vips,
    /// The VIPs without an owner that this node may take.
    takeovers: Takeovers,
    /// The VIPs whose move is being delayed.
    waits: Waits,
    /// The handovers whose destination must first show that it serves the VIP.
    preflights: Preflights,
    /// The VIPs that this node is passing to a peer.
    handovers: Handovers,
    /// Exchanges each VIP's highest known epoch with the peers.
    epoch_sync: EpochSync,
    /// Detects that this node was cut off from all peers, so that it returns the VIPs that it took meanwhile.
    isolation: Isolation,
    /// Maintains [`Self::plan`].
    planner: Planner,
    timers: Timers,
    outbox: Outbox,
    /// Reconciliation has stopped after a full batch, and continues at the next timeout.
    is_interrupted: bool,
}

impl Ownership {
    /// Creates a speaker that announces and takes nothing until it has *synced*: learned the current owners from its
    /// peers.
    pub fn new(config: Config, now: Time) -> Self {
        let Config { node, boot, timing } = config;
        let mut timers = Timers::new(timing);
        // The periodic tasks: comparing record versions with peers, reporting the VIPs that clients have resolved,
        // and dropping expired state.
        timers.set(Timer::Digest, now + timing.digest);
        timers.set(Timer::Demand, now + timing.check);
        timers.set(Timer::Purge, now + timing.purge);
        Self {
            cluster: ClusterView::new(node.clone()),
            transfer: StateTransfer::new(now, &mut timers),
            peers: Peers::new(node, &timing),
            replicator: Replicator::new(boot, &timing),
            lifecycle: Lifecycle::default(),
            vips: Vips::default(),
            takeovers: Takeovers::default(),
            waits: Waits::default(),
            preflights: Preflights::default(),
            handovers: Handovers::default(),
            epoch_sync: EpochSync::default(),
            isolation: Isolation::default(),
            planner: Planner::default(),
            timers,
            outbox: Outbox::default(),
            is_interrupted: false,
        }
    }

    /// Makes this node accept an offer for a requested move even if it does not know the request itself.
    pub(crate) const fn trust_requested_moves(&mut self) {
        self.handovers.trust_requests();
    }

    /// Selects the failover profile `auto`, which keeps VIPs on their nodes while speakers restart.
    pub(crate) const fn enable_grace(&mut self, now: Time) {
        self.waits.enable_grace(now);
    }

    /// Requeues the VIPs whose move is being delayed, because the reason for the delay may have changed.
    fn requeue_waiting(&mut self) {
        self.vips.requeue(self.waits.current().keys().copied());
    }

    /// The next action for the driver. Acknowledgments come first, because peers are waiting for them.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.replicator
            .poll_reply(&self.peers)
            .or_else(|| self.outbox.pop())
    }

    /// Returns, once, the peer whose API state snapshot failed to decode. Call it after [`Self::handle_message`].
    pub const fn poll_unreadable_snapshot(&mut self) -> Option<NodeName> {
        self.transfer.take_unreadable()
    }

    /// Borrows the components that a change of ownership touches.
    fn transitions(&mut self) -> Transitions<'_> {
        Transitions {
            candidates: Candidates::new(&self.cluster, &self.peers, &self.lifecycle),
            uses_snapshot: self.transfer.uses_snapshot(),
            vips: &mut self.vips,
            isolation: &mut self.isolation,
            replicator: &mut self.replicator,
            planner: &mut self.planner,
            outbox: &mut self.outbox,
        }
    }
}

#[cfg(test)]
mod tests;
