//! The messages that speakers exchange about ownership.
//!
//! Each fits in one datagram and is useful on its own, because any may be lost, duplicated or reordered. The
//! encrypted envelope identifies the sender and its instance. `codec.rs` defines the wire format.
//!
//! Some released names use older terms: *floors* are the highest known epochs, and *facts* are the cluster state.
//!
//! [Glossary](crate::glossary): check, digest, epoch, node profile, ownership record.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::k8s::node::Boot;
use crate::net::interface::{IfIndex, Interface, Links, MacAddress};
use crate::net::subnet::is_link_local;
use crate::placement::record::Epoch;
use crate::placement::table::{Changes, Version, address_size, varint_size};
use crate::reason::MoveReason;

/// The maximum size of a message's variable part. With the fixed part and the envelope, it fits the minimum IPv6
/// MTU of 1,280 bytes.
pub(crate) const BUDGET: usize = 1_100;

/// A message between two speakers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Message {
    /// The versions published and received. Sent every 400 ms, and to acknowledge a push.
    Digest(Digest),
    /// Requests everything after these versions.
    Have(Have),
    /// The sender's profile.
    Profile(Profile),
    /// Changes of the sender's table.
    Changes(Changes),
    /// Asks for the highest epochs of the addresses after this one.
    FloorsWanted {
        /// The last address that the sender has; `None` asks for the first.
        after: Option<IpAddr>,
    },
    /// Answers [`Message::FloorsWanted`].
    Floors(EpochsPage),
    /// Tells an owner that its epochs are below these.
    HigherFloors(Vec<HighestEpoch>),
    /// Offers VIPs to the receiver.
    Offers(Vec<Offer>),
    /// Refuses offers of the receiver.
    Refusals(Vec<Refusal>),
    /// The sender is exiting, and its remaining VIPs are unowned.
    Leave {
        /// The last version of its table.
        table: Version,
    },
    /// Requests cluster state, because the sender cannot reach the API server.
    FactsWanted(StateRequest),
    /// A part of the sender's cluster state.
    Facts(StatePart),
    /// A digest that requests one in return.
    Ask(Digest),
    /// A check of one of the receiver's VIPs got no reply, or a reply from another host.
    Checked(Checked),
    /// The sender's VIPs that clients resolved recently.
    InDemand(Vec<IpAddr>),
}

/// The result of a failed check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Checked {
    /// The VIP.
    pub vip: IpAddr,
    /// The epoch of the owner's record at that time.
    pub epoch: Epoch,
    /// The host that replied, if any.
    pub answered_by: Option<MacAddress>,
    /// The host is a Node, possibly without a speaker.
    pub is_node: bool,
}

/// The versions that the sender has published and received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Digest {
    /// The sender's profile.
    pub profile: Version,
    /// The sender's table.
    pub table: Version,
    /// The versions received from the recipient.
    pub have: Have,
}

/// The versions of the recipient's state that the sender has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Have {
    /// The instance of the recipient that published them.
    pub boot: Boot,
    /// The receiver's profile.
    pub profile: Version,
    /// The receiver's table.
    pub table: Version,
}

/// The data that peers need to rank a speaker as a candidate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Profile {
    /// Increases with each change.
    pub version: Version,
    /// The lifecycle stage.
    pub stage: Stage,
    /// The speaker's own API watches work, including EndpointSlices if it needs them.
    pub follows_api: bool,
    /// The node's service proxy fails the health check.
    pub is_proxy_unhealthy: bool,
    /// As many of the node's usable interfaces as fit in a message. The speaker itself uses all of them.
    pub interfaces: Vec<Interface>,
}

/// The lifecycle stage of a speaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Stage {
    /// Waiting for cluster state.
    Starting,
    /// Waiting for its peers' records and epochs.
    Syncing,
    /// Announcing and taking VIPs.
    Ready,
    /// Handing over before exit.
    Draining,
}

/// The highest known epoch of a VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct HighestEpoch {
    /// The VIP.
    pub vip: IpAddr,
    /// The highest epoch that was seen.
    pub epoch: Epoch,
    /// If an owner has seen the claim deleted, the claim's last `resourceVersion`; otherwise 0. It lets a peer
    /// recognize that its copy of the claim is stale.
    pub gone_version: u64,
}

/// The highest epochs after an address, as many as fit into one message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct EpochsPage {
    /// The address after which this page starts.
    pub after: Option<IpAddr>,
    /// The highest known epochs of the next addresses.
    pub floors: Vec<HighestEpoch>,
    /// Whether more pages exist.
    pub rest: Rest,
}

