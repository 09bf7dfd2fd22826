//! The situations. `n1` owns the VIPs, and all clients are behind the router.

use std::time::Duration;

use ferrolb_crds::datapath::Step;

use super::bystanders::{self, Kind};
use super::trouble::{DETECTION, Trouble};
use crate::lab::datapath::networks::row::Change::{self, Client, Nodes, Pods, Switch};
use crate::lab::datapath::networks::site::NODES;
use crate::lab::datapath::networks::table::{ADD_FORWARD_POLICY, REMOVE_FORWARD_POLICY};

pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) trouble: Trouble,
    /// Applied when the trouble starts.
    pub(super) set_up: &'static [Change],
    pub(super) undo: &'static [Change],
    pub(super) pods: Placement,
    /// The external traffic policy.
    pub(super) policy: &'static str,
    pub(super) has_affinity: bool,
    /// The step that the steered Service must keep.
    pub(super) step: Step,
    /// The length of nginx's accept queue.
    pub(super) backlog: u16,
    /// The number of uninvolved addresses in each IP family.
    pub(super) bystanders: usize,
    /// How long they wait for an answer.
    pub(super) patience: Duration,
    /// Their requests that may fail, and for how long after the trouble starts.
    pub(super) excused: (&'static [Kind], Duration),
}

pub(super) struct Placement {
    pub(super) app: &'static str,
    pub(super) nodes: &'static [&'static str],
}

pub(super) const EVERYWHERE: Placement = Placement {
    app: ferrolb_tests::survival::APP,
    nodes: &NODES,
};

pub(super) const WITHOUT_N3: Placement = Placement {
    app: "pair",
    nodes: &["n1", "n2"],
};

const DELETE_TABLE: &str = "nft delete table inet trouble";

const PLAIN: Row = Row {
    name: "",
    trouble: Trouble::Stall,
    set_up: &[],
    undo: &[],
    pods: EVERYWHERE,
    policy: "Cluster",
    has_affinity: false,
    step: Step::Direct,
    backlog: 4096,
    bystanders: bystanders::PER_FAMILY,
    patience: Duration::from_secs(10),
    excused: (&[], Duration::ZERO),
};

const STICKY: Row = Row {
    has_affinity: true,
    ..PLAIN
};

const VANISHING: Row = Row {
    name: "one client vanishes",
    trouble: Trouble::Vanishing { addresses: 1 },
    set_up: &[Client(
        "nft 'table inet trouble { chain input { type filter hook input priority 0
            ip daddr 198.18.0.0/16 tcp sport 80 drop
            ip6 daddr 2001:db8:18::/64 tcp sport 80 drop; }; }'",
    )],
    undo: &[Client(DELETE_TABLE)],
    ..STICKY
};

/// A NetworkPolicy that admits one client, and the sources in `$admitted`.
macro_rules! network_policy {
    ($admitted:literal) => {
        &[Nodes(
            &NODES,
            concat!(
                "nft 'table inet trouble { chain forward { type filter hook forward priority 0
                    oifname != \"veth-p*\" accept
                    ct state established,related accept
                    ip saddr 198.51.100.100 accept
                    ip6 saddr 2001:db8:1::100 accept\n",
                $admitted,
                "\nmeta l4proto { tcp, udp } counter drop; }; }'"
            ),
        )]
    };
}

const DENIED_LOCAL: Row = Row {
    name: "one client is denied, Local",
    trouble: Trouble::Denied { addresses: 1 },
    set_up: network_policy!(""),
    undo: &[Nodes(&NODES, DELETE_TABLE)],
    policy: "Local",
    bystanders: 1,
    ..PLAIN
};

/// The filter precedes source NAT, so it knows the packets that its own node will masquerade by their mark.
const DENIED_CLUSTER: Row = Row {
    name: "one client is denied, Cluster",
    set_up: network_policy!(
        "ip saddr { 192.0.2.11-192.0.2.13, 10.244.0.0/16 } accept
        ip6 saddr { 2001:db8::11-2001:db8::13, fd00:10:244::/56 } accept
        meta mark & 0x4000 != 0 accept"
    ),
    policy: "Cluster",
    ..DENIED_LOCAL
};

/// A busy pod's own clients have to repeat their SYNs, so they wait until the trouble is over.
const BUSY_POD: Row = Row {
    backlog: 5,
    patience: Duration::from_secs(35),
    ..STICKY
};

/// n3 has neither a VIP nor a pod, so its link must not matter.
const BAD_LINK: Row = Row {
    pods: WITHOUT_N3,
    patience: Duration::from_secs(3),
    ..PLAIN
};

/// The rows of the default suite, which check no time limit.
pub(super) const SAMPLE: &[Row] = &[VANISHING, DENIED_LOCAL];

pub(super) const CLIENTS: &[Row] = &[
    Row {
        name: "a thousand clients vanish",
        trouble: Trouble::Vanishing { addresses: 1000 },
        ..VANISHING
    },
    Row {
        name: "one client loses packets",
        trouble: Trouble::Lossy { addresses: 1 },
        set_up: LOSE_HALF,
        ..VANISHING
    },
    Row {
        name: "a thousand clients lose packets",
        trouble: Trouble::Lossy { addresses: 1000 },
        set_up: LOSE_HALF,
        ..VANISHING
    },
    Row {
        name: "one client tries a closed port",
        trouble: Trouble::ClosedPort { addresses: 1 },
        ..STICKY
    },
    Row {
        name: "a thousand clients try a closed port",
        trouble: Trouble::ClosedPort { addresses: 1000 },
        ..STICKY
    },
];

