//! A back end whose network has the obstacles that a test puts there.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;
use std::{io, mem};

use anyhow::{Result, ensure};
use ferrolb_crds::datapath::{Cause, Step};

use crate::backend::probe::{Checkpoint, Probe, ProbeKind, Results};
use crate::backend::{Backend, FlowState, Network, Replays, SendError, Stale, Traffic};
use crate::steering::peers::Peers;
use crate::steering::{Flow, Frontend, Host, Permit, ServicePort, Standing, Steering, Subject};

pub(super) const CLIENT: [u8; 4] = [198, 51, 100, 1];

/// What a client does all the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Behavior {
    Connects,
    /// It repeats its SYN, and never sends the ACK.
    Vanishes,
    /// Its flows show no reply, whatever the reason.
    LosesPackets,
    /// It connects to port 443, which no pod listens on while [`Machine::has_closed_port`].
    TriesClosedPort,
}

/// One node's kernel and surroundings. It outlives the node's proxy.
#[derive(Default)]
pub(super) struct Machine {
    pub(super) now: Duration,
    pub(super) network: Network,
    /// What happens to this node's path probes.
    pub(super) path: Option<Cause>,
    /// The only peer whose path that affects.
    pub(super) path_to: Option<IpAddr>,
    /// How long probes take to come back from a peer.
    pub(super) delay: Duration,
    /// The percentage of SYNs that the pod drops at random, as with a full accept queue.
    pub(super) overload: u64,
    /// Whether that affects its closed ports too.
    pub(super) drops_on_all_ports: bool,
    pub(super) has_closed_port: bool,
    /// Further clients.
    pub(super) clients: BTreeMap<IpAddr, Behavior>,
    /// The only port that a firewall between the nodes admits.
    pub(super) open_port: Option<u16>,
    /// The percentage of probes that are lost at random.
    pub(super) loss: u64,
    /// What keeps [`CLIENT`] and others from the pod, and the highest step that gets around it.
    pub(super) obstacle: Option<(Cause, Step)>,
    /// Which addresses that affects; all if `None`.
    pub(super) is_affected: Option<fn(IpAddr) -> bool>,
    /// Whether it affects the nodes' addresses too, so that no step gets around it.
    pub(super) affects_nodes: bool,
    pub(super) has_no_route: bool,
    pub(super) is_pod_dead: bool,
    /// The state of a flow that [`CLIENT`] starts again every few seconds, if its flows get no reply for any reason.
    pub(super) stalled: Option<FlowState>,
    /// Whether a half-open flow shows as unanswered, as if its reply had left by a tunnel.
    pub(super) reports_unanswered: bool,
    pub(super) rejects_rules: bool,
    pub(super) fails_renewal: bool,
    pub(super) has_strays: bool,
    /// Whether the pod resets every connection.
    pub(super) refuses: bool,
    pub(super) hears_current_proxy: bool,
    pub(super) is_damaged: bool,
    /// The previous process's permits that were renewed.
    pub(super) inherited: BTreeSet<Permit>,
    pub(super) standing: Option<Standing>,
    pub(super) host: Option<Host>,
    /// The steering in force.
    pub(super) ports: Vec<ServicePort>,
    pub(super) peers: Peers,
    pub(super) delegates: Vec<IpAddr>,
    /// Whether conntrack has flows of every port.
    pub(super) has_flows: bool,
    scan: Option<BTreeSet<Frontend>>,
    pub(super) scans: usize,
    pub(super) forgotten: BTreeSet<Stale>,
    /// Each with the time when it appears.
    results: Vec<(Duration, u16, Checkpoint)>,
    samples: u16,
    random: u64,
}

pub(super) struct Fake(pub(super) Rc<RefCell<Machine>>);

impl Machine {
    /// The step of a client's new flows.
    pub(super) fn step(&self, client: IpAddr) -> Step {
        self.ports.first().map_or(Step::KubeProxy, |port| {
            let own = port.lowered_clients.get(&client);
            own.map_or(port.step, |own| port.step.max(*own))
        })
    }

    fn chance(&mut self, percent: u64) -> bool {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % 100 < percent
    }