/// Whether more pages of epochs exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Rest {
    /// This is the last page.
    None,
    /// The next page follows without a request.
    Follows,
    /// The next page must be requested.
    Waits,
}

/// An owner asks the receiver to take a VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Offer {
    /// The VIP.
    pub vip: IpAddr,
    /// The epoch at which to take it.
    pub epoch: Epoch,
    /// Why it moves.
    pub reason: MoveReason,
}

/// A target declines an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Refusal {
    /// The VIP.
    pub vip: IpAddr,
    /// The epoch of the offer.
    pub epoch: Epoch,
}

/// Requests parts of the receiver's cluster state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct StateRequest {
    /// The revision that the sender has or is downloading.
    pub revision: Option<u64>,
    /// The index of the first part wanted. One request gets up to 16 parts.
    /// Part 0 always comes from the latest revision.
    pub part: u32,
}

/// A part of the sender's cluster state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct StatePart {
    /// A hash of the state, independent of the sender.
    pub revision: u64,
    /// The index of this part.
    pub part: u32,
    /// The number of parts; 0 if the receiver already has this revision.
    pub parts: u32,
    /// The bytes.
    pub bytes: Vec<u8>,
}

impl Profile {
    /// The published links. Subnets of links that are down are not published.
    pub(crate) fn links(&self) -> Links<'_> {
        Links {
            usable: &self.interfaces,
            away: &[],
        }
    }

    /// The interface on which an address is configured.
    pub(crate) fn link_with(&self, address: IpAddr) -> Option<&Interface> {
        let mut interfaces = self.interfaces.iter();
        interfaces.find(|interface| interface.addresses.contains(&address.into()))
    }

    /// Reduces interfaces to their subnets. If they exceed one message, those that announce no VIP are dropped
    /// first. Any remaining space holds their own addresses, for conflict detection.
    pub(crate) fn published_interfaces<'a, 'b>(
        interfaces: impl IntoIterator<Item = &'a Interface>,
        announcing: impl FnOnce() -> &'b BTreeSet<IfIndex>,
    ) -> Vec<Interface> {
        let originals: Vec<_> = interfaces.into_iter().collect();
        let mut published: Vec<_> = originals.iter().copied().map(with_subnets_only).collect();
        published.sort_by_key(|interface| interface.index);
        if published.iter().map(wire_size).sum::<usize>() > BUDGET {
            let announcing = announcing();
            // Move the announcing interfaces to the front (`false` sorts first), where they are kept.
            published.sort_by_key(|interface| !announcing.contains(&interface.index));
            keep_within_budget(&mut published);
        }
        add_own_addresses(&mut published, &originals);
        published
    }
}

/// A copy of an interface whose addresses are replaced by their subnets. Host prefixes (/32 and /128) are left out.
fn with_subnets_only(interface: &Interface) -> Interface {
    let mut subnets: BTreeSet<_> = interface
        .addresses
        .iter()
        .filter(|address| address.prefix_len() < address.max_prefix_len())
        .map(IpNet::trunc)
        .collect();
    let is_v6 = |subnet: &IpNet| subnet.addr().is_ipv6();
    if !subnets.iter().any(is_v6) {
        // One host prefix is kept to tell the peers that the interface has IPv6.
        subnets.extend(interface.addresses.iter().copied().find(is_v6));
    }
    Interface {
        addresses: subnets.into_iter().collect(),
        ..interface.clone()
    }
}

/// Drops each interface that does not fit in a message together with the ones kept before it.
fn keep_within_budget(interfaces: &mut Vec<Interface>) {
    let mut remaining = BUDGET;
    interfaces.retain(|interface| {
        let size = wire_size(interface);
        if size > remaining {
            return false;
        }
        remaining -= size;
        true
    });
}

/// Adds as many of the original interfaces' addresses as fit, as host prefixes.
fn add_own_addresses(published: &mut [Interface], originals: &[&Interface]) {
    let mut size: usize = published.iter().map(wire_size).sum();
    for interface in published {
        let same = originals
            .iter()
            .filter(|original| original.index == interface.index);
        let own = same.flat_map(|original| &original.addresses).map(IpNet::addr);
        for address in own.filter(|address| !is_link_local(*address)) {
            size += address_size(address) + 1;
            if size > BUDGET {
                return;
            }
            interface.addresses.push(address.into());
        }
    }
}

