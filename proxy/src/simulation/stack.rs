//! The way of a frame through a node: the hooks, conntrack, kube-proxy, the firewalls and the pods.

use std::cell::RefMut;
use std::mem;
use std::net::{IpAddr, SocketAddr};

use ferrolb_crds::datapath::Cause;
use rand::seq::IndexedRandom;

use super::api::target_port;
use super::kernel::Machine;
use super::netfilter::{INTERFACE, LOOPBACK, Transit};
use super::network::{Delivery, Frame, ROUTER, Trace, address, is_on_lan, number};
use super::packet::{Kind, Packet, Payload};
use super::proxy::{PROBE_PORT, PROBER_PORT};
use super::world::{Power, World};
use crate::backend::{FlowState, TrackedFlow};
use crate::rules::Chain::{
    self, AfterForward, AfterInput, BeforeConntrack, Forward, Masquerade, Postrouting, Prerouting, RawOutput,
    RawPrerouting, Translate,
};

/// The indexes of the interfaces to the pods, and of a VPN's.
const BRIDGE: u32 = 100;
const TUNNEL: u32 = 101;

/// One node's work on one packet.
pub(super) struct Stack<'a> {
    world: &'a mut World,
    node: usize,
    hops: usize,
    trace: &'a Trace,
}

impl<'a> Stack<'a> {
    pub(super) const fn new(world: &'a mut World, node: usize, hops: usize, trace: &'a Trace) -> Self {
        Self {
            world,
            node,
            hops,
            trace,
        }
    }

    /// Sends a packet of a program on the node.
    pub(super) fn send(&mut self, next_hop: IpAddr, packet: Packet) {
        self.trace.borrow_mut().is_untracked = self.output(next_hop, packet, false);
    }

    pub(super) fn receive(&mut self, from: IpAddr, packet: Packet) {
        let mut transit = Transit::new(self.world.now, packet, self.world.network.frames as u32);
        if from == address(self.node) {
            transit.input = Some(LOOPBACK);
        } else if self.machine().faults.refuses_probes
            && packet.destination.port() == PROBE_PORT
            && packet.ttl == u8::MAX
        {
            return self.receive_locally(packet);
        } else {
            transit.sender = Some(from);
        }
        if !self.pass(&[RawPrerouting, BeforeConntrack], &mut transit) {
            return;
        }
        // An answer belongs to the conntrack entry of its liveness probe.
        let is_answer = packet.destination.port() == PROBER_PORT && number(packet.source.ip()).is_some();
        if is_answer {
            return self.world.nodes[self.node]
                .proxy
                .iter_mut()
                .for_each(|proxy| proxy.receive(&packet));
        }
        transit.entry = self.machine().entry(&packet);
        let is_new =
            transit.entry.is_none() && matches!(packet.kind, Kind::Syn | Kind::Segment | Kind::Datagram);
        let hooks: &[Chain] = if is_new {
            &[Prerouting, Translate]
        } else {
            &[Prerouting]
        };
        if is_new && self.machine().faults.is_conntrack_full || !self.pass(hooks, &mut transit) {
            return;
        }
        if is_new && transit.translation.is_none() && !self.run_kube_proxy(&mut transit) {
            return;
        }
        let new = transit.translation.map(|endpoint| TrackedFlow {
            flow: packet.flow(),
            endpoint,
            state: FlowState::Unanswered,
            is_masqueraded: transit.is_marked,
            is_closed: false,
            is_assured: false,
        });
        if let Some(entry) = transit.entry.or(new) {
            self.forward_to_pod(transit, entry);
        } else if number(packet.destination.ip()) != Some(self.node) {
            self.forward_untranslated(transit);
        } else if self.pass(&[AfterInput], &mut transit) {
            self.receive_locally(transit.packet);
        }
    }

