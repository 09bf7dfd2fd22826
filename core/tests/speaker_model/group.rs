//! Drives a group of real speakers on the simulated network. The traffic benchmark includes this file.
#![allow(clippy::indexing_slicing, reason = "an unknown node is a bug in the caller")]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, Result};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::k8s::node::Boot;
use ferrolb_core::membership::Detection;
use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::{Interface, MacAddress};
use ferrolb_core::ownership::{DesiredStatus, NamedOwner};
use ferrolb_core::placement::cluster_state::ClusterState;
use ferrolb_core::placement::pods::Pods;
use ferrolb_core::placement::protection::Protection;
use ferrolb_core::placement::stance::Stances;
use ferrolb_core::placement::stopped_proxies::StoppedProxies;
use ferrolb_core::responder::plan::Plan;
use ferrolb_core::speaker::{Event, Gateways, Output, RouteCheck, Routing, Speaker, SpeakerInputs};
use ferrolb_core::time::Time;
use ferrolb_core::wire::Frame;
use ferrolb_core::wire::arp::{self, ArpPacket};
use ferrolb_core::wire::ethernet::EthernetFrame;
use rand::RngExt;

use super::simulator::fixtures::{mk_cluster, mk_interface};
use super::simulator::gossip::{Datagram, Transport, address, mk_config, name};
use super::simulator::network::{Network, Turn};

/// An input for which a new speaker waits, while it already gossips.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Input {
    /// The first netlink dump. The driver passes no cluster state before it.
    Interfaces,
    /// The list of Nodes, which also supplies the gossip seeds.
    Nodes,
    /// The lists of claims and pools.
    Claims,
    EndpointSlices,
    /// The proxy's Lease, which names the steered Services.
    ProxyLease,
    /// The NodeState, which stores the last pause.
    NodeState,
}

impl Input {
    pub(crate) const ALL: [Self; 6] = [
        Self::Interfaces,
        Self::Nodes,
        Self::Claims,
        Self::EndpointSlices,
        Self::ProxyLease,
        Self::NodeState,
    ];
}

/// The speakers and their network. There are as many VIPs as nodes.
pub(crate) struct Group {
    pub(crate) net: Network<Datagram>,
    pub(crate) transport: Transport,
    /// The nodes whose kernel does not answer ARP.
    pub(crate) dead: BTreeSet<usize>,
    /// When each node last paused, as its NodeState would have it.
    pub(crate) pauses: BTreeMap<usize, Time>,
    /// The MED in each NodeState.
    pub(crate) stored_metrics: BTreeMap<usize, u32>,
    pub(crate) protection: Arc<Protection>,
    /// What a speaker lists at its start, and learns from [`Self::deliver_pods`].
    pub(crate) pods: Arc<Pods>,
    /// The BGP sessions of every node.
    pub(crate) routing: Option<Routing>,
    /// The requests that nodes have sent on their second link, for the caller to answer.
    pub(crate) second_link_probes: Vec<(usize, Frame)>,
    pub(crate) route_checks: Vec<(usize, RouteCheck)>,
    /// The nodes whose speakers start with the address check.
    pub(crate) checking: BTreeSet<usize>,
    /// The frames of that check, for the caller to deliver.
    pub(crate) check_frames: Vec<(usize, Vec<u8>)>,
    /// Gives each LAN interface an IPv6 subnet too.
    pub(crate) is_dual_stack: bool,
    /// The inputs that each node's speaker lacks. The caller leaves missing lists out of [`Self::set_view`].
    pub(crate) missing_inputs: BTreeSet<(usize, Input)>,
    /// Why each node with a [view](Self::set_view) is unhealthy, if that view says so.
    pub(crate) stopped_proxies: BTreeMap<usize, StoppedProxies>,
    /// What the speakers with a watch of their own have seen of the API server.
    views: BTreeMap<usize, (ClusterState, Arc<Pods>)>,
    second_links: BTreeMap<usize, Interface>,
    default_routes: BTreeMap<usize, Vec<Family>>,
    size: usize,
    /// Each node's failover profile.
    detections: Vec<Detection>,
    seed: u64,
    /// The state of the API server.
    cluster: ClusterState,
    /// The nodes whose LAN interface has no carrier.
    unplugged: BTreeSet<usize>,
    /// The nodes whose speaker has not exited.
    nodes: BTreeMap<usize, Node>,
    boots: Vec<u64>,
}

