//! Computes the next deadline, and passes each timer that is due to its component. [`Timer`] describes the timers.
//!
//! For example, an unowned VIP waits 4.5 s for its former owner. [`Ownership::poll_timeout`] returns that deadline
//! unless another is earlier. When it passes, `Timer::Vip` queues the VIP, and the reconciliation at the end of
//! [`Ownership::handle_timeout`] applies the election's rules to it again.
//!
//! [Glossary](crate::glossary): digest, epoch, ownership record, substitute.

use crate::ownership::Ownership;
use crate::ownership::candidates::Candidates;
use crate::ownership::election::isolation::PhaseEnd;
use crate::ownership::election::rebalance;
use crate::ownership::timers::Timer;
use crate::time::Time;

impl Ownership {
    /// Runs the timers that are due. Call it at [`Self::poll_timeout`]; extra calls are harmless.
    pub fn handle_timeout(&mut self, now: Time) {
        for &timer in Timer::ALL {
            if self.deadline(timer).is_some_and(|at| at <= now) {
                self.timers.set(timer, None);
                self.on_timer(now, timer);
            }
        }
        if !self.lifecycle.has_left() {
            self.reconcile(now);
        }
    }

    /// When [`Self::handle_timeout`] is due; `None` once an exiting speaker has sent its last `Leave`.
    pub fn poll_timeout(&self) -> Option<Time> {
        Timer::ALL.iter().filter_map(|timer| self.deadline(*timer)).min()
    }

    /// When a timer is due; `None` if it is stopped. After this speaker has left, it only repeats its `Leave` message.
    fn deadline(&self, timer: Timer) -> Option<Time> {
        if self.lifecycle.has_left() && timer != Timer::Leave {
            return None;
        }
        match timer {
            // Long work is split into batches. After an interruption, the next batch is due at once.
            Timer::Batch => self.is_interrupted.then_some(Time::ZERO),
            Timer::Vip => self.timers.next_vip(),
            // Per-peer deadlines change with almost every message, so they are computed rather than stored.
            Timer::SilentPeer => self.peers.deadline(),
            Timer::Replication => self.replicator.deadline(&self.peers, self.timers.timing()),
            Timer::EpochDownload => self.epoch_sync.deadline(self.timers.timing()),
            _ => self.timers.get(timer),
        }
    }

    fn on_timer(&mut self, now: Time, timer: Timer) {
        let timers = &mut self.timers;
        let outbox = &mut self.outbox;
        let candidates = Candidates::new(&self.cluster, &self.peers, &self.lifecycle);
        match timer {
            Timer::Batch => self.is_interrupted = false,
            Timer::SilentPeer => {
                while let Some((node, change)) = self.peers.pop_expired(now) {
                    self.on_liveness(now, &node, Some(change));
                }
            }
            Timer::Vip => self.vips.run_timers(now, timers),
            // Two changes of cluster state take effect after a delay, which has now ended. A deleted pool stays
            // advertised for 10 s, and a service proxy such as kube-proxy gets 2 s to learn of a new endpoint.
            Timer::Grace => {
                let old = self.cluster.expire_grace(now, timers);
                self.on_cluster_change(now, &old);
            }
            // A Node's Ready condition has become stable. If this node is NotReady, reconsider the VIPs that it owns.
            Timer::Readiness => {
                self.cluster.expire_readiness(now, timers);
                if !self.cluster_state().is_ready(self.peers.local()) {
                    self.vips.requeue_owned();
                }
            }
            // An excluded or drained node is a candidate only if no other speaker could own the VIP. One speaker has
            // now been gone too long to count as a substitute.
            Timer::Substitutes => self.update_substitutes(now),
            // Send the periodic digests.
            Timer::Digest => self.replicator.send_digests(now, timers),
            // Send the handover offers that are due, which ask other nodes to take VIPs from this one.
            Timer::Offers => self.handovers.send_offers(now, &mut self.vips, timers, outbox),
            // This node may know a higher epoch for a VIP than its current owner uses. Tell that owner to raise its
            // epoch.
            Timer::HigherEpochs => {
                let remote_owner = |vip| {
                    // The best record names the owner. If this node took the VIP while it was cut off from its peers,
                    // its own record competes with a lowered (*demoted*) epoch, so that the owner that kept serving
                    // wins.
                    let winner = self.vips.winner(vip, &self.peers, self.isolation.demoted(vip));
                    winner.filter(|record| record.node != *self.peers.local())
                };
                self.epoch_sync
                    .correct_owners(now, &self.vips, remote_owner, timers, outbox);
            }
            Timer::Purge => self.purge(now),
            // Tell the peers which VIPs have clients, so that a successor announces those first.
            Timer::Demand => {
                timers.set(timer, now + timers.timing().check);
                self.planner.share_demand(now, &self.vips, &self.peers, outbox);
            }
            // Ask peers for their digests, and repeat this node's pending messages.
            Timer::Replication => {
                self.replicator
                    .send_asks(now, &self.peers, timers.timing(), outbox);
                self.replicator.retransmit(now, outbox);
            }
            Timer::EpochDownload => self.epoch_sync.retry(now, timers.timing(), outbox),
            Timer::StateTransfer => self.request_cluster_state(now),
            Timer::Rebalance => {
                rebalance::move_one(
                    now,
                    &mut self.handovers,
                    &mut self.vips,
                    candidates.for_owner(),
                    timers,
                );
            }
            // Takeovers have waited long enough for a peer's missing records. Clearing the timer ends that wait, and
            // `handle_timeout` calls `reconcile` next, which starts them.
            Timer::MissingRecords => {}
            // The next four end a wait for peers that have not all replied: at startup, after a stall of this process,
            // after a time without peers, and at exit.
            Timer::Startup => self.finish_startup(now),
            Timer::Resume => self.resume(),
            Timer::Rejoin => self.end_rejoin_phase(now, PhaseEnd::Timeout),
            Timer::Drain => self.leave(now),
            Timer::Leave => self.send_leave(now),
        }
    }

    /// Drops the state of VIPs whose claims are long gone, and of peers whose Nodes were deleted.
    fn purge(&mut self, now: Time) {
        let cluster = self.cluster.state();
        let timing = self.timers.timing();
        for vip in self.vips.purge(now, cluster, timing.memory) {
            self.replicator.forget_record(vip);
            self.takeovers.forget_taken(vip);
            self.planner.set_silenced(vip, None);
        }
        self.takeovers.expire_recent(now, timing);
        self.peers.purge(cluster);
        self.waits.retain_peers(|node| self.peers.get(node).is_some());
        self.isolation.retain_peers(|node| self.peers.get(node).is_some());
        self.transfer.drop_cache();
        self.timers.set(Timer::Purge, now + timing.purge);
    }
}
