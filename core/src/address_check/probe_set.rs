//! Chooses the probes that one check sends in one round.
//!
//! A *check* either resolves a VIP by ARP or NDP (the stage `Resolve`), or connects to it by TCP (`Connect`). It runs in
//! *rounds* of 1.5 s, and shows whether clients can use the VIP through this node.
//!
//! A node cannot test itself from outside, so it asks a peer, the *prober*, to act as a client. The prober connects
//! *through* a node by sending to that node's MAC address. This works whether or not the node owns the VIP.
//!
//! Every round has a *test* of the VIP through this node. If the test fails, the fault may still lie elsewhere. The
//! next rounds therefore add a *comparison*: the other probes below, each of which rules out one such cause.
//!
//! For example, n2 cannot connect to the VIP through n1. It then also connects through n3, as a *control*. If that
//! fails too, moving the VIP off n1 would not help.
//!
//! | Probe | Sent by | Through | To | Rules out |
//! |---|---|---|---|---|
//! | Test | The prober | This node | The VIP | |
//! | Control | The prober or, with no third candidate, this node | Another candidate | The VIP | A cause that a move would not cure |
//! | Link probe | The prober | This node | This node's own address, by ARP or NDP | An isolated or congested switch port |
//! | Loss probe | The prober | This node | This node's kubelet | Packet loss as the cause of retransmissions |
//! | Pod probe | The prober | This node | A local pod's own address | A NetworkPolicy that admits clients but not nodes |

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;

use super::coverage::why_tcp_is_skipped;
use super::wire::{Check, MAX_CONNECTIONS, Message, Probe, Stage};
use crate::k8s::node::NodeName;
use crate::net::address::Family;
use crate::net::interface::{IfIndex, Interface};
use crate::ownership::Ownership;
use crate::placement::check_target::CheckTarget;

/// How many connections test a VIP with several pods. Each goes to a random pod, so with three pods, a broken one is
/// missed in 0.15% of the rounds.
const SAMPLE_SIZE: usize = 16;

/// The port of the loss probe. Firewalls leave the kubelet's port open between nodes.
const KUBELET_PORT: u16 = 10_250;

/// A probe, and the node that sends it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Task {
    pub(super) prober: NodeName,
    pub(super) probe: Probe,
}

/// One IP family on one link of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Network {
    pub(super) link: IfIndex,
    pub(super) family: Family,
}

/// The probes of one check in one round.
#[derive(Debug)]
pub(super) struct ProbeSet {
    pub(super) test: Task,
    pub(super) comparison: Option<Comparison>,
    pub(super) has_several_pods: bool,
    /// The requests to the nodes that must answer ARP or NDP for the VIP, although they do not own it.
    pub(super) stand_in_requests: Vec<(NodeName, Message)>,
}

/// Which probes a [`ProbeSet`] should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    TestOnly,
    WithComparison,
}

/// The probes that explain a failed test.
#[derive(Debug)]
pub(super) struct Comparison {
    /// `None` if no other candidate is on the network.
    pub(super) control: Option<Control>,
    /// One probe for each IP family in which this node's link has an address.
    pub(super) link_probes: Vec<Task>,
    pub(super) pod_probes: Vec<Task>,
    /// Present only for connections to a VIP with several pods.
    pub(super) loss_probe: Option<Task>,
    /// Whether a failed test beside a successful control means that clients fail too. If false, the difference may be
    /// an artifact of probing, and this node is not blamed.
    pub(super) represents_clients: bool,
}

/// The same probe as the test, through another candidate.
#[derive(Debug)]
pub(super) struct Control {
    pub(super) via: NodeName,
    pub(super) task: Task,
}

/// A check that can run at present, with the link and the pods that it needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunnableCheck<'a> {
    vip: IpAddr,
    local: Attachment<'a>,
    /// The ports and pods to connect to; `None` in the stage `Resolve`.
    target: Option<&'a CheckTarget>,
}

/// A node, and its link to the VIP's network.
#[derive(Clone, Copy, Debug)]
struct Attachment<'a> {
    node: &'a NodeName,
    link: &'a Interface,
}

/// The node that sends a probe, and the node that should answer or forward it.
#[derive(Clone, Copy, Debug)]
struct Path<'a> {
    from: Attachment<'a>,
    via: Attachment<'a>,
}

impl<'a> RunnableCheck<'a> {
    /// Returns `None` if this node could not announce the VIP, or if the stage `Connect` has nothing to connect to.
    pub(super) fn new(check: Check, ownership: &'a Ownership) -> Option<Self> {
        let link = ownership.checked_link(check.vip)?;
        let target = match check.stage {
            Stage::Resolve => None,
            Stage::Connect => Some(connect_target(check.vip, ownership)?),
        };
        let local = Attachment {
            node: ownership.node(),
            link,
        };
        Some(Self {
            vip: check.vip,
            local,
            target,
        })
    }

    /// A hash of the ports and pods, for noticing a change between rounds. Just after a change, a test may fail only
    /// because kube-proxy has not caught up.
    pub(super) fn target_hash(self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one(self.target)
    }