    /// What stops a client on this step.
    fn cause(&self, client: IpAddr, step: Step) -> Option<Cause> {
        let (cause, works) = self.obstacle?;
        let is_affected = self.is_affected.is_none_or(|is_affected| is_affected(client));
        let is_stopped = match step {
            Step::Direct => is_affected,
            _ => self.affects_nodes || step < works,
        };
        is_stopped.then_some(cause)
    }

    fn checkpoints(&mut self, probe: &Probe, path: Option<Cause>) -> &'static [Checkpoint] {
        use Checkpoint::{AckReturned, Answered, Delivered, Refused, Replied, Returned};

        let step = match probe.kind {
            ProbeKind::Syn => return &[Returned],
            ProbeKind::Ack if path == Some(Cause::StatefulFirewall) => return &[],
            ProbeKind::Ack => return &[AckReturned],
            _ if self.network.interfaces[0].subnet(probe.source.ip()).is_some() => Step::KubeProxy,
            ProbeKind::Direct => Step::Direct,
            ProbeKind::Masqueraded => Step::Masquerade,
        };
        let port = probe.endpoint.map_or(0, |endpoint| endpoint.port());
        let is_open = !self.refuses && (port == 8080 || port == 8443 && !self.has_closed_port);
        let is_dropped = (is_open || self.drops_on_all_ports) && self.chance(self.overload);
        match self.cause(probe.source.ip(), step) {
            _ if self.has_no_route => &[Returned],
            Some(Cause::ForwardFilter) => &[Returned],
            _ if self.is_pod_dead || is_dropped => &[Returned, Delivered],
            Some(Cause::PodRoute) => &[Returned, Delivered],
            Some(Cause::NodeRoute) => &[Returned, Delivered, Replied],
            _ if is_open => &[Returned, Delivered, Replied, Answered],
            _ => &[Returned, Delivered, Replied, Answered, Refused],
        }
    }

    /// What the rules on this node show of each client's traffic.
    fn sample(&mut self) -> (Traffic, BTreeSet<Flow>) {
        let own = match self.stalled {
            Some(FlowState::HalfOpen) if !self.reports_unanswered => Some(Behavior::Vanishes),
            Some(_) => Some(Behavior::LosesPackets),
            None => (self.obstacle.is_some() || self.is_pod_gone()).then_some(Behavior::Connects),
        };
        let mut clients = self.clients.clone();
        clients.extend(own.map(|behavior| (IpAddr::from(CLIENT), behavior)));
        let (mut traffic, mut refused) = (Traffic::default(), BTreeSet::new());
        for (client, behavior) in clients {
            let (step, is_closed) = (self.step(client), behavior == Behavior::TriesClosedPort);
            let declined = self
                .ports
                .first()
                .filter(|port| step == Step::KubeProxy && port.lowered_clients.contains_key(&client));
            traffic.served.extend(declined.map(|port| Subject {
                frontend: port.frontend,
                client,
            }));
            let Some(port) = self
                .ports
                .get(usize::from(is_closed))
                .filter(|_| step != Step::KubeProxy)
            else {
                continue;
            };
            let flow = Flow {
                frontend: port.frontend,
                client: SocketAddr::new(client, 40_000 + self.samples / 3),
            };
            let is_silent = self.is_pod_dead || self.has_no_route || self.chance(self.overload);
            if is_silent || behavior == Behavior::LosesPackets || self.cause(client, step).is_some() {
                traffic.unanswered.insert(flow);
            } else if self.refuses || is_closed && self.has_closed_port {
                refused.insert(flow);
            } else {
                traffic.served.insert(Subject::from(flow));
                traffic
                    .retried
                    .extend((behavior == Behavior::Vanishes).then_some(flow));
            }
        }
        (traffic, refused)
    }

    const fn is_pod_gone(&self) -> bool {
        self.refuses || self.is_pod_dead || self.has_no_route
    }
}

impl Backend for Fake {
    fn discover(&mut self) -> io::Result<Network> {
        Ok(self.0.borrow().network.clone())
    }

    fn was_steering(&mut self) -> bool {
        !self.0.borrow().ports.is_empty()
    }

    fn listen(&mut self, _: &Host) -> Result<()> {
        Ok(())
    }

