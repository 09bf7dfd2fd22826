//! Explains why a Service is off the direct path. Each text completes "because": the finding, the likely cause and the fix.

use ferrolb_core::net::address::Family;
use ferrolb_core::reason::Reason;
use ferrolb_core::util::quote::quote;
use ferrolb_crds::datapath::{ANNOTATION, Cause, Fallback, StepDown};

use super::verdict::{DISABLED, NO_ENDPOINTS};

pub(super) fn proxy_not_running(owner: &str) -> String {
    format!(
        "node {} announces the address and has no running proxy. Check its ferrolb-proxy pod",
        quote(owner)
    )
}

pub(super) fn step_down(step_down: &StepDown, owner: &str, family: Family) -> String {
    let (owner, node, family) = (quote(owner), quote(&step_down.node), family.as_str());
    match step_down.cause {
        Cause::Pinned => format!(
            "the annotation {ANNOTATION} pins the Service to the step {}",
            step_down.step.as_str()
        ),
        Cause::TopologyHints => "the endpoints have topology hints, which only kube-proxy follows. To use the datapath, remove spec.trafficDistribution and the annotation service.kubernetes.io/topology-mode".into(),
        Cause::NotOnSegment => format!(
            "node {node} has an endpoint but no {family} address in the VIP's subnet. Give it an address on that network or VLAN, or run the pods on nodes that have one"
        ),
        Cause::StatefulFirewall => format!(
            "only the first segment of a steered {family} connection passes between the nodes {owner} and {node}. The likely cause is Proxmox's firewall or another stateful firewall between the nodes, which sees one direction only. Turn it off on the nodes' network devices, or let it accept packets in the state INVALID (Proxmox: nf_conntrack_allow_invalid)"
        ),
        Cause::SourceFilter => format!(
            "{family} packets with a client's source address do not pass between the nodes {owner} and {node}. The likely cause is a hypervisor's IP filter or a switch's IP source guard. Allow the nodes to send from any address"
        ),
        Cause::OutputFilter => format!(
            "the firewall of node {node} drops the untracked {family} packets that the proxy sends. The likely cause is an egress default-deny policy. Accept packets in the state UNTRACKED in the node's output chain"
        ),
        Cause::ProbesUnavailable => format!(
            "the proxy on node {node} cannot send path probes. The likely cause is that its container lacks the capability NET_RAW. Add it beside NET_ADMIN, also in datapath.securityContext if that lists capabilities, and allow it in any admission policy"
        ),
        Cause::ForwardFilter => format!(
            "node {node} drops {family} packets from a client's address on their way to the pod. The likely cause is Docker's or ufw's forward policy, a NetworkPolicy or strict rp_filter. Allow traffic from the clients to the pods, or set rp_filter to 2"
        ),
        Cause::PodRoute => format!(
            "no reply to a client's {family} address comes back from the pod through node {node}. The likely cause is a second interface in the pod, as with Multus, or a NetworkPolicy. Route the clients' networks through the pod's default interface, or admit the clients in the policy"
        ),
        Cause::NodeRoute => format!(
            "node {node} routes {family} replies to a client through an interface that is not Ethernet. The likely cause is Tailscale's accepted routes or another VPN. Route the clients' networks over the LAN, for example with tailscale set --accept-routes=false"
        ),
        Cause::ConnectionsFail => format!(
            "{family} handshakes through node {node} repeatedly did not finish. The likely cause is a firewall or router that drops that node's replies to the client. Allow replies from the VIP through every node; the proxy tries again after 10 minutes or more"
        ),
        _ => format!(
            "of a cause that this controller does not know. Finish the upgrade, or see step_changed in the log of the proxy on node {owner}"
        ),
    }
}

pub(super) fn other_interface(owner: &str, announced: &str, steered: &[String]) -> String {
    format!(
        "node {} announces the address on {}, and steers only traffic on {}. Give the nodes an address in the VIP's subnet on that interface, or remove it from the pool's interfaces",
        quote(owner),
        quote(announced),
        quote(&steered.join(", "))
    )
}