    pub(super) fn network(self) -> Network {
        Network {
            link: self.local.link.index,
            family: Family::of(self.vip),
        }
    }

    /// Chooses the probes of a round. `prober_index` selects the prober among the peers on the VIP's network, and wraps
    /// around. Returns `None` if there is no such peer.
    pub(super) fn probes(
        self,
        prober_index: usize,
        extent: Extent,
        ownership: &Ownership,
    ) -> Option<ProbeSet> {
        let with_comparison = extent == Extent::WithComparison;
        let peers = ownership.check_peers(self.vip, self.local.link);
        let mut peers = Vec::from_iter(peers.into_iter().map(|(node, link)| Attachment { node, link }));
        if peers.is_empty() {
            return None;
        }
        let prober_position = prober_index % peers.len();
        peers.rotate_left(prober_position);
        let (&prober, other_peers) = peers.split_first()?;

        let has_several_pods = ownership.pods().of(self.vip).filter(|pod| pod.is_used).count() > 1;
        let ports = self.target.map_or(&[][..], |target| &target.ports);
        let per_port = connections_per_port(ports.len(), has_several_pods, with_comparison);
        let test_path = Path {
            from: prober,
            via: self.local,
        };
        let mut probes = ProbeSet {
            test: test_path.task(self.vip, ports, per_port),
            comparison: None,
            has_several_pods,
            stand_in_requests: Vec::from_iter(self.stand_in_request(test_path, ownership)),
        };
        if !with_comparison {
            return Some(probes);
        }

        let mut comparison = Comparison {
            control: None,
            link_probes: link_probes(test_path),
            pod_probes: Vec::new(),
            loss_probe: None,
            represents_clients: true,
        };
        let control_path = control_path(test_path, other_peers, &ownership.other_candidates(self.vip));
        if let Some(path) = control_path {
            comparison.control = Some(Control {
                via: path.via.node.clone(),
                task: path.task(self.vip, ports, per_port),
            });
            probes
                .stand_in_requests
                .extend(self.stand_in_request(path, ownership));
        }
        if let Some(target) = self.target {
            comparison.pod_probes = pod_probes(test_path, target);
            if has_several_pods && let Some(link_probe) = comparison.link_probes.first() {
                let own_address = link_probe.probe.address;
                comparison.loss_probe = Some(test_path.task(own_address, &[KUBELET_PORT], 2 * SAMPLE_SIZE));
            }
            let is_steered = ownership.is_steered(self.vip);
            // Without a third candidate, this node sends the control itself. The test and the control then have
            // different source addresses.
            let has_two_probers = control_path.is_some_and(|path| path.from.node == self.local.node);
            comparison.represents_clients =
                represents_clients(target, is_steered, has_several_pods, has_two_probers);
        }
        probes.comparison = Some(comparison);
        Some(probes)
    }

    /// Only the owner answers ARP and NDP for a VIP, so any other node must be asked to answer a resolution.
    fn stand_in_request(self, path: Path<'_>, ownership: &Ownership) -> Option<(NodeName, Message)> {
        let is_resolution = self.target.is_none();
        if !is_resolution || ownership.owner_of(self.vip) == Some(path.via.node) {
            return None;
        }
        let request = Message::StandIn {
            vip: self.vip,
            link: path.via.link.index,
            prober: path.from.link.mac,
        };
        Some((path.via.node.clone(), request))
    }
}

/// The ports and pods behind a VIP, if every connection to them should succeed.
fn connect_target(vip: IpAddr, ownership: &Ownership) -> Option<&CheckTarget> {
    let target = ownership.pods().target(vip)?;
    if ownership.pods().is_outdated() {
        return None;
    }
    if why_tcp_is_skipped(target, |node| ownership.has_gone(node)).is_some() {
        return None;
    }
    Some(target)
}

/// How many connections the test and the control each open to each port.
fn connections_per_port(port_count: usize, has_several_pods: bool, with_comparison: bool) -> usize {
    if !has_several_pods {
        // A comparison needs two failed connections to rule out chance.
        return if with_comparison { 2 } else { 1 };
    }
    let port_count = port_count.max(1);
    if with_comparison {
        // Each port gets a whole sample, as far as the size of a probe allows.
        return SAMPLE_SIZE.min(MAX_CONNECTIONS / port_count);
    }
    SAMPLE_SIZE.div_ceil(port_count)
}

/// The control goes from the test's prober through a third node that is a candidate for the VIP. Without such a node,
/// it takes the test's path in reverse, provided that the prober is a candidate.
fn control_path<'a>(
    test: Path<'a>,
    other_peers: &[Attachment<'a>],
    candidates: &[&NodeName],
) -> Option<Path<'a>> {
    if let Some(&via) = other_peers.iter().find(|peer| candidates.contains(&peer.node)) {
        return Some(Path { from: test.from, via });
    }
    if candidates.contains(&test.from.node) {
        return Some(Path {
            from: test.via,
            via: test.from,
        });
    }
    None
}