struct Node {
    speaker: Speaker,
    /// `None` while suspended.
    plan: Option<Arc<Plan>>,
    last_turn: Time,
}

impl Group {
    /// Starts all speakers at the same time, with these failover profiles assigned in turn.
    pub(crate) fn new(size: usize, detections: &[Detection], seed: u64) -> Self {
        let mut group = Self {
            net: Network::new(200..=200, seed),
            transport: Transport::default(),
            dead: BTreeSet::new(),
            pauses: BTreeMap::new(),
            stored_metrics: BTreeMap::new(),
            protection: Arc::default(),
            pods: Arc::default(),
            routing: None,
            second_link_probes: Vec::new(),
            route_checks: Vec::new(),
            checking: BTreeSet::new(),
            check_frames: Vec::new(),
            is_dual_stack: false,
            missing_inputs: BTreeSet::new(),
            stopped_proxies: BTreeMap::new(),
            views: BTreeMap::new(),
            second_links: BTreeMap::new(),
            default_routes: BTreeMap::new(),
            size,
            detections: detections.iter().copied().cycle().take(size).collect(),
            seed,
            cluster: mk_cluster((0..size).map(name), (0..size).map(vip)),
            unplugged: BTreeSet::new(),
            nodes: BTreeMap::new(),
            boots: vec![0; size],
        };
        (0..size).for_each(|index| group.start(index));
        group
    }

    /// Starts a new boot of a speaker.
    pub(crate) fn start(&mut self, index: usize) {
        self.crash(index);
        self.dead.remove(&index);
        self.boots[index] += 1;
        let (now, detection, seed) = (
            self.net.now,
            self.detections[index],
            self.seed << 8 | index as u64,
        );
        let config = mk_config(index, Boot(self.boots[index]), detection.profile(), seed);
        let mut speaker = Speaker::with_detection(config, detection, now);
        if !self.lacks(index, Input::Nodes) {
            speaker.set_seeds(now, (0..self.size).map(address).collect());
        }
        if self.checking.contains(&index) {
            speaker.enable_address_check(now, seed);
        }
        if let Some(at) = self.pauses.get(&index)
            && !self.lacks(index, Input::NodeState)
        {
            speaker.restore_pause(now, now - *at);
        }
        if let Some(metric) = self.stored_metrics.get(&index) {
            speaker.restore_route_metric(*metric);
        }
        let node = Node {
            speaker,
            plan: None,
            last_turn: now,
        };
        self.nodes.insert(index, node);
        self.net.set_timer(index, Some(now));
        self.deliver_pods(index);
    }

    pub(crate) fn lacks(&self, index: usize, input: Input) -> bool {
        self.missing_inputs.contains(&(index, input))
    }

    /// Tells a speaker the addresses of all nodes.
    pub(crate) fn set_seeds(&mut self, index: usize) {
        if let Some(node) = self.nodes.get_mut(&index) {
            node.speaker
                .set_seeds(self.net.now, (0..self.size).map(address).collect());
        }
    }

    /// Ends a speaker's wait for an input. Call [`Self::set_view`] next.
    pub(crate) fn supply(&mut self, index: usize, input: Input) {
        self.missing_inputs.remove(&(index, input));
        if input == Input::Nodes {
            self.set_seeds(index);
        }
        if input == Input::NodeState
            && let Some(at) = self.pauses.get(&index)
        {
            self.restore_pause(index, self.net.now - *at);
        }
    }

    /// Tells a speaker that its LAN interface has or lacks carrier. [`Network::cuts`] decides what it can send.
    pub(crate) fn set_carrier(&mut self, index: usize, has_carrier: bool) {
        match has_carrier {
            true => self.unplugged.remove(&index),
            false => self.unplugged.insert(index),
        };
        self.update_cluster_state(index);
    }

    pub(crate) fn set_default_routes(&mut self, index: usize, families: &[Family]) {
        self.default_routes.insert(index, families.to_vec());
        self.update_cluster_state(index);
    }

