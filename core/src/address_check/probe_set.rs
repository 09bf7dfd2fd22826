//! Chooses the probes that one check sends in one round.
//!
//! A node cannot test itself from outside, so it asks a peer to act as a client. The prober connects *through* a node
//! by sending to that node's MAC address. This works whether or not the node owns the VIP.
//!
//! Every round has a test of the VIP through this node. If the test fails, the fault may still lie elsewhere. The next
//! rounds therefore add a comparison: the other probes below, each of which rules out one such cause.
//!
//! For example, n2 cannot connect to the VIP through n1. It then also connects through n3, as a control. If that fails
//! too, moving the VIP off n1 would not help.
//!
//! | Probe | Sent by | Through | To | Rules out |
//! |---|---|---|---|---|
//! | Test | The prober | This node | The VIP | |
//! | Control | The prober or, with no third candidate, this node | Another candidate | The VIP | A cause that a move would not cure |
//! | Link probe | The prober | This node | This node's own address, by ARP or NDP | An isolated or congested switch port |
//! | Loss probe | The prober | This node | This node's kubelet | Packet loss as the cause of retransmissions |
//! | Pod probe | The prober | This node | A local pod's own address | A NetworkPolicy that admits clients but not nodes |
//! | Own connection | This node's IP stack | Its service proxy | The VIP | Resets that depend on the source, as those of a rate limit do |
//! | Own connection | This node's IP stack | The pod network | The only pod's own address | A pod that limits or bans this node's address |
//!
//! The last three are the cross-checks. A port with one pod gets them only after a control has passed, which spares the
//! pod.
//!
//! [Glossary](crate::glossary): check, comparison, control, cross-checks, prober, round, test.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::{IpAddr, SocketAddr};

use super::coverage::why_tcp_is_skipped;
use super::wire::{MAX_CONNECTIONS, Message, Probe, Stage, Subject};
use crate::k8s::node::NodeName;
use crate::net::address::Family;
use crate::net::interface::{IfIndex, Interface};
use crate::ownership::Ownership;
use crate::placement::check_target::{CheckTarget, ReadyPod};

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
    pub(super) cross_checks: Option<CrossChecks>,
    pub(super) backend: Backend,
    /// The requests to the nodes that must answer ARP or NDP for the VIP, although they do not own it.
    pub(super) stand_in_requests: Vec<(NodeName, Message)>,
}

/// Which probes a [`ProbeSet`] should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    TestOnly,
    /// For a port with several pods, this includes the cross-checks.
    WithComparison,
    /// The test and the cross-checks of a port with one pod.
    WithCrossChecks,
    /// The test and this node's own connection to the VIP, after the cross-checks have shown that neither reaches the pod.
    Retest,
}

/// What answers a check's probes. Each number is a hash of the pods and the Service's settings, for noticing a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Backend {
    /// The check is a resolution.
    #[default]
    Speaker,
    OnePod(u64),
    SeveralPods(u64),
}

impl Backend {
    pub(super) const fn is_one_pod(self) -> bool {
        matches!(self, Self::OnePod(_))
    }

    pub(super) const fn is_several_pods(self) -> bool {
        matches!(self, Self::SeveralPods(_))
    }
}

/// The probes that can clear this node, although its test fails and the control passes.
#[derive(Debug, Default)]
pub(super) struct CrossChecks {
    pub(super) pod_probes: Vec<Task>,
    /// Whether this node has further pods besides those of `pod_probes`.
    pub(super) has_unprobed_pods: bool,
    /// This node's own connection to the VIP. Only the owner opens it, because any other node could route it to the owner.
    pub(super) own_to_vip: Option<SocketAddr>,
    /// This node's own connections to each port of the only pod.
    pub(super) own_to_pod: Vec<SocketAddr>,
}

/// The probes that explain a failed test.
#[derive(Debug)]
pub(super) struct Comparison {
    /// `None` if no other candidate is on the network.
    pub(super) control: Option<Control>,
    /// One probe for each IP family in which this node's link has an address.
    pub(super) link_probes: Vec<Task>,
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
    /// `None` in the stage `Resolve`.
    port: Option<Port<'a>>,
}

