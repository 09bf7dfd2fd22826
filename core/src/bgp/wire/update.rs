//! Writes UPDATE messages (RFC 4271, section 4.3). IPv6 routes use the multiprotocol attributes (RFC 4760, RFC 2545).

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use netgauze_bgp_pkt::BgpMessage;
use netgauze_bgp_pkt::community::{Community as StandardCommunity, LargeCommunity};
use netgauze_bgp_pkt::nlri::{Ipv4Unicast, Ipv4UnicastAddress, Ipv6Unicast, Ipv6UnicastAddress};
use netgauze_bgp_pkt::path_attribute::{
    As2PathSegment, As4Path, As4PathSegment, AsPath, AsPathSegmentType, Communities, LargeCommunities,
    LocalPreference, MpReach, MpUnreach, MultiExitDiscriminator, NextHop, Origin, PathAttribute,
    PathAttributeValue as Value,
};
use netgauze_bgp_pkt::update::BgpUpdateMessage;
use netgauze_parse_utils::WritablePdu;

use super::{AS_TRANS, MAX_MESSAGE, write};
use crate::bgp::routes::{Attributes, Community, MAX_COMMUNITIES};
use crate::net::address::Family;

const DEFAULT_LOCAL_PREFERENCE: u32 = 100;

/// What an UPDATE does with its prefixes.
#[derive(Debug)]
pub(crate) enum Action {
    Announce(Arc<Attributes>),
    /// Without prefixes, this is the End-of-RIB marker (RFC 4724, section 2).
    Withdraw(Family),
}

/// Writes UPDATEs as a session has negotiated them.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    pub(crate) families: BTreeSet<Family>,
    /// The node's AS number in an eBGP session. In an iBGP session, the path is empty.
    pub(crate) path: Option<u32>,
    pub(crate) has_four_octet_as: bool,
}

impl Encoder {
    /// Whether the session can carry a route. One that fits no message is not advertised (RFC 4271, section 9.2).
    pub(crate) fn carries(&self, prefix: &IpNet, attributes: &Attributes) -> bool {
        let family = Family::of(prefix.addr());
        self.families.contains(&family)
            && Family::of(attributes.next_hop) == family
            && attributes.communities.len() <= MAX_COMMUNITIES
            && (ipv4(prefix).is_some() || ipv6(prefix).is_some())
    }

    /// Appends one UPDATE, and removes the prefixes that fit into it from the front of `prefixes`.
    pub(crate) fn write(&self, action: &Action, prefixes: &mut VecDeque<IpNet>, out: &mut Vec<u8>) {
        let mut length = self.message(action, &[]).len();
        let mut count = 0;
        for prefix in &*prefixes {
            // A prefix takes one byte for its length, and then only its significant bytes.
            length += 1 + usize::from(prefix.prefix_len().div_ceil(8));
            if length > MAX_MESSAGE {
                break;
            }
            count += 1;
        }
        let taken: Vec<_> = prefixes.drain(..count).collect();
        write(&self.message(action, &taken), out);
    }

    fn message(&self, action: &Action, prefixes: &[IpNet]) -> BgpMessage {
        let v4: Vec<_> = prefixes.iter().filter_map(ipv4).collect();
        let v6: Box<[_]> = prefixes.iter().filter_map(ipv6).collect();
        let (withdrawn, values, announced) = match action {
            Action::Announce(attributes) => (Vec::new(), self.values(attributes, v6), v4),
            Action::Withdraw(Family::V4) => (v4, Vec::new(), Vec::new()),
            Action::Withdraw(Family::V6) => {
                let value = Value::MpUnreach(MpUnreach::Ipv6Unicast { nlri: v6 });
                (Vec::new(), vec![value], Vec::new())
            }
        };
        let attributes: Vec<_> = values.into_iter().filter_map(with_flags).collect();
        BgpMessage::Update(BgpUpdateMessage::new(withdrawn, attributes, announced))
    }