/// For a proxy without details, which steers one interface.
pub(super) fn not_the_only_interface(announced: &str, steered: &str) -> String {
    format!(
        "the address is announced on {}, and only traffic on {} is steered. Use a pool on the network of the nodes' InternalIPs",
        quote(announced),
        quote(steered)
    )
}

/// Replaces the text of [`fallback`] for a proxy with details. `is_total` is set if the proxy steers no Service.
pub(super) fn detailed_fallback(
    fallback: &Fallback,
    owner: &str,
    family: Family,
    is_total: bool,
) -> Option<String> {
    let (owner, family) = (quote(owner), family.as_str());
    Some(match fallback {
        Fallback::Disabled => format!("the annotation {ANNOTATION} is \"false\" or invalid"),
        Fallback::NoNodeAddress => format!(
            "node {owner} announces the address and has no {family} InternalIP on an Ethernet interface. Set the kubelet's --node-ip"
        ),
        Fallback::TooManyNodes(limit) if is_total => format!(
            "the cluster has more than {limit} nodes, and node {owner}, which announces the address, joined too late to steer. Select older nodes in the pool's nodeSelectors"
        ),
        Fallback::TooManyNodes(limit) => format!(
            "only the {limit} oldest Nodes take steered connections, and an endpoint is on a newer one. Run the pods on the oldest Nodes"
        ),
        Fallback::EbpfDatapath(name) => format!(
            "an eBPF program on node {owner} takes packets before they reach the proxy's rules (interface {}). The likely cause is the kube-proxy replacement of Cilium or Calico. Leave Services to kube-proxy, or disable the datapath",
            quote(name)
        ),
        Fallback::RulesRejected(error) => format!(
            "the kernel of node {owner} rejected the rules with {}. The likely cause is a missing nftables module, Linux before 5.9, or a user namespace such as an unprivileged LXC container. See the log of that node's proxy",
            quote(error)
        ),
        _ => return None,
    })
}

/// The reason code and the text.
pub(super) fn fallback(fallback: &Fallback, family: Family) -> (&'static str, String) {
    let family = family.as_str();
    match fallback {
        Fallback::Disabled => (
            DISABLED,
            format!("the annotation {ANNOTATION} is set and not \"true\""),
        ),
        Fallback::NoEndpoints => (
            NO_ENDPOINTS,
            format!("the Service has no ready {family} endpoint"),
        ),
        Fallback::ExternalEndpoint(address) => (
            Reason::ExternalEndpoint.as_str(),
            format!("the endpoint {} is on no node of the cluster", quote(address)),
        ),
        Fallback::ProxyUnreachable(node) => (
            Reason::ProxyUnreachable.as_str(),
            format!(
                "node {} has an endpoint but answers no {family} probes. Run ferrolb-proxy there, on the same network segment",
                quote(node)
            ),
        ),
        Fallback::UnsupportedProtocol(name) => (
            Reason::UnsupportedProtocol.as_str(),
            format!(
                "a port uses {}. The TCP and UDP ports are still steered",
                quote(name)
            ),
        ),
        Fallback::InvalidSourceRange(range) => (
            Reason::InvalidSourceRange.as_str(),
            format!(
                "spec.loadBalancerSourceRanges has {}. Write a CIDR such as 10.0.0.0/8",
                quote(range)
            ),
        ),
        Fallback::NoNodeAddress => (
            Reason::NoNodeAddress.as_str(),
            format!(
                "the announcing node has no {family} InternalIP on an Ethernet interface. Set the kubelet's --node-ip"
            ),
        ),
        Fallback::TooManyNodes(limit) => (
            Reason::TooManyNodes.as_str(),
            format!("the cluster has more than {limit} nodes"),
        ),
        Fallback::EbpfDatapath(name) => (
            Reason::EbpfDatapath.as_str(),
            format!(
                "the interface {} shows that an eBPF datapath may take the packets first",
                quote(name)
            ),
        ),
        Fallback::RulesRejected(error) => (
            Reason::RulesRejected.as_str(),
            format!(
                "the kernel rejected the rules with {}. See the log of the announcing node's proxy",
                quote(error)
            ),
        ),
    }
}
