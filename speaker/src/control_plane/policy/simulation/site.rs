//! Three control plane nodes in virtual time: the real policy, election and gossip, with imitated API servers and a
//! LAN client that holds a busy connection to each VIP.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser as _;
use ferrolb_core::k8s::node::Boot;
use ferrolb_core::membership::Detection;
use ferrolb_core::net::interface::Interface;
use ferrolb_core::ownership::ConflictingHost;
use ferrolb_core::responder::plan::Plan;
use ferrolb_core::speaker::{Event, Output, Speaker};
use ferrolb_core::time::Time;
use rand::RngExt as _;

use crate::control_plane::Args;
use crate::control_plane::policy::{Check, ElectionInput, Handling, Local, Phase, Policy};
use crate::core_src::simulator::fixtures::mk_interface;
use crate::core_src::simulator::gossip::{Datagram, Transport, mk_config, name};
use crate::core_src::simulator::millis;
use crate::core_src::simulator::network::Network;
use crate::source::{Members, Role};

pub(super) const NODES: Range<usize> = 0..3;

/// The client's number in [`Network::cuts`].
const CLIENT: usize = 3;

const VIPS: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 10)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x10)),
];

const CHECK_INTERVAL: Duration = millis(250);

/// The policy has a thread of its own, so it learns of the election's results up to this late.
const LAG: Duration = millis(20);

pub(super) struct Site {
    pub(super) net: Network<Datagram>,
    /// The result of each API server's checks during a period. They succeed at other times.
    pub(super) faults: [Option<(Check, Range<Time>)>; 3],
    /// Whether each API server listens only on IPv4.
    pub(super) is_ipv4_only: [bool; 3],
    /// While it is set, programs start with `--take-over`.
    pub(super) old_program: Option<OldProgram>,
    /// By IP family.
    pub(super) connections: [Connection; 2],
    has_carrier: bool,
    transport: Transport,
    programs: [Option<Program>; 3],
    boots: u64,
}

