//! One round of probes that imitate clients on their way to a local endpoint.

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
    /// A peer returns them on the interface that clients' packets use.
    pub(crate) peer: Option<IpAddr>,
    /// Otherwise, this node sends them to itself.
    pub(crate) node: IpAddr,
    /// Any other node, as the source that its kube-proxy would use.
    pub(crate) other: Option<IpAddr>,
    /// The port of the VIP that they go to.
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

/// The IDs of an attempt's probes. An application need not answer a datagram, so a SYN tests the way back for UDP too.
#[derive(Clone, Copy)]
pub(super) struct Sent {
    tcp: u16,
    udp: Option<u16>,
}

pub(super) struct Trial<P> {
    attempts: Vec<(P, Sent)>,
    started: Duration,
    had_returned: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    Waiting,
    /// All probes have reached this node, and the endpoint has had time to reply.
    Complete,
    /// Some were lost on the way to the peer or back.
    Incomplete,
    /// All were.
    Lost,
}

impl<P: Copy> Trial<P> {
    /// Appends the probes, in the order of the attempts.
    pub(super) fn start(
        now: Duration,
        attempts: Vec<Attempt<P>>,
        route: Route,
        ids: &mut Ids,
        probes: &mut Vec<Probe>,
    ) -> Self {
        let start = |attempt: Attempt<P>| {
            let Subject { frontend, client } = attempt.subject;
            let mut send = |protocol| {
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
            let sent = Sent {
                tcp: send(Protocol::Tcp),
                udp: (frontend.protocol == Protocol::Udp).then(|| send(Protocol::Udp)),
            };
            (attempt.purpose, sent)
        };
        Self {
            attempts: attempts.into_iter().map(start).collect(),
            started: now,
            had_returned: false,
        }
    }

    /// Call this at every tick.
    pub(super) fn poll(&mut self, now: Duration, results: &Results) -> Progress {
        let sent = self.attempts.iter().map(|(_, sent)| sent);
        let mut ids = sent.flat_map(|sent| sent.udp.into_iter().chain([sent.tcp]));
        let has_returned = |id| results.contains(&(id, Returned));
        if ids.clone().all(has_returned) {
            // A late probe may have arrived this instant.
            let is_complete = self.had_returned || now < self.started + TICK * 2;
            self.had_returned = true;
            if is_complete {
                Progress::Complete
            } else {
                Progress::Waiting
            }
        } else if now < self.started + MAX_DELAY {
            Progress::Waiting
        } else if ids.any(has_returned) {
            Progress::Incomplete
        } else {
            Progress::Lost
        }
    }

    pub(super) fn attempts(&self) -> impl Iterator<Item = (P, Sent)> + Clone {
        self.attempts.iter().copied()
    }
}

impl Route {
    /// The source of a flow that kube-proxy has masqueraded on another node.
    pub(super) fn foreign_node(self) -> IpAddr {
        self.other.unwrap_or(self.node)
    }
}

impl Sent {
    /// Whether the SYN, or the reply to it, has reached a checkpoint.
    pub(super) fn passed(self, results: &Results, checkpoint: Checkpoint) -> bool {
        results.contains(&(self.tcp, checkpoint))
    }

    /// What keeps a client from the endpoint. Any reply will do, also a reset.
    pub(super) fn failure(self, results: &Results) -> Option<Cause> {
        let passed = |checkpoint| self.passed(results, checkpoint);
        if !results.contains(&(self.udp.unwrap_or(self.tcp), Delivered)) {
            Some(Cause::ForwardFilter)
        } else if passed(Answered) || !passed(Delivered) {
            // A policy that admits only the UDP port leaves the way back untested.
            None
        } else if passed(Replied) {
            Some(Cause::NodeRoute)
        } else {
            Some(Cause::PodRoute)
        }
    }
}
