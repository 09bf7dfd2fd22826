//! What the datapath has decided about each Service. The Lease and the metrics are derived from this.

use std::collections::BTreeSet;

use ferrolb_crds::datapath::{Clients, Fallback, Obstacle, Step};

use crate::steering::{Frontend, Lowered};

/// The path of a Service's new connections, and the reason for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Handling {
    Direct,
    /// The Service or its endpoints rule steering out.
    Unsteerable(Fallback),
    Lowered(Lowered),
}

/// The decision about a Service on one VIP.
pub(crate) struct Decision {
    /// `namespace/name`.
    pub(crate) service: String,
    pub(crate) handling: Handling,
    /// The protocol of a port that is left out.
    pub(crate) other_protocol: Option<String>,
    /// What keeps all clients from this node's pods.
    pub(crate) obstacle: Option<Obstacle>,
    /// What this node knows about single clients.
    pub(crate) clients: Option<Clients>,
}

#[derive(Default)]
pub(crate) struct Decisions {
    /// Why this node exchanges steered traffic with no peer. That affects all Services.
    pub(crate) isolated: Option<Lowered>,
    pub(crate) services: Vec<Decision>,
    /// The frontends that an obstacle or a pin keeps below the direct path.
    pub(crate) lowered: BTreeSet<(Frontend, Step)>,
    /// The frontends that are masqueraded only while kube-proxy would use a failed pod.
    pub(crate) taken_back: BTreeSet<Frontend>,
}

impl Handling {
    pub(crate) const fn step(&self) -> Step {
        match self {
            Self::Direct => Step::Direct,
            Self::Unsteerable(_) => Step::KubeProxy,
            Self::Lowered(lowered) => lowered.step,
        }
    }
}
