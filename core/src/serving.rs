//! Says which nodes serve an address, and why the others do not.
//!
//! The speakers decide that, in [`crate::placement`] and [`crate::bgp::plan`]. This module reconstructs the result
//! for an *observer*: the controller or the kubectl plugin, which see only API objects. [`Address::node`] gives the
//! plugin its table of nodes, and [`Address::overall_verdict`] gives the controller the claim's `Announced` condition.
//!
//! For example, an address uses only BGP, and n1 has a session while n2 has none. n1's role is `Advertiser`, n2's is
//! `Withheld(NoBGPSession)`, and the verdict is that the address is served.
//!
//! Three types give reasons. [`Withheld`] says why one node does not serve an address, and [`Unannounced`] why no
//! node does. [`Reason`] is the table of all reason codes, to which both convert.

use crate::reason::{Reason, Unannounced, Withheld};

/// What an observer knows about an allocated address.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Address {
    /// A `layer2` entry of the pool applies to the address.
    pub has_layer2: bool,
    /// A BGPAdvertisement applies to the address, or may do so.
    pub has_bgp: bool,
    /// The pool says that another program advertises the addresses that no `layer2` entry or BGPAdvertisement covers.
    pub is_external: bool,
    /// A conflict probe found another host that uses the address.
    pub is_in_use: bool,
    /// Why the address is not announced, as the claim's `Announced` condition currently says.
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
    /// Why the node is ineligible on layer 2.
    pub obstacle: Option<Reason>,
    /// Whether an established BGP session carries the pool and IP family; `None` if that is unknown.
    pub has_session: Option<bool>,
    /// Whether the node should advertise the address. An observer learns that by running the speakers' BGP planner
    /// itself.
    pub plan: Plan,
}

/// The state of an address's owner on layer 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Owner {
    /// The claim names no owner.
    Absent,
    /// The claim names an owner whose speaker works.
    Working,
    /// The claim still names an owner whose speaker does not work.
    Down,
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
    /// The node looks eligible, but the claim reports that no node can serve the address.
    Reported(Unannounced),
}