    /// The path attributes in ascending order of type, except that `MP_REACH_NLRI` is first (RFC 7606, section 5.1).
    fn values(&self, attributes: &Attributes, v6: Box<[Ipv6UnicastAddress]>) -> Vec<Value> {
        let (next_hop, reach) = match attributes.next_hop {
            IpAddr::V4(address) => (Some(NextHop::new(address)), None),
            IpAddr::V6(address) => {
                let reach = MpReach::Ipv6Unicast {
                    next_hop_global: address,
                    next_hop_local: attributes.link_local,
                    nlri: v6,
                };
                (None, Some(reach))
            }
        };
        let (path, as4_path) = self.paths();
        let metric = attributes.metric.map(MultiExitDiscriminator::new);
        // A route of last resort gets the worst `ORIGIN` and `LOCAL_PREF`, so that the router prefers any other.
        let (origin, preference) = if attributes.is_last_resort {
            (Origin::Incomplete, 0)
        } else {
            let preference = attributes.local_preference.unwrap_or(DEFAULT_LOCAL_PREFERENCE);
            (Origin::IGP, preference)
        };
        let is_ibgp = self.path.is_none();
        let preference = is_ibgp.then_some(LocalPreference::new(preference));
        let mut standard = Vec::new();
        let mut large = Vec::new();
        for community in &attributes.communities {
            match *community {
                Community::Standard(value) => standard.push(StandardCommunity::new(value)),
                Community::Large(asn, first, second) => large.push(LargeCommunity::new(asn, first, second)),
            }
        }
        let values = [
            reach.map(Value::MpReach),
            Some(Value::Origin(origin)),
            Some(Value::AsPath(path)),
            next_hop.map(Value::NextHop),
            metric.map(Value::MultiExitDiscriminator),
            preference.map(Value::LocalPreference),
            (!standard.is_empty()).then(|| Value::Communities(Communities::new(standard))),
            as4_path.map(Value::As4Path),
            (!large.is_empty()).then(|| Value::LargeCommunities(LargeCommunities::new(large))),
        ];
        values.into_iter().flatten().collect()
    }

    /// `AS_PATH`, and `AS4_PATH` if the AS number is too large for the router (RFC 6793, section 4.2.2).
    fn paths(&self) -> (AsPath, Option<As4Path>) {
        let Some(asn) = self.path else {
            return (AsPath::As4PathSegments(Box::default()), None);
        };
        let wide = vec![As4PathSegment::new(AsPathSegmentType::AsSequence, vec![asn])];
        if self.has_four_octet_as {
            return (AsPath::as4_path_segments(wide), None);
        }
        let (asn, as4_path) = match u16::try_from(asn) {
            Ok(asn) => (asn, None),
            Err(_) => (AS_TRANS, Some(As4Path::new(wide))),
        };
        let narrow = vec![As2PathSegment::new(AsPathSegmentType::AsSequence, vec![asn])];
        (AsPath::as2_path_segments(narrow), as4_path)
    }
}

/// Adds the flags that the attribute's type requires. Never `None` in practice, since the library rejects only wrong
/// flags.
fn with_flags(value: Value) -> Option<PathAttribute> {
    let is_extended = match &value {
        Value::MpReach(_) | Value::MpUnreach(_) => true,
        Value::Communities(list) => size_of::<u32>() * list.communities().len() > 255,
        Value::LargeCommunities(list) => size_of::<[u32; 3]>() * list.communities().len() > 255,
        _ => false,
    };
    let is_optional = value.can_be_optional() == Some(true);
    let is_transitive = value.can_be_transitive() == Some(true);
    PathAttribute::from(is_optional, is_transitive, false, is_extended, value).ok()
}

fn ipv4(prefix: &IpNet) -> Option<Ipv4UnicastAddress> {
    let IpNet::V4(prefix) = prefix else { return None };
    Some(Ipv4UnicastAddress::new(
        None,
        Ipv4Unicast::from_net(*prefix).ok()?,
    ))
}

fn ipv6(prefix: &IpNet) -> Option<Ipv6UnicastAddress> {
    let IpNet::V6(prefix) = prefix else { return None };
    Some(Ipv6UnicastAddress::new(
        None,
        Ipv6Unicast::from_net(*prefix).ok()?,
    ))
}
