//! The faults, and how long new connections may fail after each.

use std::time::Duration;

use ferrolb_tests::lab::node::Program::{Kubelet, Pods, Proxy, Speaker};
use ferrolb_tests::survival::Fault::{
    self, ApiOutage, ApiUnreachable, Hang, LoadFirewall, LoadRules, NoForwarding, PodsVanish, PowerCut,
    ReplacePod, Restart, SaveRules, Stop, SwitchRestart,
};
use ferrolb_tests::survival::{EVERYTHING, SWITCH_RESTART};

pub(crate) struct Row {
    pub(super) name: &'static str,
    pub(super) setup: Setup,
    /// Each fault stays while the later ones happen.
    pub(super) steps: &'static [Step],
    /// Whether all TCP connections and UDP sessions must survive. Otherwise only connections to other nodes than `n1`.
    pub(super) keeps_connections: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Setup {
    Plain,
    OnlyPodOnFirst,
    LastIsExcluded,
}

pub(super) struct Step {
    pub(super) fault: Fault,
    pub(super) on: On,
    /// `None` if no connection may fail.
    pub(super) limit: Option<Duration>,
    pub(super) length: Duration,
    pub(super) expect: Expect,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum On {
    First,
    Second,
    Others,
    AllButLast,
    All,
}

/// How the product reports a fault.
#[derive(Clone, Copy)]
pub(super) enum Expect {
    Nothing,
    /// In the proxy's count of repairs.
    Repair,
    /// In a finding of `doctor` about `n1`.
    Finding(&'static str),
}

impl Row {
    /// Whether a broken connection, as its outcome describes it, is a fault of the product.
    pub(super) fn must_keep(&self, connection: &str) -> bool {
        let has_one_failure = self.steps.iter().all(|step| matches!(step.on, On::First));
        self.keeps_connections || has_one_failure && !connection.contains("-n1-")
    }
}

impl Step {
    const fn on(self, on: On) -> Self {
        Self { on, ..self }
    }

    const fn lasting(self, seconds: u64) -> Self {
        let length = Duration::from_secs(seconds);
        Self { length, ..self }
    }

    const fn reported(self, expect: Expect) -> Self {
        Self { expect, ..self }
    }
}

/// A fault of `n1` after which new connections succeed again within so many seconds.
const fn within(seconds: u64, fault: Fault) -> Step {
    Step {
        fault,
        on: On::First,
        limit: Some(Duration::from_secs(seconds)),
        length: Duration::from_secs(seconds + 3),
        expect: Expect::Nothing,
    }
}

/// A fault of `n1` that fails no connection.
const fn harmless(fault: Fault) -> Step {
    Step {
        limit: None,
        ..within(0, fault)
    }
}

const fn row(name: &'static str, steps: &'static [Step]) -> Row {
    Row {
        name,
        setup: Setup::Plain,
        steps,
        keeps_connections: false,
    }
}

const fn lossless(name: &'static str, steps: &'static [Step]) -> Row {
    Row {
        keeps_connections: true,
        ..row(name, steps)
    }
}

/// Longer than the rules' lease for new connections, and shorter than Kubernetes waits for a node.
const BEYOND_THE_LEASE: u64 = 38;

/// Longer than the lease, and than a client uses a neighbor entry that no speaker confirms.
const BEYOND_THE_NEIGHBOR_CACHE: u64 = 55;

/// Limits the restart of a switch: no client can connect meanwhile.
const AFTER_THE_SWITCH: u64 = SWITCH_RESTART.as_secs() + 5;

/// The faults of the default suite.
pub(super) const SAMPLE: [Fault; 3] = [Hang(EVERYTHING), Stop(&[Pods]), NoForwarding];

/// For nodes with a real kubelet, where FerroLB runs in pods too.
pub(crate) const REBOOT: &[Row] = &[row(
    "reboot without a drain",
    &[within(1, Stop(&[Kubelet, Pods])).lasting(20), within(1, PowerCut)],
)];

pub(super) const ROWS: &[Row] = &[
    row("hang", &[within(1, Hang(EVERYTHING)).lasting(BEYOND_THE_LEASE)]),
    row("shutdown", &[within(1, Stop(EVERYTHING)), within(1, PowerCut)]),
    row(
        "shutdown, pods first",
        &[
            within(1, Stop(&[Kubelet, Pods])).reported(Expect::Finding("PodUnreachable")),
            within(1, Stop(&[Proxy, Speaker])),
        ],
    ),
    row(
        "shutdown, pods and their interfaces first",
        &[
            harmless(Stop(&[Kubelet])).lasting(0),
            within(1, PodsVanish),
            within(1, Stop(&[Speaker])),
        ],
    ),
    row(
        "shutdown, pods last",
        &[
            harmless(Stop(&[Kubelet, Proxy, Speaker])),
            within(1, Stop(&[Pods])),
        ],
    ),
    row(
        "shutdown, speaker last",
        &[within(1, Stop(&[Kubelet, Pods, Proxy])).lasting(BEYOND_THE_LEASE)],
    ),
    row(
        "forwarding off",
        &[within(3, NoForwarding).reported(Expect::Finding("ForwardingDisabled"))],
    ),
    lossless(
        "proxy restarts and hangs",
        &[harmless(Restart(&[Proxy])), harmless(Hang(&[Proxy]))],
    ),
    Row {
        setup: Setup::OnlyPodOnFirst,
        ..lossless(
            "proxy restarts and hangs beside the only pod",
            &[
                harmless(Restart(&[Proxy])),
                harmless(Hang(&[Proxy])).lasting(BEYOND_THE_LEASE),
            ],
        )
    },
    lossless(
        "all proxies restart and hang",
        &[
            harmless(Restart(&[Proxy])).on(On::All),
            harmless(Hang(&[Proxy])).on(On::All),
        ],
    ),
    row(
        "a node dies while a proxy hangs",
        &[harmless(Hang(&[Proxy])).on(On::Second), within(1, PowerCut)],
    ),
    row(
        "old rules are loaded",
        &[
            harmless(SaveRules).lasting(0),
            harmless(ReplacePod).lasting(5),
            within(2, LoadRules).reported(Expect::Repair),
        ],
    ),
    row(
        "a firewall flushes the rules",
        &[within(2, LoadFirewall).reported(Expect::Repair)],
    ),
    row(
        "a pod is replaced on a node without API access",
        &[
            harmless(ApiUnreachable).lasting(15),
            harmless(ReplacePod).lasting(6),
        ],
    ),
    row(
        "the API server dies with a node, and both programs restart on one survivor and then on all",
        &[
            harmless(ApiOutage).lasting(0),
            within(1, PowerCut),
            harmless(Restart(&[Proxy, Speaker]))
                .on(On::Second)
                .lasting(BEYOND_THE_LEASE),
            harmless(Restart(&[Proxy, Speaker]))
                .on(On::Others)
                .lasting(BEYOND_THE_NEIGHBOR_CACHE),
        ],
    ),
    lossless("switch restart", &[within(AFTER_THE_SWITCH, SwitchRestart)]),
    Row {
        setup: Setup::LastIsExcluded,
        ..row(
            "only an excluded node is left",
            &[within(5, PowerCut).on(On::AllButLast)],
        )
    },
];