/// An upper bound of an interface's size on the wire.
fn wire_size(interface: &Interface) -> usize {
    let subnets = interface.addresses.iter();
    // The fixed 15 bytes are the index (5), the MAC address (6) and four lengths. Each port adds a MAC address, each
    // subnet its address and a prefix length, and each default route one byte.
    15 + interface.name.len()
        + 6 * interface.port_macs.len()
        + subnets
            .map(|subnet| address_size(subnet.addr()) + 1)
            .sum::<usize>()
        + interface.default_routes.len()
}

impl EpochsPage {
    /// The address after which the next page starts.
    pub(crate) fn end(&self) -> Option<IpAddr> {
        self.floors.last().map(|highest| highest.vip).or(self.after)
    }
}

/// Takes as many items as fit in one message.
pub(crate) fn fill_message<T>(
    items: &mut Peekable<impl Iterator<Item = T>>,
    size: fn(&T) -> usize,
) -> Vec<T> {
    let mut total = 0;
    let mut fits = |item: &T| {
        total += size(item);
        total <= BUDGET
    };
    std::iter::from_fn(|| items.next_if(&mut fits)).collect()
}

impl HighestEpoch {
    pub(crate) fn wire_size(&self) -> usize {
        address_size(self.vip) + varint_size(self.epoch.0) + varint_size(self.gone_version)
    }
}

/// How many offers fit into one message. Each takes up to 28 bytes: 17 for the address, 10 for the epoch, 1 for the reason.
pub(crate) const OFFERS_PER_MESSAGE: usize = BUDGET / 28;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::address::Family;

    fn size(message: &Message) -> usize {
        message.encode().len()
    }

    fn vip() -> IpAddr {
        "2001:db8::ffff".parse().expect("a literal address")
    }

    #[test]
    fn profile_with_many_interfaces_fits_in_a_message() {
        let interfaces: Vec<_> = (0..500)
            .map(|index| Interface {
                index: IfIndex(u32::MAX - index),
                name: "fifteen-letters".to_owned(),
                mac: MacAddress([255; 6]),
                port_macs: vec![MacAddress([255; 6]); 2],
                addresses: vec!["2001:db8::1/64".parse().unwrap(), "192.0.2.1/24".parse().unwrap()],
                default_routes: Family::ALL.to_vec(),
            })
            .collect();
        let nowhere = BTreeSet::new();
        let published = Profile::published_interfaces(&interfaces, || &nowhere);
        assert!(published.len() >= 10, "only {} are published", published.len());
        let profile = Message::Profile(Profile {
            version: Version(u64::MAX),
            stage: Stage::Draining,
            follows_api: true,
            is_proxy_unhealthy: true,
            interfaces: published,
        });
        assert!(
            size(&profile) <= crate::membership::MAX_MESSAGE,
            "{} bytes",
            size(&profile)
        );
    }

    #[test]
    fn profile_prefers_announcing_interfaces_and_deduplicates_subnets() {
        let interfaces: Vec<_> = (1..=100)
            .map(|index| Interface {
                index: IfIndex(index),
                name: format!("eth{index}"),
                mac: MacAddress([2, 0, 0, 0, 0, 1]),
                port_macs: Vec::new(),
                addresses: (1..=99)
                    .map(|host| format!("192.0.2.{host}/24").parse().unwrap())
                    .collect(),
                default_routes: Vec::new(),
            })
            .collect();
        let announcing = BTreeSet::from([IfIndex(77)]);
        let published = Profile::published_interfaces(&interfaces, || &announcing);
        assert!(published.len() >= 30, "only {} are published", published.len());
        assert_eq!(published[0].index, IfIndex(77));
        let subnets: Vec<_> = crate::net::subnet::of_lans(&published[0].addresses).collect();
        assert_eq!(subnets, ["192.0.2.0/24".parse().unwrap()]);
        assert!(published.iter().map(wire_size).sum::<usize>() <= BUDGET);
    }

    #[test]
    fn full_offers_and_epoch_pages_fit_into_a_message() {
        let offer = Offer {
            vip: vip(),
            epoch: Epoch(u64::MAX),
            reason: MoveReason::FloorRaised,
        };
        let offers = Message::Offers(vec![offer; OFFERS_PER_MESSAGE]);
        assert!(
            size(&offers) <= crate::membership::MAX_MESSAGE,
            "{} bytes",
            size(&offers)
        );
        let highest = HighestEpoch {
            vip: vip(),
            epoch: Epoch(u64::MAX),
            gone_version: u64::MAX,
        };
        let [one, none] = [vec![highest], vec![]].map(|epochs| size(&Message::HigherFloors(epochs)));
        assert!(one - none <= highest.wire_size());
    }
}