    /// Nothing listens on the probe port.
    fn receive_locally(&mut self, packet: Packet) {
        if packet.destination.port() != PROBE_PORT {
            return self.trace.borrow_mut().received.push(packet);
        }
        let refusal = match packet.kind {
            Kind::Datagram => Kind::IcmpError,
            Kind::Reset | Kind::IcmpError => return,
            _ => Kind::Reset,
        };
        self.output(packet.source.ip(), packet.reply(refusal), false);
    }

    /// Translates a new flow of a Service. Returns whether the packet goes on.
    fn run_kube_proxy(&mut self, transit: &mut Transit) -> bool {
        let (
            World {
                objects,
                random,
                nodes,
                ..
            },
            to,
        ) = (&mut *self.world, transit.packet.flow().frontend);
        let Some(service) = objects
            .service(to.vip)
            .filter(|it| it.ports.contains(&(to.protocol, to.port)))
        else {
            return true;
        };
        let usable = objects
            .endpoints_of(service)
            .filter(|(_, node)| !service.is_local || *node == self.node);
        let pod = Vec::from_iter(usable).choose(random).map(|(pod, _)| *pod);
        transit.translation = pod.map(|pod| SocketAddr::new(pod, target_port(to.port)));
        transit.is_marked |= !service.is_local;
        self.trace.borrow_mut().is_diverted = true;
        pod.is_some() && service.admits(transit.packet.source.ip()) && nodes[self.node].has_booted
    }

    /// Routes a packet that is addressed to a pod, or that no Service has taken.
    fn forward_untranslated(&mut self, mut transit: Transit) {
        let destination = transit.packet.destination.ip();
        if number(destination).is_some() {
            if self.forward(&mut transit, INTERFACE) {
                self.transmit(destination, transit.packet, false);
            }
        } else if self.world.objects.service(destination).is_none() {
            if self.forward(&mut transit, BRIDGE) {
                self.trace.borrow_mut().received.push(transit.packet);
            }
        } else if self.forward(&mut transit, INTERFACE) && !is_on_lan(destination) {
            self.transmit(ROUTER, transit.packet, false);
        }
    }

    fn forward_to_pod(&mut self, mut transit: Transit, mut entry: TrackedFlow) {
        let (request, home) = (
            transit.packet,
            self.world.pods.get(&entry.endpoint.ip()).map(|pod| pod.node),
        );
        let is_remote = home != Some(self.node);
        // The filter admits established flows, and tells a masqueraded packet by its mark.
        let marked = TrackedFlow {
            is_masqueraded: transit.is_marked,
            ..entry
        };
        let is_filtered = entry.state == FlowState::Unanswered
            && home.is_some_and(|home| {
                self.world
                    .machine(home)
                    .faults
                    .stops(Cause::ForwardFilter, &marked, is_remote)
            });
        transit.packet.destination = entry.endpoint;
        if is_filtered || self.machine().faults.has_no_pod_route || !self.forward(&mut transit, BRIDGE) {
            return;
        }
        let reply = home.and_then(|home| self.deliver(home, &entry, &request));
        self.machine().track(&mut entry, request.kind, reply);
        let Some(reply) = reply else { return };
        let mut back = Transit::new(self.world.now, request.reply(reply), 0);
        (back.entry, back.input, back.original) = (Some(entry), Some(BRIDGE), request.destination);
        let is_misrouted = self.machine().faults.stops(Cause::NodeRoute, &entry, false);
        let output = if is_misrouted {
            TUNNEL
        } else {
            self.route(request.source.ip())
        };
        if self.forward(&mut back, output)
            && (output == INTERFACE || self.machine().faults.has_working_tunnel)
        {
            self.transmit(request.source.ip(), back.packet, false);
        }
    }

    /// The index of the interface that leads to a client.
    fn route(&self, client: IpAddr) -> u32 {
        let network = &self.machine().network;
        let source = network.default_source.filter(|_| !is_on_lan(client));
        let link = source.and_then(|source| {
            network
                .interfaces
                .iter()
                .find(|link| link.subnet(source).is_some())
        });
        link.map_or(INTERFACE, |link| link.index)
    }