    /// Lets every owner write its claims' status, and shows the result to all speakers.
    pub(crate) fn write_status(&mut self) {
        let before = self.cluster.claims.clone();
        for (vip, claim) in &mut self.cluster.claims {
            for (index, node) in &self.nodes {
                if let Some(DesiredStatus::Own { epoch, .. }) =
                    node.speaker.ownership().desired_status(*vip, None)
                    && epoch > claim.status_epoch
                {
                    let claim = Arc::make_mut(claim);
                    (claim.status_epoch, claim.status_owner) = (epoch, Some(name(*index)));
                    claim.version += 1;
                }
            }
        }
        let running = Vec::from_iter(self.nodes.keys().copied());
        if self.cluster.claims != before {
            running
                .into_iter()
                .for_each(|index| self.update_cluster_state(index));
        }
    }

    /// Gives nodes a link that carries no gossip, and changes the state of the API server.
    pub(crate) fn add_network(
        &mut self,
        links: BTreeMap<usize, Interface>,
        change: impl FnOnce(&mut ClusterState),
    ) {
        self.second_links = links;
        for index in 0..self.size {
            self.cluster.nodes.entry(name(index)).or_default().internal_ip =
                Some(mk_interface(index).addresses[0].addr());
        }
        change(&mut self.cluster);
        (0..self.size).for_each(|index| self.update_cluster_state(index));
    }

    pub(crate) fn speaker(&mut self, index: usize) -> Option<&mut Speaker> {
        Some(&mut self.nodes.get_mut(&index)?.speaker)
    }

    /// Replaces what one node's speaker, or its next one, sees of the API server.
    pub(crate) fn set_view(&mut self, index: usize, cluster: ClusterState, pods: Pods) {
        self.views.insert(index, (cluster, pods.into()));
        self.deliver_pods(index);
    }

    pub(crate) fn deliver_pods(&mut self, index: usize) {
        if self.lacks(index, Input::Interfaces) {
            return;
        }
        if let Some(node) = self.nodes.get_mut(&index) {
            let pods = self.views.get(&index).map_or(&self.pods, |(_, pods)| pods);
            node.speaker.set_pods(self.net.now, Arc::clone(pods));
            self.update_cluster_state(index);
        }
    }

    /// Drains a node.
    pub(crate) fn take_out_of_service(&mut self, index: usize) {
        self.change_cluster(|cluster| cluster.nodes.get_mut(&name(index)).expect("a Node").is_drained = true);
    }

    pub(crate) fn change_cluster(&mut self, change: impl FnOnce(&mut ClusterState)) {
        change(&mut self.cluster);
        for running in Vec::from_iter(self.nodes.keys().copied()) {
            self.update_cluster_state(running);
        }
    }

    /// Delivers a client's ARP request to a node.
    pub(crate) fn request(&mut self, index: usize, vip: IpAddr) {
        let (now, client) = (self.net.now, MacAddress([2, 0, 0, 0, 1, 0]));
        self.node(index).speaker.handle_request(now, vip, client);
    }

    fn update_cluster_state(&mut self, index: usize) {
        if self.lacks(index, Input::Interfaces) {
            return;
        }
        let default_routes = self.default_routes.get(&index).cloned().unwrap_or_default();
        let mut interface = Interface {
            default_routes,
            ..mk_interface(index)
        };
        if self.is_dual_stack {
            let address = format!("2001:db8::{}/64", index + 1);
            interface.addresses.push(address.parse().expect("a subnet"));
        }
        let interface = Some(interface).filter(|_| !self.unplugged.contains(&index));
        let cluster = ClusterState {
            interfaces: interface
                .into_iter()
                .chain(self.second_links.get(&index).cloned())
                .collect(),
            ..self
                .views
                .get(&index)
                .map_or(&self.cluster, |(cluster, _)| cluster)
                .clone()
        };
        let Some(Node { speaker, .. }) = self.nodes.get_mut(&index) else {
            return;
        };
        let (now, cluster) = (self.net.now, Arc::new(cluster));
        if let Some((_, pods)) = self.views.get(&index) {
            let inputs = SpeakerInputs::new(cluster, Arc::clone(pods), Stances::new(), Gateways::default());
            let stopped = self.stopped_proxies.get(&index).copied().unwrap_or_default();
            speaker.handle_inputs(now, inputs.with_stopped_proxies(stopped));
        } else {
            speaker.handle_cluster_state(now, cluster);
        }
        self.net.set_timer(index, Some(now));
    }

