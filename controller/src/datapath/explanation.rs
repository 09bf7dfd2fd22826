//! The texts with which the Datapath condition explains why a Service's traffic is masqueraded or left to kube-proxy.
//!
//! Each text completes a sentence such as "kube-proxy handles new connections because ...". The caller appends the
//! fix from the reason table. `owner` is the node that announces the VIP.

use ferrolb_core::net::address::Family;
use ferrolb_core::reason::Reason;
use ferrolb_core::util::quote::quote;
use ferrolb_crds::datapath::{ANNOTATION, Cause, Fallback, StepDown};

pub(super) fn proxy_not_running(owner: &str) -> String {
    format!(
        "node {} announces the address and has no running proxy",
        quote(owner)
    )
}

/// Explains a *step down*: the proxy uses masquerading or kube-proxy instead of the direct path.
pub(super) fn step_down(step_down: &StepDown, owner: &str, family: Family) -> String {
    let owner = quote(owner);
    let node = quote(&step_down.node);
    let family = family.as_str();
    match step_down.cause {
        Cause::Pinned => format!(
            "the annotation {ANNOTATION} pins the Service to the step {}",
            step_down.step.as_str()
        ),
        Cause::TopologyHints => "the endpoints have topology hints, which only kube-proxy follows".into(),
        Cause::NotOnSegment => {
            format!("node {node} has an endpoint but no {family} address in the VIP's subnet")
        }
        Cause::StatefulFirewall => format!(
            "only the first segment of a steered {family} connection passes between the nodes {owner} and {node}. The likely cause is Proxmox's firewall or another stateful firewall between the nodes, which sees one direction only"
        ),
        Cause::SourceFilter => format!(
            "{family} packets with a client's source address do not pass between the nodes {owner} and {node}. The likely cause is a hypervisor's IP filter, a switch's IP source guard or, on a second network, a port that lacks the VLAN"
        ),
        Cause::OutputFilter => format!(
            "node {node} drops the untracked {family} packets that the proxy sends. The likely cause is an egress default-deny policy, or the queueing discipline fq"
        ),
        Cause::ProbesUnavailable => format!(
            "the proxy on node {node} cannot send path probes. The likely cause is that its container lacks the capability NET_RAW"
        ),
        Cause::ForwardFilter => format!(
            "node {node} drops {family} packets from a client's address on their way to the pod. The likely cause is Docker's or ufw's forward policy, a NetworkPolicy or strict rp_filter"
        ),
        Cause::PodRoute => format!(
            "no reply to a client's {family} address comes back from the pod through node {node}. The likely cause is a second interface in the pod, as with Multus, or a NetworkPolicy"
        ),
        Cause::NodeRoute => format!(
            "node {node} routes {family} replies to a client through an interface that is not Ethernet. The likely cause is Tailscale's accepted routes or another VPN"
        ),
        Cause::NoDefaultRoute => format!("node {node} has an endpoint but no {family} default route"),
        Cause::NoNodeAddress => {
            format!("node {node} has an endpoint, but its Node lists no {family} InternalIP")
        }
        Cause::ConnectionsFail => format!(
            "{family} handshakes through node {node} repeatedly did not finish. The likely cause is a firewall or router that drops that node's replies to the client"
        ),
        Cause::BpfHostRouting => format!(
            "Cilium's BPF host routing on node {node} sends the pods' replies past nftables. Cilium's value bpf.hostLegacyRouting=true ends that, and kubectl ferrolb setup shows whether its other settings allow it"
        ),
        Cause::UntrackedPods => format!(
            "the pods on node {node} are exempt from conntrack. Set installNoConntrackIptablesRules=false in Cilium's values, and restart its agents"
        ),
        Cause::Xdp => format!(
            "an XDP program on node {node} takes packets first. Set loadBalancer.acceleration=disabled in Cilium's values, and restart its agents"
        ),
        Cause::BypassRejected => format!(
            "node {node} cannot run the program that datapath.cilium attaches with tcx. It needs Linux 6.6 or later, the capability BPF and a BPF file system; see bypass_rejected in the proxy's log"
        ),
        _ => format!("the proxy on node {owner} reports a cause that this controller does not know"),
    }
}

pub(super) fn other_interface(owner: &str, announced: &str, steered: &[String]) -> String {
    format!(
        "node {} announces the address on {}, and steers only traffic on {}",
        quote(owner),
        quote(announced),
        quote(&steered.join(", "))
    )
}

/// Explains why the proxy leaves a Service to kube-proxy. With `is_node_wide`, it leaves all Services of the family.
pub(super) fn fallback(
    fallback: &Fallback,
    owner: &str,
    family: Family,
    is_node_wide: bool,
) -> (Reason, String) {
    let owner = quote(owner);
    let family = family.as_str();
    match fallback {
        Fallback::Disabled => (
            Reason::Disabled,
            format!("the annotation {ANNOTATION} is \"false\" or invalid"),
        ),
        Fallback::NoEndpoints => (
            Reason::NoEndpoints,
            format!("the Service has no ready {family} endpoint"),
        ),
        Fallback::ExternalEndpoint(address) => (
            Reason::ExternalEndpoint,
            format!("the endpoint {} is on no node of the cluster", quote(address)),
        ),
        Fallback::ProxyUnreachable(node) => (
            Reason::ProxyUnreachable,
            format!(
                "node {} has an endpoint but answers no {family} probes",
                quote(node)
            ),
        ),
        Fallback::UnsupportedProtocol(name) => (Reason::UnsupportedProtocol, unsupported(name)),
        Fallback::InvalidSourceRange(range) => (
            Reason::InvalidSourceRange,
            format!("spec.loadBalancerSourceRanges has {}", quote(range)),
        ),
        Fallback::NoNodeAddress => (
            Reason::NoNodeAddress,
            format!(
                "node {owner} announces the address and has no {family} InternalIP on an Ethernet interface"
            ),
        ),
        Fallback::TooManyNodes(limit) if is_node_wide => (
            Reason::TooManyNodes,
            format!(
                "the cluster has more than {limit} nodes, and node {owner}, which announces the address, does not steer"
            ),
        ),
        Fallback::TooManyNodes(limit) => (
            Reason::TooManyNodes,
            format!(
                "only the {limit} oldest Nodes take steered connections, and an endpoint is on a newer one"
            ),
        ),
        Fallback::EbpfDatapath(name) => (
            Reason::EbpfDatapath,
            format!(
                "an eBPF program on node {owner} may take packets before they reach the proxy's rules (interface {}). The likely cause is the kube-proxy replacement of Calico or Cilium. Cilium's needs the chart value datapath.cilium=true, and at least two nodes",
                quote(name)
            ),
        ),
        Fallback::RulesRejected(error) => (
            Reason::RulesRejected,
            format!(
                "the kernel of node {owner} rejected the rules with {}. The likely cause is a missing nftables module, SELinux, Linux before 5.9, or a user namespace such as an unprivileged LXC container",
                quote(error)
            ),
        ),
    }
}

fn unsupported(protocol: &str) -> String {
    match protocol {
        "FTP" | "TFTP" => format!(
            "a port is that of {protocol}, whose conntrack helper works only with kube-proxy. If you use no helper, set the annotation ferrolb.io/datapath=direct"
        ),
        _ => format!(
            "a port uses {}. The TCP and UDP ports are still steered",
            quote(protocol)
        ),
    }
}
