//! Keeps track of where flows are: which nodes may have them, what to tell those nodes, and which flows to forget.

mod cleanup;
mod holders;
mod replication;
mod retained;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_crds::datapath::Step;

pub(crate) use self::cleanup::Applied;
use self::cleanup::Cleanup;
use self::holders::Holders;
use self::replication::Replication;
use self::retained::Retained;
use crate::backend::{Backend, Stale};
use crate::cluster::Member;
use crate::health::partition::Partition;
use crate::health::{Environment, paths};
use crate::steering::peers::Peers;
use crate::steering::{Lowered, Protocol, ServicePort, Standing};

#[derive(Default)]
pub(crate) struct Flows {
    holders: Holders,
    retained: Retained,
    replication: Replication,
    cleanup: Cleanup,
    /// The peers to probe.
    probed: BTreeSet<IpAddr>,
    /// Whether any connection may be on another node than its VIP's owner.
    has_steered: bool,
}

impl Flows {
    /// `has_steered` tells whether a previous process left rules.
    pub(crate) fn new(has_steered: bool) -> Self {
        Self {
            has_steered,
            ..Self::default()
        }
    }

    pub(crate) const fn has_steered(&self) -> bool {
        self.has_steered
    }

    pub(crate) const fn probed(&self) -> &BTreeSet<IpAddr> {
        &self.probed
    }

    /// `hosting` names the nodes with endpoints.
    pub(crate) fn choose_probed(&mut self, own: IpAddr, members: &[Member<'_>], hosting: &BTreeSet<&str>) {
        self.probed = self.holders.probed(own, members, hosting);
    }

    /// The ports whose flows this node tracks without an endpoint, as a Lease lists them.
    pub(crate) fn retained(&self) -> BTreeSet<(SocketAddr, bool)> {
        self.retained.frontends().map(holders::published).collect()
    }

    /// Looks for the flows from before this process. Returns whether they are known.
    pub(crate) fn warm_up(&mut self, own: IpAddr, ports: &[ServicePort]) -> bool {
        self.retained.update(own, ports, &Peers::new(), false);
        self.retained.is_known()
    }

    /// Another program has deleted or replaced the rules.
    pub(crate) fn note_damage(&mut self) {
        self.cleanup.note_damage();
        self.replication.note_gap();
    }

    /// Returns whether a sync is needed.
    pub(crate) fn tick(&mut self, now: Duration, backend: &mut impl Backend) -> bool {
        let stale = self.cleanup.reclaim(now, || backend.diverted());
        backend.forget(stale);
        backend.replay(self.replication.take_due(now));
        self.holders.tick(now) | self.replication.tick(now) | self.retained.tick(now, backend)
    }

    /// Sets each port's holders and audience. `is_current` is false while the peers' Leases may be outdated.
    pub(crate) fn locate(
        &mut self,
        (now, is_current): (Duration, bool),
        ports: &mut [ServicePort],
        (around, standing): (Environment<'_>, Standing),
        partition: &Partition,
    ) {
        self.holders.update((now, is_current), ports, around, partition);
        let has_gap = self.cleanup.has_gap() || standing == Standing::Stale;
        self.retained
            .update(around.host.address, ports, around.peers, has_gap);
    }

    /// Stops the searches that a blocked path could only make lose packets.
    pub(crate) fn release_unreachable(
        &mut self,
        ports: &mut Vec<ServicePort>,
        peers: &Peers,
        isolated: Option<&Lowered>,
    ) {
        let Some(blocked) = isolated else {
            self.has_steered |= peers.values().any(|state| state.is_searched());
            return;
        };
        // A TCP connection may work although the probes fail. A UDP session can continue through kube-proxy.
        let passes_udp = paths::passes_udp(blocked.cause);
        ports.retain(|port| port.step != Step::KubeProxy || self.has_steered);
        // The port stays, because the peers send notices until they learn of the isolation.
        for port in ports.iter_mut().filter(|port| port.step == Step::KubeProxy) {
            if port.frontend.protocol == Protocol::Udp && !passes_udp {
                port.holders.clear();
                port.audience.clear();
            }
        }
    }

    /// Whether a flow or client that this node does not know may be on a peer.
    pub(crate) fn lacks_notices(&mut self, now: Duration, members: &[Member<'_>], peers: &Peers) -> bool {
        self.replication.lacks_notices(now, members, peers)
    }

    /// Forgets the flows that new rules have made stale, along with the given ones, and announces the others.
    pub(crate) fn follow(
        &mut self,
        now: Duration,
        applied: Applied<'_>,
        mut stale: Vec<Stale>,
        backend: &mut impl Backend,
    ) {
        self.replication.update(now, applied.steering);
        stale.extend(self.cleanup.update(now, applied));
        stale.extend(self.cleanup.reclaim(now, || backend.diverted()));
        backend.forget(stale);
        backend.replay(self.replication.take_due(now));
    }
}