    fn apply(&mut self, steering: Steering<'_>) -> Result<bool> {
        let mut machine = self.0.borrow_mut();
        ensure!(!machine.rejects_rules, "rejected");
        (machine.ports, machine.peers) = (steering.ports.into(), steering.peers.clone());
        (machine.standing, machine.host) = (Some(steering.standing), Some(steering.host.clone()));
        machine.delegates = steering.delegates.into();
        Ok(true)
    }

    fn renew(&mut self) -> Result<()> {
        ensure!(!self.0.borrow().fails_renewal, "not renewed");
        Ok(())
    }

    fn renew_inherited(&mut self, permit: Permit) -> Result<()> {
        self.0.borrow_mut().inherited.insert(permit);
        Ok(())
    }

    fn verify(&mut self) -> bool {
        !mem::take(&mut self.0.borrow_mut().is_damaged)
    }

    fn abandon(&mut self) {}

    fn failed_connections(&mut self) -> BTreeSet<Flow> {
        let (traffic, refused) = self.0.borrow_mut().sample();
        &traffic.unanswered | &refused
    }

    fn diverted(&mut self) -> BTreeSet<Flow> {
        BTreeSet::new()
    }

    fn hears_current_proxy(&mut self) -> bool {
        self.0.borrow().hears_current_proxy
    }

    fn remove(&mut self) -> Result<()> {
        self.0.borrow_mut().ports.clear();
        Ok(())
    }

    fn send(&mut self, probe: &Probe) -> Result<(), SendError> {
        let mut machine = self.0.borrow_mut();
        let (loss, open_port) = (machine.loss, machine.open_port);
        let is_lost = machine.chance(loss) || open_port.is_some_and(|port| port != probe.destination.port());
        let is_local = machine.network.interfaces[0].addresses[0].addr() == probe.via;
        let is_affected = !is_local && machine.path_to.is_none_or(|peer| peer == probe.via);
        match machine.path.filter(|_| is_affected) {
            Some(Cause::ProbesUnavailable) => return Err(SendError::Forbidden),
            Some(Cause::OutputFilter) => return Err(SendError::Filtered),
            Some(Cause::SourceFilter) => {}
            _ if is_lost && !is_local => {}
            path => {
                let at = machine.now + if is_local { Duration::ZERO } else { machine.delay };
                let passed = machine.checkpoints(probe, path).iter();
                machine
                    .results
                    .extend(passed.map(|point| (at, probe.source.port(), *point)));
            }
        }
        Ok(())
    }

    fn results(&mut self) -> Option<Results> {
        let mut machine = self.0.borrow_mut();
        let now = machine.now;
        machine
            .results
            .retain(|(at, ..)| now < *at + Duration::from_secs(3));
        let arrived = machine.results.iter().filter(|(at, ..)| *at <= now);
        Some(arrived.map(|(_, id, point)| (*id, *point)).collect())
    }

    fn has_route(&self, _: IpAddr) -> bool {
        !self.0.borrow().has_no_route
    }

    fn overflows(&mut self) -> Vec<(String, bool)> {
        Vec::new()
    }

    fn traffic(&mut self) -> Traffic {
        let mut machine = self.0.borrow_mut();
        machine.samples += 1;
        machine.sample().0
    }

    fn has_strays(&mut self) -> bool {
        self.0.borrow().has_strays
    }

    fn flow_state(&mut self, flow: Flow) -> FlowState {
        let machine = self.0.borrow();
        match machine.clients.get(&flow.client.ip()) {
            Some(Behavior::Vanishes) => FlowState::HalfOpen,
            Some(_) => FlowState::Unanswered,
            None => machine.stalled.unwrap_or(FlowState::Unanswered),
        }
    }

    fn scan(&mut self, mut frontends: BTreeSet<Frontend>) {
        let mut machine = self.0.borrow_mut();
        frontends.retain(|_| machine.has_flows);
        (machine.scan, machine.scans) = (Some(frontends), machine.scans + 1);
    }

    fn scanned(&mut self) -> Option<BTreeSet<Frontend>> {
        self.0.borrow_mut().scan.take()
    }

    fn replay(&mut self, _: Replays) {}

    fn forget(&mut self, flows: Vec<Stale>) {
        self.0.borrow_mut().forgotten.extend(flows);
    }
}