/// Resolves the tested node's first IPv4 address and its first IPv6 address.
fn link_probes(test: Path<'_>) -> Vec<Task> {
    let addresses = || test.via.link.addresses.iter().map(ipnet::IpNet::addr);
    let ipv4 = addresses().find(IpAddr::is_ipv4);
    let ipv6 = addresses().find(IpAddr::is_ipv6);
    ipv4.into_iter()
        .chain(ipv6)
        .map(|address| test.task(address, &[], 1))
        .collect()
}

/// Connects directly to the pods on the tested node.
fn pod_probes(test: Path<'_>, target: &CheckTarget) -> Vec<Task> {
    target
        .pods
        .iter()
        .filter(|pod| pod.node == *test.via.node && !pod.ports.is_empty())
        .map(|pod| test.task(pod.address, &pod.ports, 1))
        .collect()
}

/// Whether clients would also see a difference between the connections of the test and those of the control.
const fn represents_clients(
    target: &CheckTarget,
    is_steered: bool,
    has_several_pods: bool,
    has_two_probers: bool,
) -> bool {
    if is_steered {
        // The datapath leaves the probes to kube-proxy, so they do not take the clients' path.
        return false;
    }
    if target.has_session_affinity && has_several_pods {
        // Each node may bind the prober to a different pod.
        return false;
    }
    if target.has_source_ranges && has_two_probers {
        // The Service may admit the sender of the control, and not the sender of the test.
        return false;
    }
    true
}

impl Path<'_> {
    /// A probe along this path that connects to `ports` or, if there are none, resolves `address`.
    fn task(self, address: IpAddr, ports: &[u16], per_port: usize) -> Task {
        Task {
            prober: self.from.node.clone(),
            probe: Probe {
                link: self.from.link.index,
                address,
                via: self.via.link.mac,
                ports: ports.to_vec(),
                per_port: per_port as u8,
            },
        }
    }
}

impl ProbeSet {
    pub(super) fn tasks(&self) -> impl Iterator<Item = &Task> {
        std::iter::once(&self.test).chain(self.comparison.iter().flat_map(Comparison::tasks))
    }

    /// The number of connections that the test and a control open. This is an estimate for rate limiting, so it
    /// assumes a control even if there is none.
    pub(super) fn connections(&self) -> usize {
        2 * self.test.probe.ports.len() * usize::from(self.test.probe.per_port)
    }
}

impl Comparison {
    fn tasks(&self) -> impl Iterator<Item = &Task> {
        let control = self.control.iter().map(|control| &control.task);
        control
            .chain(&self.link_probes)
            .chain(&self.pod_probes)
            .chain(&self.loss_probe)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::k8s::node::Boot;
    use crate::ownership::{Config, Timing};
    use crate::placement::pods::Pods;
    use crate::simulator::fixtures::{mk_interface, mk_node, mk_vip};
    use crate::time::Time;

    #[test]
    fn several_pods_are_sampled_and_a_comparison_samples_each_port() {
        assert_eq!(connections_per_port(3, false, false), 1);
        assert_eq!(connections_per_port(3, false, true), 2);
        assert_eq!(connections_per_port(3, true, false), 6);
        assert_eq!(connections_per_port(3, true, true), 16);
        assert_eq!(connections_per_port(16, true, true), 4);
    }

    #[test]
    fn the_control_prefers_a_third_candidate_to_the_reverse_path() {
        let nodes = [0, 1, 2].map(mk_node);
        let link = &mk_interface(0);
        let [local, prober, third] = nodes.each_ref().map(|node| Attachment { node, link });
        let control = |candidates: &[&NodeName]| {
            let path = control_path(
                Path {
                    from: prober,
                    via: local,
                },
                &[third],
                candidates,
            )?;
            Some((path.from.node, path.via.node))
        };
        assert_eq!(
            control(&[prober.node, third.node]),
            Some((prober.node, third.node))
        );
        assert_eq!(control(&[prober.node]), Some((local.node, prober.node)));
        assert_eq!(control(&[]), None);
    }

    #[test]
    fn steering_affinity_and_source_ranges_can_make_probes_unlike_clients() {
        assert!(represents_clients(&CheckTarget::default(), false, true, true));
        let target = CheckTarget {
            has_session_affinity: true,
            has_source_ranges: true,
            ..CheckTarget::default()
        };
        assert!(represents_clients(&target, false, false, false));
        assert!(!represents_clients(&target, true, false, false));
        assert!(!represents_clients(&target, false, true, false));
        assert!(!represents_clients(&target, false, false, true));
    }

    #[test]
    fn tcp_is_checked_only_with_a_port_and_current_endpoints() {
        for (ports, is_outdated, is_checked) in [
            (vec![80], false, true),
            (vec![80], true, false),
            (vec![], false, false),
        ] {
            let config = Config {
                node: mk_node(0),
                boot: Boot(1),
                timing: Timing::default(),
            };
            let mut ownership = Ownership::new(config, Time::ZERO);
            let target = CheckTarget {
                ports,
                ..CheckTarget::default()
            };
            let mut pods = Pods::default().outdated(is_outdated);
            pods.set_target(mk_vip(0), target);
            ownership.set_pods(Time::ZERO, pods.into());
            assert_eq!(connect_target(mk_vip(0), &ownership).is_some(), is_checked);
        }
    }
}