/// keepalived or kube-vip.
#[derive(Clone, Copy, Debug)]
pub(super) struct OldProgram {
    /// The node that has the VIPs on its interface.
    pub(super) holder: Option<usize>,
    pub(super) has_unmapped_ports: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Connection {
    /// The node that accepted the connection.
    pub(super) server: usize,
    /// The node in the client's ARP or neighbor cache.
    neighbor: usize,
    pub(super) has_moved: bool,
    pub(super) is_reset: bool,
}

struct Program {
    speaker: Speaker,
    policy: Policy,
    plan: Arc<Plan>,
    members: Members,
    handlings: BTreeMap<IpAddr, Handling>,
    election_input: Option<ElectionInput>,
    last_turn: Time,
    check_at: Time,
    update_at: Time,
    drain_at: Option<Time>,
}

impl Site {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            net: Network::new(100..=2_000, seed),
            faults: Default::default(),
            is_ipv4_only: [false; 3],
            old_program: None,
            connections: Default::default(),
            has_carrier: true,
            transport: Transport::default(),
            programs: Default::default(),
            boots: 0,
        }
    }

    /// Starts a node's program, unless it runs. Each node has another name for its interface.
    pub(super) fn start(&mut self, node: usize) {
        if self.programs[node].is_some() {
            return;
        }
        self.boots += 1;
        let (now, detection) = (self.net.now, Detection::default());
        let config = mk_config(node, Boot(self.boots), detection.profile(), self.net.rng.random());
        let mut speaker = Speaker::with_timing(config, detection, Role::ControlPlane.timing(), now);
        speaker.trust_requested_moves();
        let mut args = Args::parse_from([
            "control-plane",
            "--address=192.0.2.10",
            "--interface",
            &interface(node).name,
        ]);
        args.take_over = self.old_program.is_some();
        self.programs[node] = Some(Program {
            speaker,
            policy: Policy::new(name(node), &args, now),
            plan: Arc::default(),
            members: Members::default(),
            handlings: BTreeMap::new(),
            election_input: None,
            last_turn: now,
            check_at: now + self.net.rng.random_range(LAG..CHECK_INTERVAL),
            update_at: now,
            drain_at: None,
        });
        self.net.reset(node);
        self.net.set_timer(node, Some(now));
    }

    pub(super) fn kill(&mut self, node: usize) {
        self.programs[node] = None;
        self.net.reset(node);
    }

    /// Sends SIGTERM.
    pub(super) fn stop(&mut self, node: usize) {
        if let Some(program) = &mut self.programs[node] {
            program.policy.stop();
            program.drain_at = Some(self.net.now + Role::ControlPlane.handover_delay());
        }
    }

    /// Drops all frames of these nodes.
    pub(super) fn silence(&mut self, nodes: impl IntoIterator<Item = usize>) {
        self.net.partition(nodes, 0..=CLIENT);
    }

    pub(super) fn set_carriers(&mut self, has_carrier: bool) {
        self.has_carrier = has_carrier;
        for program in self.programs.iter_mut().flatten() {
            (program.election_input, program.update_at) = (None, self.net.now);
        }
    }

    /// The node that answers the client for each VIP. Fails unless there is exactly one.
    #[track_caller]
    pub(super) fn owners(&self) -> [usize; 2] {
        VIPS.map(|vip| {
            let answers = |node: &usize| {
                let program = self.reachable(*node).filter(|_| !self.net.is_stalled(*node));
                program.is_some_and(|program| program.plan.announcements.contains_key(&vip))
            };
            let owners = Vec::from_iter(NODES.filter(answers));
            assert_eq!(owners.len(), 1, "{:?}: {owners:?} answer for {vip}", self.net.now);
            owners[0]
        })
    }

    pub(super) fn announces_all(&self, node: usize) -> bool {
        self.reachable(node)
            .is_some_and(|program| program.plan.announcements.len() == VIPS.len())
    }

    /// Replaces the client's connections.
    pub(super) fn connect(&mut self) {
        self.connect_to(self.owners());
    }

    pub(super) fn connect_to(&mut self, servers: [usize; 2]) {
        self.connections = servers.map(|server| Connection {
            server,
            neighbor: server,
            ..Connection::default()
        });
    }

    /// Whether a node resets its own connections to a VIP.
    pub(super) fn evicts(&self, node: usize, family: usize) -> bool {
        let handling = self.programs[node]
            .as_ref()
            .and_then(|program| program.handlings.get(&VIPS[family]));
        handling.is_some_and(|handling| !handling.is_owner && handling.phase == Phase::Evicting)
    }

    pub(super) fn run(&mut self, duration: Duration) {
        let end = self.net.now + duration;
        while let Some(turn) = self.net.next_turn(end) {
            self.net.resume(turn.node);
            match self.programs[turn.node].take() {
                Some(program) => self.turn(turn.node, program),
                None => drop(self.net.receive(turn.node)),
            }
            for family in 0..VIPS.len() {
                if !self.connections[family].is_reset && self.would_reset(family) {
                    println!("  {:?} reset: {:?}", self.net.now, self.connections[family]);
                    self.connections[family].is_reset = true;
                }
            }
        }
    }

    fn holder(&self) -> Option<usize> {
        self.old_program?.holder
    }

    fn reachable(&self, node: usize) -> Option<&Program> {
        self.programs[node]
            .as_ref()
            .filter(|_| !self.net.cuts.contains(&(CLIENT, node)))
    }

    /// An owner resets a segment that it neither knows nor passes on, and so does a node that gets it by mistake.
    fn would_reset(&self, family: usize) -> bool {
        let Connection { server, neighbor, .. } = self.connections[family];
        let other = self.reachable(neighbor).filter(|_| neighbor != server);
        let handling = other.and_then(|program| program.handlings.get(&VIPS[family]));
        let is_wrong = |to| to != node_address(server, family);
        self.evicts(server, family)
            || handling.is_some_and(|handling| {
                handling.is_owner && handling.relay.is_none_or(|relay| relay.to.is_some_and(is_wrong))
            })
    }

    fn turn(&mut self, node: usize, mut program: Program) {
        let (now, threshold) = (self.net.now, Detection::default().stall_threshold());
        if now - std::mem::replace(&mut program.last_turn, now) >= threshold {
            program.speaker.handle_stall(now);
            program.check_at = now + LAG;
        }
        if program.update_at <= now {
            self.update_policy(node, &mut program);
        }
        if program.drain_at.take_if(|at| *at <= now).is_some() {
            program.speaker.handle_drain(now);
        }
        self.answer_probes(node, &mut program);
        program.speaker.begin_turn();
        let mut has_changed = self.execute(node, &mut program);
        if program.speaker.ownership().is_drained() {
            program.speaker.leave();
            self.execute(node, &mut program);
            return self.kill(node);
        }
        if program.speaker.ownership().is_synced() {
            has_changed |= program.members.follow(now, Role::ControlPlane, &program.speaker);
        }
        if has_changed {
            let lag = self.net.rng.random_range(Duration::ZERO..LAG);
            program.update_at = program.update_at.min(now + lag);
        }
        let deadlines = [
            program.speaker.poll_timeout(),
            program.drain_at,
            Some(program.update_at),
            Some(now + threshold / 2),
        ];
        self.net.set_timer(node, deadlines.into_iter().flatten().min());
        self.programs[node] = Some(program);
    }

    /// Only the holder's kernel answers a conflict probe.
    fn answer_probes(&self, node: usize, program: &mut Program) {
        let holder = self.holder().filter(|holder| *holder != node);
        for vip in program.plan.trials.keys() {
            let reply = holder.map(|holder| ConflictingHost {
                mac: interface(holder).mac,
                node: None,
                answers: true,
            });
            for host in reply.map(Some).into_iter().chain([None]) {
                program
                    .speaker
                    .handle_conflicting_host(self.net.now, *vip, interface(node).index, host);
            }
        }
    }

    fn update_policy(&self, node: usize, program: &mut Program) {
        let (now, policy) = (self.net.now, &mut program.policy);
        if program.check_at <= now {
            let fault = self.faults[node]
                .as_ref()
                .filter(|(_, period)| period.contains(&now));
            policy.record(now, fault.map_or(Check::Ready, |(check, _)| *check));
            program.check_at = now + CHECK_INTERVAL;
        }
        policy.add_peers(
            program
                .speaker
                .membership()
                .members()
                .map(|member| member.name.clone()),
        );
        let locals = VIPS.into_iter().enumerate().map(|(family, vip)| {
            let local = Local {
                announcement: program.plan.announcements.get(&vip).cloned(),
                node_address: self.has_carrier.then(|| node_address(node, family)),
                is_refused: vip.is_ipv6() && self.is_ipv4_only[node],
                is_on_interface: self.holder() == Some(node),
                has_unmapped_ports: self.old_program.is_some_and(|old| old.has_unmapped_ports),
                has_reached_legacy_owner: program
                    .handlings
                    .get(&vip)
                    .is_some_and(|it| it.probes_legacy_owner)
                    && self
                        .holder()
                        .is_some_and(|holder| !self.net.cuts.contains(&(node, holder))),
            };
            (vip, local)
        });
        program.handlings = policy.update(now, &program.members, locals.collect());
        let mut election_input = policy.election_input(now, true);
        program.update_at = policy
            .poll_timeout()
            .map_or(program.check_at, |at| at.min(program.check_at));
        assert!(now < program.update_at, "the policy would spin: {policy:?}");
        if program.election_input.as_ref() != Some(&election_input) {
            println!(
                "  {now:?} {node}: {:?} {:?}",
                policy.health,
                election_input.stances.values()
            );
            program.election_input = Some(election_input.clone());
            let mut link = interface(node);
            if self.holder() == Some(node) {
                link.addresses.extend(VIPS.map(ipnet::IpNet::from));
            }
            election_input
                .cluster
                .interfaces
                .extend(self.has_carrier.then_some(link));
            program.speaker.set_stances(now, election_input.stances);
            program
                .speaker
                .handle_cluster_state(now, election_input.cluster.into());
        }
    }

    /// Returns whether the policy has new input.
    fn execute(&mut self, node: usize, program: &mut Program) -> bool {
        let (now, mut has_changed) = (self.net.now, false);
        while let Some(output) = program.speaker.poll_output(|| now) {
            match output {
                Output::Receive => {
                    if let Some((from, mut datagram)) = self.net.receive(node).map(|packet| packet.payload) {
                        // Rejections are routine before the handshake and after a restart.
                        let _rejected = program.speaker.handle_datagram(now, from, &mut datagram);
                    }
                }
                Output::Send { to, datagram } => self.transport.send(&mut self.net, node, to, datagram),
                Output::Broadcast { datagram, .. } => {
                    self.transport.send_frame(&mut self.net, node, NODES, &datagram);
                }
                Output::Apply(plan) => {
                    self.announce(node, &program.plan, &plan);
                    (program.plan, has_changed) = (plan, true);
                }
                Output::Event(event) => {
                    println!("  {now:?} {node}: {event:?}");
                    has_changed |= matches!(event, Event::MemberUp(_));
                }
                Output::Superseded(_) => panic!("node {node} is superseded"),
                Output::Suspend(_) | Output::Handover { .. } => {}
            }
        }
        has_changed
    }

    /// Points the client to a node that starts a burst of announcements.
    fn announce(&mut self, node: usize, old: &Plan, new: &Plan) {
        for (vip, connection) in VIPS.iter().zip(&mut self.connections) {
            let burst = |plan: &Plan| Some(plan.announcements.get(vip)?.notice.burst);
            if burst(new).is_some() && burst(new) != burst(old) && !self.net.cuts.contains(&(node, CLIENT)) {
                connection.neighbor = node;
                connection.has_moved |= node != connection.server;
            }
        }
    }
}

fn node_address(node: usize, family: usize) -> IpAddr {
    let host = u8::try_from(node + 1).unwrap();
    [
        IpAddr::from([192, 0, 2, host]),
        IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, u16::from(host)]),
    ][family]
}

fn interface(node: usize) -> Interface {
    let mut interface = mk_interface(node);
    interface.name = format!("eth{node}");
    interface
        .addresses
        .extend(ipnet::IpNet::new(node_address(node, 1), 64));
    interface
}
