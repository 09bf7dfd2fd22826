//! A *trial*: one round of probes that imitate clients on their way to an endpoint on this node.
//!
//! Each probe has a client's source address, and its ID as the source port. This node sends it to a peer, which sends
//! it back, so that it arrives like a steered packet. The rules then record each [`Checkpoint`] that it passes:
//!
//! | Checkpoint | Meaning | If it is the last one |
//! |---|---|---|
//! | `Returned` | The probe has arrived on this node | The node's firewall drops it: `ForwardFilter` |
//! | `Delivered` | It has passed the filters toward the pod | No reply comes through the node: `PodRoute` |
//! | `Replied` | The pod's reply has passed the filters | The reply takes a wrong interface: `NodeRoute` |
//! | `Answered` | The reply is about to leave by a usable interface | The client would be served |
//!
//! The rules drop the reply, so the real client sees nothing.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_crds::datapath::Cause;

use crate::backend::probe::Checkpoint::{self, Answered, Delivered, Replied, Returned};
use crate::backend::probe::{Ids, Probe, ProbeKind, Results};
use crate::health::TICK;
use crate::health::evidence::MAX_DELAY;
use crate::steering::{Protocol, Subject};

/// How probes get to this node's prerouting hook.
#[derive(Clone, Copy)]
pub(crate) struct Route {
    /// A peer that sends probes back, so that they arrive on the interface that clients' packets use.
    pub(crate) peer: Option<IpAddr>,
    /// This node's address. Without a peer, the node sends the probes to itself.
    pub(crate) node: IpAddr,
    /// The address of any other node, whether or not it is alive.
    pub(crate) other: Option<IpAddr>,
    /// The destination port of probes, which is reserved on every VIP.
    pub(crate) port: u16,
}

/// One imitated flow, and its purpose in the trial.
#[derive(Clone, Copy)]
pub(super) struct Attempt<P> {
    pub(super) purpose: P,
    pub(super) kind: ProbeKind,
    pub(super) subject: Subject,
    pub(super) endpoint: SocketAddr,
}

/// The IDs of an attempt's probes. For a UDP port there are two. The datagram tests the way to the pod. An
/// application need not answer it, so a SYN, which the pod's kernel answers, tests the way back.
#[derive(Clone, Copy)]
pub(super) struct Sent {
    tcp: u16,
    udp: Option<u16>,
}

/// A trial whose probes were sent. `P` is the caller's label for the purpose of each attempt.
pub(super) struct Trial<P> {
    attempts: Vec<(P, Sent)>,
    started: Duration,
    /// Whether all probes had already returned at an earlier poll.
    had_returned: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    Waiting,
    /// All probes have reached this node, and the endpoint has had time to reply.
    Complete,
    /// Some probes were lost on the way to the peer or back.
    Incomplete,
    /// All probes were lost.
    Lost,
}

impl<P: Copy> Trial<P> {
    /// Starts a trial, and appends its probes to `probes` in the order of the attempts.
    pub(super) fn start(
        now: Duration,
        attempts: Vec<Attempt<P>>,
        route: Route,
        ids: &mut Ids,
        probes: &mut Vec<Probe>,
    ) -> Self {
        let mut sent = Vec::with_capacity(attempts.len());
        for attempt in attempts {
            let Subject { frontend, client } = attempt.subject;
            let mut add_probe = |protocol| {
                let id = ids.next();
                probes.push(Probe {
                    kind: attempt.kind,
                    protocol,
                    source: SocketAddr::new(client, id),
                    destination: SocketAddr::new(frontend.vip, route.port),
                    via: route.peer.unwrap_or(route.node),
                    endpoint: Some(attempt.endpoint),
                });
                id
            };
            let tcp = add_probe(Protocol::Tcp);
            let udp = match frontend.protocol {
                Protocol::Udp => Some(add_probe(Protocol::Udp)),
                Protocol::Tcp => None,
            };
            sent.push((attempt.purpose, Sent { tcp, udp }));
        }
        Self {
            attempts: sent,
            started: now,
            had_returned: false,
        }
    }

    /// Checks whether the trial has ended. Call this at every tick.
    pub(super) fn poll(&mut self, now: Duration, results: &Results) -> Progress {
        let has_returned = |id| results.contains(&(id, Returned));
        if self.probe_ids().all(has_returned) {
            // Probes that took two ticks or more are on a slow link, and the last one may have only just arrived.
            // Wait for one more poll then, so that the endpoint has time to reply.
            let is_late = now >= self.started + TICK * 2;
            let awaits_reply = is_late && !self.had_returned;
            self.had_returned = true;
            return if awaits_reply {
                Progress::Waiting
            } else {
                Progress::Complete
            };
        }
        if now < self.started + MAX_DELAY {
            return Progress::Waiting;
        }
        if self.probe_ids().any(has_returned) {
            return Progress::Incomplete;
        }
        Progress::Lost
    }

    fn probe_ids(&self) -> impl Iterator<Item = u16> {
        self.attempts
            .iter()
            .flat_map(|(_, sent)| sent.udp.into_iter().chain([sent.tcp]))
    }

    pub(super) fn attempts(&self) -> impl Iterator<Item = (P, Sent)> + Clone {
        self.attempts.iter().copied()
    }
}

impl Route {
    /// The source of a flow that kube-proxy has masqueraded on another node.
    pub(super) fn other_node_address(self) -> IpAddr {
        self.other.unwrap_or(self.node)
    }
}

impl Sent {
    /// Whether the SYN, or the reply to it, has reached a checkpoint.
    pub(super) fn passed(self, results: &Results, checkpoint: Checkpoint) -> bool {
        results.contains(&(self.tcp, checkpoint))
    }

    /// What keeps the imitated client from the endpoint; `None` if nothing does. A reset counts as a reply.
    pub(super) fn failure(self, results: &Results) -> Option<Cause> {
        let request = self.udp.unwrap_or(self.tcp);
        if !results.contains(&(request, Delivered)) {
            return Some(Cause::ForwardFilter);
        }
        // The datagram passed but the SYN did not, as with a policy that admits only the UDP port. The way back is
        // then untested, so assume that it works.
        if !self.passed(results, Delivered) {
            return None;
        }
        if self.passed(results, Answered) {
            return None;
        }
        if self.passed(results, Replied) {
            return Some(Cause::NodeRoute);
        }
        Some(Cause::PodRoute)
    }
}

#[cfg(test)]
pub(super) mod fixtures {
    use super::*;

    pub(crate) const FILTERED: &[Checkpoint] = &[Returned];
    pub(crate) const SILENT: &[Checkpoint] = &[Returned, Delivered];
    pub(crate) const MISROUTED: &[Checkpoint] = &[Returned, Delivered, Replied];
    pub(crate) const ANSWERED: &[Checkpoint] = &[Returned, Delivered, Replied, Answered];
    pub(crate) const RESET: &[Checkpoint] = &[Returned, Delivered, Replied, Answered, Checkpoint::Refused];

    /// A trial of TCP attempts that have passed these checkpoints, and its results.
    pub(in crate::health::clients) fn finished<P: Copy>(
        attempts: &[(P, &[Checkpoint])],
    ) -> (Trial<P>, Results) {
        let mut trial = Trial {
            attempts: Vec::new(),
            started: Duration::ZERO,
            had_returned: false,
        };
        let mut results = Results::new();
        for (id, (purpose, checkpoints)) in (0..).zip(attempts) {
            trial.attempts.push((*purpose, Sent { tcp: id, udp: None }));
            results.extend(checkpoints.iter().map(|checkpoint| (id, *checkpoint)));
        }
        (trial, results)
    }
}