const LOSE_HALF: &[Change] = &[Client(
    "for hook in 'input daddr' 'output saddr'; do set -- $hook
        nft \"table inet trouble { chain $1 { type filter hook $1 priority 0
            ip $2 198.18.0.0/16 numgen random mod 2 == 0 counter drop
            ip6 $2 2001:db8:18::/64 numgen random mod 2 == 0 counter drop; }; }\"
    done",
)];

pub(super) const FILTERS: &[Row] = &[
    Row {
        name: "a thousand clients are denied, Local",
        trouble: Trouble::Denied { addresses: 1000 },
        ..DENIED_LOCAL
    },
    DENIED_CLUSTER,
    Row {
        name: "a thousand clients are denied, Cluster",
        trouble: Trouble::Denied { addresses: 1000 },
        ..DENIED_CLUSTER
    },
    Row {
        name: "a Service with a verdict is replaced",
        trouble: Trouble::Replaced,
        ..PLAIN
    },
    Row {
        name: "one-way UDP is masqueraded",
        trouble: Trouble::OneWay,
        set_up: SINK,
        undo: &[Pods(DELETE_TABLE), REMOVE_FORWARD_POLICY],
        step: Step::Masquerade,
        ..PLAIN
    },
];

/// The obstacle that lowers a Service to the step `masquerade`.
pub(super) const OBSTACLE: &[Change] = &[ADD_FORWARD_POLICY];

/// Takes syslog messages without a reply, and counts those of each Service, which differ in length.
const SINK: &[Change] = &[Pods(
    "nft 'table inet trouble { chain input { type filter hook input priority 0
        udp dport 8514 udp length 9 counter drop
        udp dport 8514 udp length 10 counter drop; }; }'",
)];

pub(super) const PODS_AND_LINKS: &[Row] = &[
    Row {
        name: "a pod stalls for 3 s",
        trouble: Trouble::Stall,
        ..BUSY_POD
    },
    Row {
        name: "an accept queue overflows",
        trouble: Trouble::Overload,
        ..BUSY_POD
    },
    // Under policy Local, kube-proxy uses only the owner's pod.
    Row {
        name: "a pod drops half of its SYNs, Local",
        trouble: Trouble::DroppedSyns,
        set_up: &[Pods(
            "test $n != 1 || nft 'table inet trouble { chain input { type filter hook input priority 0
                tcp flags syn numgen random mod 2 == 0 counter drop; }; }'",
        )],
        undo: &[Pods("test $n != 1 || nft delete table inet trouble")],
        policy: "Local",
        backlog: PLAIN.backlog,
        ..BUSY_POD
    },
    Row {
        name: "a link queues for 1 s",
        trouble: Trouble::Queue,
        set_up: &[Switch(
            "tc qdisc add dev n3 root tbf rate 4mbit burst 16kb latency 950ms",
        )],
        undo: &[Switch("tc qdisc delete dev n3 root")],
        ..BAD_LINK
    },
    Row {
        name: "a link loses 10%",
        trouble: Trouble::Loss,
        set_up: &[Switch(
            "nft 'table bridge trouble { chain forward { type filter hook forward priority 0
                iifname n3 numgen random mod 10 == 0 counter drop
                oifname n3 numgen random mod 10 == 0 counter drop; }; }'",
        )],
        undo: &[Switch("nft delete table bridge trouble")],
        ..BAD_LINK
    },
];

pub(super) const RESOURCES: &[Row] = &[
    Row {
        name: "the path to a node is blocked",
        trouble: Trouble::Blocked,
        set_up: &[Switch(concat!(
            "nft 'table bridge imitation { chain forward { type filter hook forward priority 0
                iifname != n3 accept; }; }'\n",
            include_str!("../networks/scripts/source_filter.sh"),
        ))],
        undo: &[Switch("nft delete table bridge imitation")],
        excused: (&[Kind::Request], DETECTION),
        ..BAD_LINK
    },
    Row {
        name: "the set flows is full",
        trouble: Trouble::FullSet("flows"),
        ..PLAIN
    },
    Row {
        name: "the set mirrored is full",
        trouble: Trouble::FullSet("mirrored"),
        ..PLAIN
    },
    Row {
        name: "the set pins is full",
        trouble: Trouble::FullSet("pins"),
        ..STICKY
    },
    Row {
        name: "the map connections is full",
        trouble: Trouble::FullSet("connections"),
        ..PLAIN
    },
    Row {
        name: "the map recent is full",
        trouble: Trouble::FullSet("recent"),
        ..PLAIN
    },
    Row {
        name: "the map client-nodes is full",
        trouble: Trouble::FullSet("client-nodes"),
        ..STICKY
    },
    Row {
        name: "one-way UDP and a dead port",
        trouble: Trouble::Unanswered,
        set_up: SINK,
        undo: &[Pods(DELETE_TABLE)],
        ..PLAIN
    },
];