    /// Returns the pod's reply, if that gets back to this node.
    fn deliver(&mut self, home: usize, entry: &TrackedFlow, packet: &Packet) -> Option<Kind> {
        let (node, world) = (self.node, &mut *self.world);
        let is_cut_off = home != node
            && [home, node]
                .iter()
                .any(|it| world.machine(*it).faults.is_detached);
        let is_reached =
            world.nodes[home].power == Power::On && !is_cut_off && packet.payload != Payload::Corrupt;
        let pod = world
            .pods
            .get_mut(&entry.endpoint.ip())
            .filter(|pod| pod.is_running && is_reached)?;
        self.trace.borrow_mut().deliveries.push(Delivery {
            pod: entry.endpoint.ip(),
            node,
            is_masqueraded: entry.is_masqueraded,
        });
        let reply = pod.answer(entry, packet, &mut world.random);
        reply.filter(|_| {
            !world
                .machine(home)
                .faults
                .stops(Cause::PodRoute, entry, home != node)
        })
    }

    /// Returns whether the packet leaves by this interface.
    fn forward(&mut self, transit: &mut Transit, output: u32) -> bool {
        (transit.packet.ttl, transit.output) = (transit.packet.ttl.saturating_sub(1), Some(output));
        let firewall = self.machine().faults.firewall.filter(|_| transit.entry.is_none());
        transit.packet.ttl > 0
            && !firewall.is_some_and(|drops| drops(transit.packet.source.ip()))
            && self.pass(&[Forward, AfterForward, Masquerade, Postrouting], transit)
    }

    /// Returns whether the packet was untracked.
    fn output(&mut self, next_hop: IpAddr, packet: Packet, is_copy: bool) -> bool {
        let mut transit = Transit::new(self.world.now, packet, 0);
        let output = if next_hop == address(self.node) {
            LOOPBACK
        } else {
            INTERFACE
        };
        (transit.input, transit.output, transit.is_untracked) = (None, Some(output), is_copy);
        if self.pass(&[RawOutput, AfterForward, Postrouting], &mut transit) {
            self.transmit(next_hop, transit.packet, transit.is_untracked);
        }
        transit.is_untracked
    }

    /// Runs the hooks, and sends the copies that the rules make. Returns whether the packet goes on.
    fn pass(&mut self, hooks: &[Chain], transit: &mut Transit) -> bool {
        let goes_on = self.machine().netfilter.pass(hooks, transit);
        if !transit.records.is_empty() {
            self.trace.borrow_mut().records.append(&mut transit.records);
        }
        for (next_hop, packet) in mem::take(&mut transit.sent) {
            self.output(next_hop, packet, true);
        }
        goes_on
    }

    fn transmit(&mut self, next_hop: IpAddr, packet: Packet, is_untracked: bool) -> Option<()> {
        let World {
            now,
            nodes,
            network,
            random,
            ..
        } = &mut *self.world;
        let (from, to) = (
            address(self.node),
            if is_on_lan(next_hop) { next_hop } else { ROUTER },
        );
        let (faults, mut arrival) = (&nodes[self.node].machine.borrow().faults, *now);
        let is_to_peer = to != from && number(to).is_some();
        if to != from && faults.is_detached || is_to_peer && !faults.passes((from, to), &packet, is_untracked)
        {
            return None;
        }
        if is_to_peer {
            network.frames += 1;
            arrival += faults.queue_for(&packet).cross(random)? + network.link.cross(random)?;
        }
        let (hops, trace) = (self.hops + 1, Trace::clone(self.trace));
        network.push(
            arrival,
            Frame {
                from,
                to,
                packet,
                hops,
                trace,
            },
        );
        Some(())
    }

    fn machine(&self) -> RefMut<'_, Machine> {
        self.world.machine(self.node)
    }
}