/// One of a target's TCP ports.
#[derive(Clone, Copy, Debug)]
struct Port<'a> {
    number: u16,
    target: &'a CheckTarget,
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
    pub(super) fn new(check: Subject, ownership: &'a Ownership) -> Option<Self> {
        let link = ownership.checked_link(check.vip)?;
        let port = match check.stage {
            Stage::Resolve => None,
            Stage::Connect => {
                let number = check.port?;
                let target = connect_target(check.vip, ownership)?;
                if !target.ports.contains(&number) {
                    return None;
                }
                Some(Port { number, target })
            }
        };
        let local = Attachment {
            node: ownership.node(),
            link,
        };
        Some(Self {
            vip: check.vip,
            local,
            port,
        })
    }

    pub(super) fn backend(self) -> Backend {
        let Some(Port { number, target }) = self.port else {
            return Backend::Speaker;
        };
        let identity = (
            target.pods_behind(number),
            target.has_source_ranges,
            target.has_session_affinity,
        );
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(identity);
        match target.only_pod_behind(number) {
            Some(_) => Backend::OnePod(hash),
            None => Backend::SeveralPods(hash),
        }
    }

    pub(super) fn has_prober(self, ownership: &Ownership) -> bool {
        !ownership.check_peers(self.vip, self.local.link).is_empty()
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
        let peers = ownership.check_peers(self.vip, self.local.link);
        let mut peers = Vec::from_iter(peers.into_iter().map(|(node, link)| Attachment { node, link }));
        if peers.is_empty() {
            return None;
        }
        let prober_position = prober_index % peers.len();
        peers.rotate_left(prober_position);
        let (&prober, other_peers) = peers.split_first()?;

        let backend = self.backend();
        let has_several_pods = backend.is_several_pods();
        let number = self.port.map(|port| port.number);
        let ports = number.as_slice();
        let port_count = self.port.map_or(1, |port| port.target.ports.len());
        let per_port = connections_per_port(port_count, has_several_pods, extent);
        let test_path = Path {
            from: prober,
            via: self.local,
        };
        let mut probes = ProbeSet {
            test: test_path.task(self.vip, ports, per_port),
            comparison: None,
            cross_checks: self.cross_checks(test_path, extent, ownership),
            backend,
            stand_in_requests: Vec::from_iter(self.stand_in_request(test_path, ownership)),
        };
        if extent != Extent::WithComparison {
            return Some(probes);
        }

        let mut comparison = Comparison {
            control: None,
            link_probes: link_probes(test_path),
            loss_probe: None,
            represents_clients: true,
        };
        let control_path = control_path(test_path, other_peers, &self.control_nodes(&peers, ownership));
        if let Some(path) = control_path {
            comparison.control = Some(Control {
                via: path.via.node.clone(),
                task: path.task(self.vip, ports, per_port),
            });
            probes
                .stand_in_requests
                .extend(self.stand_in_request(path, ownership));
        }
        if let Some(Port { target, .. }) = self.port {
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

    fn cross_checks(self, test: Path<'_>, extent: Extent, ownership: &Ownership) -> Option<CrossChecks> {
        let Port { number, target } = self.port?;
        let mut cross_checks = CrossChecks::default();
        if ownership.owner_of(self.vip) == Some(self.local.node) {
            cross_checks.own_to_vip = Some(SocketAddr::new(self.vip, number));
        }
        match (extent, target.only_pod_behind(number)) {
            (Extent::Retest, _) => return Some(cross_checks),
            (Extent::WithCrossChecks, Some(pod)) => {
                cross_checks.own_to_pod = pod
                    .ports
                    .iter()
                    .map(|port| SocketAddr::new(pod.address, *port))
                    .collect();
            }
            (Extent::WithComparison, None) => {}
            _ => return None,
        }
        let is_local = |pod: &&ReadyPod| pod.node == *self.local.node && !pod.ports.is_empty();
        for pod in target.pods_behind(number).iter().filter(is_local) {
            cross_checks
                .pod_probes
                .push(test.task(pod.address, &pod.ports, 1));
            cross_checks.has_unprobed_pods |= pod.has_neighbors;
        }
        Some(cross_checks)
    }

    /// The peers through which the control may go.
    ///
    /// With direct server return, the owner's pod answers from the owner's MAC address, so a test through any other node
    /// seems to fail. A former owner is therefore compared with a node that does not own the VIP either, if there is
    /// one. That control may need a second prober, which source ranges could treat differently.
    fn control_nodes<'o>(self, peers: &[Attachment<'_>], ownership: &'o Ownership) -> Vec<&'o NodeName> {
        let mut nodes = ownership.other_candidates(self.vip);
        nodes.retain(|node| peers.iter().any(|peer| peer.node == *node));
        if nodes.len() > 1
            && let Some(Port { number, target }) = self.port
            && !target.has_source_ranges
            && let Some(owner) = ownership.owner_of(self.vip)
            && target.pods_behind(number).iter().all(|pod| pod.node == *owner)
        {
            nodes.retain(|node| *node != owner);
        }
        nodes
    }

    /// Only the owner answers ARP and NDP for a VIP, so any other node must be asked to answer a resolution.
    fn stand_in_request(self, path: Path<'_>, ownership: &Ownership) -> Option<(NodeName, Message)> {
        let is_resolution = self.port.is_none();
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
pub(super) fn connect_target(vip: IpAddr, ownership: &Ownership) -> Option<&CheckTarget> {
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
fn connections_per_port(port_count: usize, has_several_pods: bool, extent: Extent) -> usize {
    if !has_several_pods {
        // A retest rules out that an overloaded pod has dropped the earlier tests by chance.
        return if extent == Extent::Retest { 2 } else { 1 };
    }
    let port_count = port_count.max(1);
    if extent == Extent::WithComparison {
        // Each port gets a whole sample, unless there are many.
        return SAMPLE_SIZE.min(MAX_CONNECTIONS / port_count);
    }
    // It takes two retransmitted connections to raise a suspicion.
    SAMPLE_SIZE.div_ceil(port_count).max(2)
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
        std::iter::once(&self.test)
            .chain(self.comparison.iter().flat_map(Comparison::tasks))
            .chain(
                self.cross_checks
                    .iter()
                    .flat_map(|cross_checks| &cross_checks.pod_probes),
            )
    }

    /// The destinations to which this node connects through its own IP stack.
    pub(super) fn own_connections(&self) -> impl Iterator<Item = SocketAddr> {
        self.cross_checks
            .iter()
            .flat_map(|cross_checks| cross_checks.own_to_vip.iter().chain(&cross_checks.own_to_pod))
            .copied()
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
        control.chain(&self.link_probes).chain(&self.loss_probe)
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
        assert_eq!(connections_per_port(3, false, Extent::TestOnly), 1);
        assert_eq!(connections_per_port(3, false, Extent::WithComparison), 1);
        assert_eq!(connections_per_port(3, true, Extent::TestOnly), 6);
        assert_eq!(connections_per_port(3, true, Extent::WithComparison), 16);
        assert_eq!(connections_per_port(16, true, Extent::WithComparison), 4);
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
