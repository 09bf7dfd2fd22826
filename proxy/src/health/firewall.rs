//! Detects a host firewall that makes this node, unlike its peers, drop the clients' packets.
//!
//! This test starts when the `clients` module has found that this node drops a client's packets on their way to a pod.
//! The cause may be a NetworkPolicy or a host firewall. A host firewall also defeats kube-proxy here, so the node
//! should then give up its VIPs.
//!
//! A NetworkPolicy affects only packets for pods. To tell the two apart, the test forwards packets to another
//! destination:
//!
//! 1. This node sends a UDP probe for the VIP to a peer, with the source address to test.
//! 2. The peer sends it back, so that it arrives like a client's packet.
//! 3. This node translates the destination to the peer's address, where it would normally use a pod's.
//! 4. If the probe passes the node's filters, the proxy's rules record that and drop it.
//!
//! A round tests several source addresses at once. Two of its probes are controls, and a failure counts only if both
//! pass.
//!
//! For example, n1 forwards only packets from the cluster's own addresses. It drops the probes from the client's
//! address and from an arbitrary one, and passes the probe from n2's address. n2 does forward a datagram from the
//! arbitrary address. After four such rounds, n1 has a [`Firewall::blocked_vip`].
//!
//! [Glossary](ferrolb_core::glossary): control, round.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family;

use super::TICK;
use super::clients::Route;
use super::evidence::{Evidence, Outcome, Scope};
use crate::backend::probe::Checkpoint::{Delivered, Returned};
use crate::backend::probe::{Ids, Probe, ProbeKind, Results};
use crate::steering::{Protocol, Subject, dummy_address};

/// The interval between rounds, unless a fault is being confirmed.
const INTERVAL: Duration = Duration::from_secs(2);

/// The most peers that a round compares this node with.
const MAX_PEERS: usize = 4;

pub(super) struct Firewall {
    /// Counts the failed rounds. It has a verdict while this node's firewall is held to be at fault.
    evidence: Evidence<()>,
    /// The destination of the probes.
    vip: Option<IpAddr>,
    round: Option<Round>,
    /// When to start the next round.
    due: Duration,
}

/// The IDs of one round's probes.
struct Round {
    started: Duration,
    from_client: u16,
    /// A firewall that blocks only the one client passes this probe.
    from_arbitrary: u16,
    /// The control that shows that the filter depends on the source address.
    from_node: u16,
    /// The control that shows that a peer forwards packets from the arbitrary address.
    through_peers: u16,
}

impl Round {
    /// A probe has `Returned` when it reaches this node, and is `Delivered` when it has passed the node's filters.
    fn judge(&self, results: &Results) -> Outcome<()> {
        let reached = |id, checkpoint| results.contains(&(id, checkpoint));
        if reached(self.from_client, Delivered) || reached(self.from_arbitrary, Delivered) {
            return Outcome::Passed;
        }
        let met_filter = reached(self.from_client, Returned) && reached(self.from_arbitrary, Returned);
        let controls_passed = reached(self.from_node, Delivered) && reached(self.through_peers, Returned);
        if met_filter && controls_passed {
            return Outcome::Failed(());
        }
        Outcome::Inconclusive
    }
}

impl Firewall {
    pub(super) const fn new() -> Self {
        Self {
            evidence: Evidence::new(Scope::Node),
            vip: None,
            round: None,
            due: Duration::ZERO,
        }
    }

    /// The VIP under test, while the firewall is held to be at fault.
    pub(super) fn blocked_vip(&self) -> Option<IpAddr> {
        self.evidence.verdict().and(self.vip)
    }

    /// Adopts the previous proxy's verdict that the firewall is at fault. It stands until a round passes, so that a
    /// restart does not bring the VIPs back.
    pub(super) const fn restore(&mut self, now: Duration, vip: IpAddr) {
        self.vip = Some(vip);
        self.evidence = Evidence::inherit(Scope::Node, now, ());
    }

    pub(super) const fn awaits_results(&self) -> bool {
        self.round.is_some()
    }

    /// Ends the running round once its probes have had two ticks to return.
    pub(super) fn evaluate(&mut self, now: Duration, results: &Results) {
        self.evidence.expire(now);
        if let Some(round) = self.round.take_if(|round| now >= round.started + TICK * 2) {
            self.evidence.observe(now, round.judge(results));
        }
    }

    /// Starts a round if one is due, and returns its probes. `filtered_client` is a client whose packets this node
    /// drops.
    ///
    /// A verdict is still tested after that client has left, or each of its visits would move the VIPs away and back.
    /// It is forgotten if there is no other node to move them to.
    pub(super) fn probe(
        &mut self,
        now: Duration,
        filtered_client: Option<Subject>,
        route: Route,
        peers: impl Iterator<Item = IpAddr>,
        ids: &mut Ids,
    ) -> Vec<Probe> {
        let has_other_node = route.other.is_some();
        let (vip, client) = match (filtered_client, self.blocked_vip()) {
            (Some(subject), _) if has_other_node => (subject.frontend.vip, subject.client),
            (None, Some(vip)) if has_other_node => (vip, dummy_address(Family::of(vip))),
            _ => {
                *self = Self::new();
                return Vec::new();
            }
        };
        self.vip = Some(vip);
        if !self.is_due(now) {
            return Vec::new();
        }
        // A round needs a peer that sends the probes back.
        let Some(peer) = route.peer else {
            return Vec::new();
        };

        let round = Round {
            started: now,
            from_client: ids.next(),
            from_arbitrary: ids.next(),
            from_node: ids.next(),
            through_peers: ids.next(),
        };
        let arbitrary = dummy_address(Family::of(client));
        // A probe's source port carries its ID.
        let through_this_node = |source, id| Probe {
            kind: ProbeKind::Masqueraded,
            protocol: Protocol::Udp,
            source: SocketAddr::new(source, id),
            destination: SocketAddr::new(vip, route.port),
            via: peer,
            endpoint: Some(SocketAddr::new(peer, route.port)),
        };
        let through_peer = |via| Probe {
            kind: ProbeKind::Routed,
            protocol: Protocol::Udp,
            source: SocketAddr::new(arbitrary, round.through_peers),
            destination: SocketAddr::new(route.node, route.port),
            via,
            endpoint: None,
        };
        let mut probes = vec![
            through_this_node(client, round.from_client),
            through_this_node(arbitrary, round.from_arbitrary),
            through_this_node(peer, round.from_node),
        ];
        probes.extend(peers.take(MAX_PEERS).map(through_peer));
        self.due = now + INTERVAL;
        self.round = Some(round);
        probes
    }

    fn is_due(&self, now: Duration) -> bool {
        self.round.is_none() && (now >= self.due || self.evidence.is_confirming())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_fails_only_if_both_clients_are_dropped_here_and_both_controls_pass() {
        let round = Round {
            started: Duration::ZERO,
            from_client: 1,
            from_arbitrary: 2,
            from_node: 3,
            through_peers: 4,
        };
        let dropped = Results::from([(1, Returned), (2, Returned), (3, Delivered), (4, Returned)]);
        assert_eq!(round.judge(&dropped), Outcome::Failed(()));
        for missing in &dropped {
            let mut results = dropped.clone();
            results.remove(missing);
            assert_eq!(round.judge(&results), Outcome::Inconclusive);
        }
        for client in [1, 2] {
            let mut results = dropped.clone();
            results.insert((client, Delivered));
            assert_eq!(round.judge(&results), Outcome::Passed);
        }
    }
}
