//! Says which nodes serve an address, and why the others do not.
//!
//! The speakers decide that, in [`crate::placement`] and [`crate::bgp::plan`]. This module combines their results as an
//! observer sees them. [`Address::node`] gives the plugin its table of nodes, and the controller its condition.

use crate::reason::{Reason, Unannounced, Withheld};

/// What an observer knows about an allocated address.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Address {
    /// A `layer2` entry of the pool applies to the address.
    pub has_layer2: bool,
    /// A BGPAdvertisement applies to the address, or may do so.
    pub has_bgp: bool,
    /// The pool says that another program advertises the addresses that have neither.
    pub is_external: bool,
    /// A conflict probe found another host that uses the address.
    pub is_in_use: bool,
    /// The reason in the claim's `Announced` condition.
    pub reported: Option<Unannounced>,
}

/// What an observer knows about one node, with regard to one address.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Node {
    /// The claim names the node as the owner.
    pub is_owner: bool,
    /// Why the node's speaker is not working.
    pub outage: Option<Reason>,
    /// Why the node is no candidate on layer 2.
    pub obstacle: Option<Reason>,
    /// Whether an established BGP session carries the pool and IP family; `None` if that is unknown.
    pub has_session: Option<bool>,
    /// The BGP planner's result.
    pub plan: Plan,
}

/// The BGP planner's result for one node and address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Plan {
    /// The observer lacks the planner's inputs, and relies on [`Address::reported`].
    #[default]
    Unknown,
    /// A router gets the route.
    Sent,
    /// The node would send the route if it had a session.
    Unsent,
    /// The node withholds the route.
    Withheld(Withheld),
}

/// How one node serves an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Serving {
    /// The role on layer 2 or, for a BGP-only address, in BGP.
    pub role: Role,
    /// Whether the node advertises the address by BGP, or why not.
    pub route: Result<(), Reason>,
}

/// A node's main part in serving an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// The node answers ARP or NDP.
    Owner,
    /// The node advertises a BGP-only address.
    Advertiser,
    /// The node could take the address over.
    Candidate,
    /// The node cannot serve the address. The reason is [`Reason::Unknown`] if the observer cannot tell.
    Withheld(Reason),
    /// The observer sees no obstacle, but the claim reports that no node can serve the address.
    Reported(Unannounced),
}

/// The state of an address across all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verdict {
    /// The reason that the claim's condition should have. One about layer 2 stays while BGP serves the address.
    pub reason: Option<Unannounced>,
    /// Whether a node or another program serves the address; `None` if that is unknown.
    pub is_served: Option<bool>,
}

impl Address {
    /// Whether a node serves the address, and why not.
    pub fn node(&self, node: &Node) -> Serving {
        let route = self.route(node);
        let role = if self.has_bgp && !self.has_layer2 {
            route.map_or_else(Role::Withheld, |()| Role::Advertiser)
        } else if node.is_owner {
            Role::Owner
        } else if let Some(obstacle) = node.obstacle {
            Role::Withheld(obstacle)
        } else {
            self.reported.map_or(Role::Candidate, Role::Reported)
        };
        Serving { role, route }
    }

    /// Sums up [`Self::node`]. One entry can stand for several nodes that the observer cannot tell apart.
    pub fn verdict(&self, nodes: &[Node]) -> Verdict {
        let any_route = |route| nodes.iter().any(|node| self.node(node).route == route);
        let diagnosis = self.reported.filter(|reason| reason.is_from_speaker());
        let (reason, is_served) = match nodes.iter().find(|node| node.is_owner) {
            Some(owner) if owner.outage.is_some() => (Some(Unannounced::NoSpeakerReady), Some(false)),
            Some(_) => (None, Some(true)),
            None if self.is_in_use => (Some(Unannounced::InUse), Some(false)),
            None if any_route(Ok(())) => (diagnosis, Some(true)),
            None if self.is_external && !self.has_layer2 && !self.has_bgp => (diagnosis, Some(true)),
            None if any_route(Err(Reason::Unknown)) => (self.reported, None),
            None if self.has_bgp && !self.has_layer2 => {
                (diagnosis.or(Some(Unannounced::NoBGPSession)), Some(false))
            }
            None => (diagnosis.or(Some(Unannounced::NoSpeaker)), Some(false)),
        };
        Verdict { reason, is_served }
    }

    /// The configuration comes first, then the speaker, then its session, and last the node's eligibility.
    fn route(&self, node: &Node) -> Result<(), Reason> {
        use Withheld::{NoAdvertisement, NodeNotSelected, NodeUnknown};
        match (node.plan, node.has_session, node.outage) {
            (Plan::Sent, ..) => Ok(()),
            _ if !self.has_bgp => Err(Reason::NoAdvertisement),
            (_, None, _) => Err(Reason::Unknown),
            (Plan::Withheld(NodeNotSelected | NoAdvertisement), ..) => Err(Reason::NodeNotSelected),
            (Plan::Withheld(NodeUnknown), ..) => Err(Reason::NodeUnknown),
            (.., Some(outage)) => Err(outage),
            (Plan::Unsent, ..) | (_, Some(false), _) => Err(Reason::NoBGPSession),
            (Plan::Withheld(withheld), ..) => Err(withheld.reason()),
            (Plan::Unknown, ..) => self
                .reported_about_bgp()
                .map_or(Ok(()), |reported| Err(reported.reason())),
        }
    }

    /// If the address has both modes, [`crate::bgp::plan::Planner::combined_reason`] has chosen the reason.
    fn reported_about_bgp(&self) -> Option<Unannounced> {
        self.reported
            .filter(|reason| reason.covers_bgp() || *reason == Unannounced::SpeakerDown && !self.has_layer2)
    }
}

impl Role {
    /// The name that the plugin prints: that of the role, or a reason code.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Owner => "Owner",
            Self::Advertiser => "Advertiser",
            Self::Candidate => "Candidate",
            Self::Withheld(reason) => reason.as_str(),
            Self::Reported(reason) => reason.as_str(),
        }
    }

    /// Whether the node serves the address.
    pub const fn serves(self) -> bool {
        matches!(self, Self::Owner | Self::Advertiser)
    }

    /// Whether the node serves the address, or could take it over.
    pub const fn can_serve(self) -> bool {
        self.serves() || matches!(self, Self::Candidate)
    }
}