    pub(crate) fn restore_pause(&mut self, index: usize, age: Duration) {
        let now = self.net.now;
        self.node(index).speaker.restore_pause(now, age);
    }

    /// Whether any speaker would clear this owner from the status of a VIP's claim.
    pub(crate) fn would_clear(&self, vip: IpAddr, owner: usize) -> bool {
        let named = NamedOwner {
            node: name(owner),
            epoch: 1,
        };
        self.nodes.values().any(|node| {
            let status = node.speaker.ownership().desired_status(vip, Some(&named));
            matches!(status, Some(DesiredStatus::Clear { .. }))
        })
    }

    /// Ends a node's speaker and its kernel.
    pub(crate) fn crash(&mut self, index: usize) {
        self.dead.insert(index);
        self.kill_speaker(index);
    }

    pub(crate) fn kill_speaker(&mut self, index: usize) {
        self.nodes.remove(&index);
        self.net.reset(index);
    }

    /// Makes a speaker hand over and exit, as on SIGTERM.
    pub(crate) fn drain(&mut self, index: usize) {
        let now = self.net.now;
        self.node(index).speaker.handle_drain(now);
        self.net.set_timer(index, Some(now));
    }

    /// The nodes that answer for a VIP.
    pub(crate) fn owners(&self, vip: IpAddr) -> impl Iterator<Item = usize> {
        let nodes = self.nodes.keys().copied();
        nodes.filter(move |index| self.burst(*index, vip).is_some())
    }

    /// The number of a node's last burst of announcements, if it answers for the VIP.
    pub(crate) fn burst(&self, index: usize, vip: IpAddr) -> Option<u64> {
        let node = self.nodes.get(&index).filter(|_| !self.net.is_stalled(index))?;
        Some(node.plan.as_ref()?.announcements.get(&vip)?.notice.burst)
    }

    /// Deletes all claims, so that the speakers own nothing.
    pub(crate) fn remove_vips(&mut self) {
        self.cluster.claims.clear();
        (0..self.size).for_each(|index| self.update_cluster_state(index));
    }

    /// The MED of each running speaker's routes.
    pub(crate) fn metrics(&self) -> BTreeMap<usize, Option<u32>> {
        let nodes = self.nodes.iter();
        nodes
            .map(|(index, node)| (*index, node.speaker.route_metric()))
            .collect()
    }

    /// Checks that every speaker owns exactly one VIP.
    pub(crate) fn check_shares(&self) -> Result<()> {
        for (index, node) in &self.nodes {
            let owned = node.plan.as_ref().map_or(0, |plan| plan.announcements.len());
            if owned != 1 {
                return Err(Error::other(format!(
                    "node {index} owns {owned} VIPs; expected one"
                )));
            }
        }
        Ok(())
    }

    pub(crate) fn run(&mut self, duration: Duration) -> Result<()> {
        let end = self.net.now + duration;
        while self.step(end)? {}
        Ok(())
    }

    /// Runs the next turn. If none is due by `end`, advances the clock to `end` and returns false.
    pub(crate) fn step(&mut self, end: Time) -> Result<bool> {
        let Some(Turn { node: index, .. }) = self.net.next_turn(end) else {
            return Ok(false);
        };
        let Some(node) = self.nodes.get_mut(&index) else {
            self.net.receive(index);
            return Ok(true);
        };
        let (now, threshold) = (self.net.now, self.detections[index].stall_threshold());
        self.net.resume(index);
        if now - node.last_turn >= threshold {
            node.speaker.handle_stall(now);
        }
        node.last_turn = now;
        if !self.missing_inputs.contains(&(index, Input::ProxyLease)) {
            node.speaker.set_protection(Arc::clone(&self.protection));
        }
        node.speaker.set_routing(now, self.routing);
        node.speaker.begin_turn();
        self.execute(index)?;
        self.answer_kernel_probes(index);
        if let Some(age) = self.node(index).speaker.poll_pause() {
            self.pauses
                .insert(index, Time::from_origin(now.since_origin() - age));
        }

        let speaker = &self.nodes[&index].speaker;
        self.stored_metrics
            .extend(speaker.lowered_route_metric().map(|metric| (index, metric)));
        if speaker.ownership().is_drained() {
            self.node(index).speaker.leave();
            self.execute(index)?;
            self.kill_speaker(index);
        } else {
            let watchdog = now + threshold / 2;
            let timeout = speaker.poll_timeout().map_or(watchdog, |at| at.min(watchdog));
            self.net.set_timer(index, Some(timeout));
            self.net
                .set_reads_after(index, speaker.membership().reads_after());
        }
        Ok(true)
    }

