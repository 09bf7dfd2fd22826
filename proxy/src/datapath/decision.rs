//! What the datapath has decided about each Service. The Lease and the metrics are derived from this.
//!
//! New connections take one of three *steps*: direct, masquerade or kube-proxy. A Service is *lowered* from its best
//! step by an *obstacle*, such as a firewall or a route, or by an annotation that *pins* its step.

use std::collections::BTreeSet;

use ferrolb_crds::datapath::{Clients, Fallback, Obstacle, Step};

use crate::steering::{Frontend, Lowered};

/// The path of a Service's new connections, and the reason for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Handling {
    /// The Service has the best step that the settings allow: direct or masquerade.
    Best(Step),
    /// The Service's settings or endpoints rule steering out, so kube-proxy handles it.
    Unsteerable(Fallback),
    /// An obstacle, a pin or topology hints decide the step.
    Lowered(Lowered),
}

/// The decision about a Service on one VIP.
pub(crate) struct Decision {
    /// `namespace/name`.
    pub(crate) service: String,
    pub(crate) handling: Handling,
    /// The protocol of a port that is not steered, because it is neither TCP nor UDP.
    pub(crate) other_protocol: Option<String>,
    /// The obstacle between all clients and the Service's pods on this node, if any.
    pub(crate) obstacle: Option<Obstacle>,
    /// What this node has found about individual clients, such as those that need a lower step.
    pub(crate) clients: Option<Clients>,
}

/// The decisions about all Services of one IP family.
#[derive(Default)]
pub(crate) struct Decisions {
    /// Why this node exchanges steered traffic with no peer. That affects all Services.
    pub(crate) isolated: Option<Lowered>,
    pub(crate) services: Vec<Decision>,
    /// The frontends that an obstacle or a pin keeps below their best step.
    pub(crate) lowered: BTreeSet<(Frontend, Step)>,
    /// The frontends that are normally left to kube-proxy, but are masqueraded for as long as kube-proxy would send
    /// connections to a failed pod.
    pub(crate) masqueraded_to_live_pods: BTreeSet<Frontend>,
}

impl Handling {
    pub(crate) const fn step(&self) -> Step {
        match self {
            Self::Best(step) => *step,
            Self::Unsteerable(_) => Step::KubeProxy,
            Self::Lowered(lowered) => lowered.step,
        }
    }
}
