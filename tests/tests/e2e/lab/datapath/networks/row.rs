//! What a row of the table consists of.

use std::ops::RangeInclusive;

use ferrolb_crds::datapath::{Cause, Step};
use ferrolb_tests::survival::Protocol;

/// A network, and what the datapath must do on it.
pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) onset: Onset,
    pub(super) set_up: &'static [Change],
    pub(super) undo: &'static [Change],
    pub(super) expected: Expected,
    /// The external traffic policy.
    pub(super) policy: &'static str,
    pub(super) protocols: &'static [Protocol],
    pub(super) client: Client,
    /// The UDP payload sizes that requests cycle through, for IPv4 and IPv6.
    pub(super) payloads: [RangeInclusive<usize>; 2],
    /// Whether another host scans the steered Service meanwhile.
    pub(super) is_scanned: bool,
}

/// When the network is set up, and what that may cost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Onset {
    /// Before the proxies start. No request may fail.
    AtStart,
    /// While the Service is steered directly. Requests may fail for 15 s.
    Later,
    /// While the Service is steered directly. No request may fail, and no connection may break.
    Planned,
}

/// A shell script or a merge patch. Scripts get the node's number as `$n`, and the names of their own namespace and
/// of the switch's as `$netns` and `$switch`.
pub(in crate::lab) enum Change {
    Nodes(&'static [&'static str], &'static str),
    /// In the namespace of each pod.
    Pods(&'static str),
    /// In the namespace between each node and the switch.
    Hypervisors(&'static str),
    Switch(&'static str),
    Client(&'static str),
    /// Patches the steered Service.
    Service(&'static str),
    /// Patches it and its twin.
    BothServices(&'static str),
}

#[derive(Clone, Copy)]
pub(in crate::lab) enum Client {
    /// On the segment of the VIPs.
    OnLink,
    /// Behind the router.
    Routed,
}

#[derive(Clone, Copy)]
pub(super) struct Expected {
    pub(super) step: Step,
    pub(super) cause: Option<Cause>,
    /// The reports must name one of these nodes. Empty if the Service itself is the cause.
    pub(super) nodes: &'static [&'static str],
}

impl Expected {
    pub(super) const DIRECT: Self = Self {
        step: Step::Direct,
        cause: None,
        nodes: &[],
    };

    pub(super) const fn down(step: Step, cause: Cause, nodes: &'static [&'static str]) -> Self {
        Self {
            step,
            cause: Some(cause),
            nodes,
        }
    }

    /// The code of the cause, which is the metric's reason.
    pub(super) fn reason(self) -> &'static str {
        self.cause.map_or("Direct", Cause::as_str)
    }
}

impl Row {
    /// A network without any peculiarity.
    pub(super) const PLAIN: Self = Self {
        name: "plain",
        onset: Onset::AtStart,
        set_up: &[],
        undo: &[],
        expected: Expected::DIRECT,
        policy: "Cluster",
        protocols: &[Protocol::Tcp, Protocol::Udp],
        client: Client::Routed,
        payloads: [1..=1, 1..=1],
        is_scanned: false,
    };
}