/// The state of an address across all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verdict {
    /// The reason that the claim's condition should have. A speaker's reason for a failure on layer 2 is kept even
    /// while BGP serves the address.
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
        } else if let Some(reason) = node.obstacle {
            Role::Withheld(reason)
        } else {
            self.reported.map_or(Role::Candidate, Role::Reported)
        };
        Serving { role, route }
    }

    /// Combines [`Self::node`] for all nodes.
    pub fn verdict(&self, nodes: &[Node]) -> Verdict {
        let owner = match nodes.iter().find(|node| node.is_owner) {
            None => Owner::Absent,
            Some(node) if node.outage.is_some() => Owner::Down,
            Some(_) => Owner::Working,
        };
        let any_route = |route| nodes.iter().any(|node| self.route(node) == route);
        let is_advertised = if any_route(Ok(())) {
            Some(true)
        } else if any_route(Err(Reason::Unknown)) {
            None
        } else {
            Some(false)
        };
        self.conclude(owner, is_advertised)
    }

    /// The verdict of an observer that does not judge single nodes. `has_session` says whether any node has an
    /// established BGP session that carries the pool and IP family, and is `None` if that is unknown.
    pub fn overall_verdict(&self, owner: Owner, has_session: Option<bool>) -> Verdict {
        if !self.has_bgp {
            return self.conclude(owner, Some(false));
        }
        // A node with a session sends the route, unless the speakers report that they withhold it.
        let is_withheld = self.reported_about_bgp().is_some();
        self.conclude(owner, has_session.map(|has_session| has_session && !is_withheld))
    }

    /// `is_advertised` says whether any node advertises the address by BGP, and is `None` if that is unknown.
    fn conclude(&self, owner: Owner, is_advertised: Option<bool>) -> Verdict {
        // Both the speakers and the controller write the reason of the `Announced` condition. Keep a speaker's reason,
        // because a speaker knows more than an observer. Discard the controller's reason, which is computed again
        // below.
        let speakers_reason = self.reported.filter(|reason| reason.is_from_speaker());
        let served = |reason| Verdict {
            reason,
            is_served: Some(true),
        };
        let unserved = |reason| Verdict {
            reason: Some(reason),
            is_served: Some(false),
        };

        // An owner on layer 2 decides the verdict, regardless of BGP.
        match owner {
            Owner::Working => return served(None),
            Owner::Down => return unserved(Unannounced::NoSpeakerReady),
            Owner::Absent => {}
        }
        if self.is_in_use {
            return unserved(Unannounced::InUse);
        }
        // Without an owner, only a BGP route or another program can serve the address.
        let is_left_to_another_program = self.is_external && !self.has_layer2 && !self.has_bgp;
        if is_advertised == Some(true) || is_left_to_another_program {
            return served(speakers_reason);
        }
        // A node whose sessions are unknown may be advertising it, so leave the condition as it is.
        if is_advertised.is_none() {
            return Verdict {
                reason: self.reported,
                is_served: None,
            };
        }
        // Nothing serves the address. Unless a speaker has said why, a session or a speaker must be missing.
        if self.has_bgp && !self.has_layer2 {
            return unserved(speakers_reason.unwrap_or(Unannounced::NoBGPSession));
        }
        unserved(speakers_reason.unwrap_or(Unannounced::NoSpeaker))
    }

    /// Whether a node advertises the address by BGP. Of several reasons why not, the first of these is returned: the
    /// configuration, the speaker, its session, and the node's eligibility.
    fn route(&self, node: &Node) -> Result<(), Reason> {
        use Withheld::{NoAdvertisement, NodeNotSelected, NodeUnknown};
        if node.plan == Plan::Sent {
            return Ok(());
        }
        if !self.has_bgp {
            return Err(Reason::NoAdvertisement);
        }
        let Some(has_session) = node.has_session else {
            return Err(Reason::Unknown);
        };
        match node.plan {
            Plan::Withheld(NodeNotSelected | NoAdvertisement) => return Err(Reason::NodeNotSelected),
            Plan::Withheld(NodeUnknown) => return Err(Reason::NodeUnknown),
            _ => {}
        }
        if let Some(outage) = node.outage {
            return Err(outage);
        }
        if !has_session || node.plan == Plan::Unsent {
            return Err(Reason::NoBGPSession);
        }
        if let Plan::Withheld(withheld) = node.plan {
            return Err(withheld.reason());
        }
        // The plan is unknown, so rely on what the speakers report.
        match self.reported_about_bgp() {
            Some(reported) => Err(reported.reason()),
            None => Ok(()),
        }
    }

    /// The claim's reason, if it implies that no node advertises the address by BGP.
    ///
    /// A claim has one reason, even if its address uses both layer 2 and BGP. By convention, `NoLocalEndpoint` and
    /// `NoEligibleNode` then apply to both, and any other reason only to layer 2. The speakers follow that convention
    /// in [`crate::bgp::plan::Planner::combined_reason`].
    fn reported_about_bgp(&self) -> Option<Unannounced> {
        let reason = self.reported?;
        let is_bgp_speaker_down = reason == Unannounced::SpeakerDown && !self.has_layer2;
        (reason.covers_bgp() || is_bgp_speaker_down).then_some(reason)
    }
}

impl Role {
    /// The name that the plugin prints: the role's name, or a reason code.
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

#[cfg(test)]
mod tests {
    use super::*;

    fn all_addresses() -> impl Iterator<Item = Address> {
        let reasons = Unannounced::ALL.iter().copied().map(Some).chain([None]);
        reasons.flat_map(|reported| {
            (0..16).map(move |bits| Address {
                has_layer2: bits & 1 != 0,
                has_bgp: bits & 2 != 0,
                is_external: bits & 4 != 0,
                is_in_use: bits & 8 != 0,
                reported,
            })
        })
    }

    #[test]
    fn the_overall_verdict_is_that_of_a_cluster_with_one_node() {
        for address in all_addresses() {
            for owner in [Owner::Absent, Owner::Working, Owner::Down] {
                for has_session in [None, Some(false), Some(true)] {
                    let node = Node {
                        is_owner: owner != Owner::Absent,
                        outage: (owner == Owner::Down).then_some(Reason::SpeakerDown),
                        has_session,
                        ..Node::default()
                    };
                    assert_eq!(
                        address.overall_verdict(owner, has_session),
                        address.verdict(&[node]),
                        "{address:?}, {node:?}"
                    );
                }
            }
        }
    }
}