    fn answer_kernel_probes(&mut self, from: usize) {
        while let Some(check) = self.node(from).speaker.poll_route_check() {
            self.route_checks.push((from, check));
        }
        while let Some((_, frame)) = self.node(from).speaker.poll_check_segment() {
            self.check_frames.push((from, frame));
        }
        while let Some((link, frame)) = self.node(from).speaker.poll_kernel_probe() {
            if link != mk_interface(from).index {
                self.second_link_probes.push((from, frame));
                continue;
            }
            let bytes = frame.as_bytes();
            let frame = EthernetFrame::parse(bytes).expect("a frame");
            let is_kernel_probe = |it: &ArpPacket| {
                let cluster = self
                    .views
                    .get(&from)
                    .map_or(&self.cluster, |(cluster, _)| cluster);
                let is_for_vip = cluster.claims.contains_key(&it.target_ip.into());
                it.operation == arp::Operation::Request && frame.destination.is_unicast() && !is_for_vip
            };
            let Some(request) = ArpPacket::parse(frame.payload).ok().filter(is_kernel_probe) else {
                self.check_frames.push((from, bytes.to_vec()));
                continue;
            };
            assert_eq!(
                usize::from(request.sender_ip.octets()[3]),
                from + 1,
                "a probe from 0.0.0.0 is a conflict to a node that configures its address"
            );
            let to = usize::from(request.target_ip.octets()[3]) - 1;
            let mut is_lost = |pair| {
                self.net.cuts.contains(&pair)
                    || self.net.loss > 0.0 && self.net.rng.random_bool(self.net.loss)
            };
            if !self.dead.contains(&to) && !is_lost((from, to)) && !is_lost((to, from)) {
                let reply = arp::reply(frame.destination, request.target_ip, &request);
                self.node(from).speaker.handle_kernel_reply(reply.as_bytes());
            }
        }
    }

    fn execute(&mut self, index: usize) -> Result<()> {
        let now = self.net.now;
        let node = self.nodes.get_mut(&index).expect("a running speaker");
        while let Some(output) = node.speaker.poll_output(|| now) {
            match output {
                Output::Receive => {
                    if let Some((from, mut datagram)) = self.net.receive(index).map(|packet| packet.payload) {
                        // Rejections are routine before the handshake and after a restart.
                        let _rejected = node.speaker.handle_datagram(now, from, &mut datagram);
                    }
                }
                Output::Send { to, datagram } => self.transport.send(&mut self.net, index, to, datagram),
                Output::Broadcast { datagram, .. } => {
                    self.transport
                        .send_frame(&mut self.net, index, 0..self.size, &datagram);
                }
                Output::Apply(plan) => node.plan = Some(plan),
                Output::Suspend(_) => node.plan = None,
                Output::Event(Event::OwnerChanged(moved))
                    if node
                        .plan
                        .as_ref()
                        .is_some_and(|plan| plan != node.speaker.ownership().plan()) =>
                {
                    return Err(Error::other(format!(
                        "node {index} reported {moved:?} before its plan"
                    )));
                }
                Output::Superseded(_)
                | Output::Event(Event::UnreadableMessage(_) | Event::UnreadableSnapshot(_)) => {
                    return Err(Error::other(format!("node {index}: unexpected {output:?}")));
                }
                Output::Handover { .. } | Output::Event(_) => {}
            }
        }
        Ok(())
    }

    fn node(&mut self, index: usize) -> &mut Node {
        self.nodes.get_mut(&index).expect("a running speaker")
    }
}

pub(crate) fn vip(index: usize) -> IpAddr {
    IpAddr::from([192, 0, 2, 255 - index as u8])
}
