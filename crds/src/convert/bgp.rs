//! Validates and converts BGPPeers and BGPAdvertisements.
//!
//! The CRDs' rules reject the same mistakes, but files and objects stored under another schema have not passed them.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;
use std::time::Duration;

use ferrolb_core::bgp::config::{Advertisement, Bfd, DEFAULT_HOLD_TIME, PORT, Peer, Selection};
use ferrolb_core::bgp::routes::Community;
use ferrolb_core::k8s::selector::Selector;
use ferrolb_core::net::address::Family;
use ferrolb_core::util::quote::quote;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::ResourceExt;
use thiserror::Error;

use super::selector::selector;
use crate::bgp::schema::{AGGREGATE_OF_SELECTED, AS_TRANS};
use crate::bgp::{BGPAdvertisement, BGPAdvertisementSpec, BGPPeer, BGPPeerSpec, BfdSettings, IpFamily};

/// The first mistake in an object. The message names the object, the field, the value and the fix.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{kind} {name}: spec.{mistake}")]
pub struct Invalid {
    kind: &'static str,
    name: String,
    mistake: Mistake,
}

/// A field's path below `spec`, followed by its value and the fix.
type Mistake = String;

/// Converts a peer.
///
/// # Errors
/// If a field is invalid.
pub fn peer(object: &BGPPeer) -> Result<Peer, Invalid> {
    let name = object.name_any();
    let mut peer = peer_spec(&name, &object.spec).map_err(|mistake| Invalid {
        kind: "BGPPeer",
        name: quote(&name),
        mistake,
    })?;
    peer.labels.clone_from(object.labels());
    Ok(peer)
}

/// Converts an advertisement.
///
/// # Errors
/// If a field is invalid.
pub fn advertisement(object: &BGPAdvertisement) -> Result<Advertisement, Invalid> {
    let name = object.name_any();
    advertisement_spec(&name, &object.spec).map_err(|mistake| Invalid {
        kind: "BGPAdvertisement",
        name: quote(&name),
        mistake,
    })
}

/// The router's address and the next hops, which no pool may allocate. Mistakes in other fields do not matter.
pub fn peer_addresses(object: &BGPPeer) -> BTreeSet<IpAddr> {
    let texts = object.spec.next_hops.iter().chain([&object.spec.address]);
    texts.filter_map(|text| text.parse().ok()).collect()
}

fn peer_spec(name: &str, spec: &BGPPeerSpec) -> Result<Peer, Mistake> {
    let address = endpoint("address", &spec.address)?;
    let asn = as_number("asn", spec.asn)?;
    let local_asn = as_number("localASN", spec.local_asn)?;
    let mut peer = Peer::new(name, address, asn, local_asn);
    let port = within("port", spec.port, 1..=u16::MAX)?;
    peer.address.set_port(port.unwrap_or(PORT));
    if let Some(text) = &spec.source_address {
        peer.source_address = Some(source_address(text, address)?);
    }
    peer.router_id = spec.router_id.as_deref().map(router_id).transpose()?;
    let hold_time = within(
        "holdTimeSeconds",
        spec.hold_time_seconds.map(u64::from),
        3..=65_535,
    )?;
    peer.hold_time = hold_time.map_or(DEFAULT_HOLD_TIME, Duration::from_secs);
    let keepalive = spec.keepalive_seconds.map(u64::from);
    let keepalive = within("keepaliveSeconds", keepalive, 1..=peer.hold_time.as_secs() / 3)
        .map_err(|mistake| format!("{mistake}, a third of the hold time"))?;
    peer.keepalive = keepalive.map(Duration::from_secs);
    peer.node_selectors = selectors("nodeSelectors", &spec.node_selectors)?;
    peer.password_key = spec.password_key.as_deref().map(password_key).transpose()?;
    peer.is_multihop = spec.multihop;
    peer.has_med_failover = spec.med_failover.unwrap_or(spec.bfd.is_none());
    peer.has_graceful_restart = spec.graceful_restart != Some(false);
    if !spec.families.is_empty() {
        let family = |family: &IpFamily| match family {
            IpFamily::IPv4 => Family::V4,
            IpFamily::IPv6 => Family::V6,
        };
        peer.families = spec.families.iter().map(family).collect();
    }
    for (index, text) in spec.next_hops.iter().enumerate() {
        let next_hop = next_hop(&format!("nextHops[{index}]"), text, &peer)?;
        peer.next_hops.insert(next_hop);
    }
    peer.bfd = spec.bfd.as_ref().map(bfd).transpose()?;
    Ok(peer)
}

fn advertisement_spec(name: &str, spec: &BGPAdvertisementSpec) -> Result<Advertisement, Mistake> {
    let mut advertisement = Advertisement::new(name);
    advertisement.pools = selection(&spec.pools, selectors("poolSelectors", &spec.pool_selectors)?);
    advertisement.peers = selection(&spec.peers, selectors("peerSelectors", &spec.peer_selectors)?);
    advertisement.node_selectors = selectors("nodeSelectors", &spec.node_selectors)?;
    if let Some(length) = within("aggregationLength", spec.aggregation_length, 1..=32)? {
        advertisement.aggregation_length_v4 = length;
    }
    if let Some(length) = within("aggregationLengthV6", spec.aggregation_length_v6, 1..=128)? {
        advertisement.aggregation_length_v6 = length;
    }
    advertisement.service_selectors = selectors("serviceSelectors", &spec.service_selectors)?;
    let is_aggregated = advertisement.aggregation_length_v4 < 32 || advertisement.aggregation_length_v6 < 128;
    if is_aggregated && !spec.service_selectors.is_empty() {
        return Err(AGGREGATE_OF_SELECTED.to_owned());
    }
    advertisement.local_preference = spec.local_preference;
    for (index, text) in spec.communities.iter().enumerate() {
        let parsed = text.parse::<Community>();
        let community = parsed.map_err(|error| mistake(&format!("communities[{index}]"), text, error))?;
        advertisement.communities.insert(community);
    }
    Ok(advertisement)
}

fn bfd(settings: &BfdSettings) -> Result<Bfd, Mistake> {
    let mut bfd = Bfd::default();
    if let Some(millis) = within("bfd.receiveIntervalMs", settings.receive_interval_ms, 10..=60_000)? {
        bfd.receive_interval = Duration::from_millis(millis.into());
    }
    if let Some(millis) = within(
        "bfd.transmitIntervalMs",
        settings.transmit_interval_ms,
        10..=60_000,
    )? {
        bfd.transmit_interval = Duration::from_millis(millis.into());
    }
    if let Some(multiplier) = within("bfd.multiplier", settings.multiplier, 2..=255)? {
        bfd.multiplier = multiplier;
    }
    bfd.is_passive = settings.passive;
    bfd.minimum_ttl = within("bfd.minimumTTL", settings.minimum_ttl, 1..=255)?;
    Ok(bfd)
}

/// An address that a TCP connection can have without naming an interface.
fn endpoint(field: &str, text: &str) -> Result<IpAddr, Mistake> {
    let problem = match text.parse::<IpAddr>() {
        Ok(IpAddr::V6(v6)) if v6.is_unicast_link_local() => {
            "is link-local. Use a global or unique local address"
        }
        Ok(IpAddr::V6(v6)) if v6.to_ipv4_mapped().is_some() => "is IPv4-mapped. Write it as an IPv4 address",
        Ok(ip) if ip.is_unspecified() || ip.is_multicast() || ip == IpAddr::V4(Ipv4Addr::BROADCAST) => {
            "is not a unicast address. Use the address of one host"
        }
        Ok(ip) => return Ok(ip),
        Err(_) => "is not an IP address. Write one such as 192.168.1.1, without a prefix length or port",
    };
    Err(mistake(field, text, problem))
}

fn source_address(text: &str, router: IpAddr) -> Result<IpAddr, Mistake> {
    let address = endpoint("sourceAddress", text)?;
    let family = Family::of(router);
    if Family::of(address) == family {
        return Ok(address);
    }
    let problem = format!("cannot reach the router. Use an {} address", family.as_str());
    Err(mistake("sourceAddress", text, problem))
}

fn next_hop(field: &str, text: &str, peer: &Peer) -> Result<IpAddr, Mistake> {
    let address = endpoint(field, text)?;
    let problem = if address == peer.address.ip() {
        "is the router's address"
    } else if Some(address) == peer.source_address {
        "is the source address"
    } else if address.is_loopback() || matches!(address, IpAddr::V4(v4) if v4.is_link_local()) {
        "is a loopback or link-local address"
    } else {
        return Ok(address);
    };
    let problem =
        format!("{problem}. Use an unused address on the subnet that the nodes share with the router");
    Err(mistake(field, text, problem))
}

fn router_id(text: &str) -> Result<Ipv4Addr, Mistake> {
    let id = text.parse::<Ipv4Addr>().ok().filter(|id| !id.is_unspecified());
    let problem = "is not a BGP identifier. Write an IPv4 address other than 0.0.0.0, or omit the field";
    id.ok_or_else(|| mistake("routerID", text, problem))
}

fn password_key(text: &str) -> Result<String, Mistake> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_allowed) {
        return Ok(text.to_owned());
    }
    // Not quoted, because it may be the password itself.
    Err("passwordKey is not the key of a Secret. Use only letters, digits, '-', '.' and '_'".to_owned())
}

fn as_number(field: &str, number: u32) -> Result<u32, Mistake> {
    match number {
        0 | AS_TRANS => Err(format!(
            "{field} {number} is a reserved AS number. Use another, such as a private one from 64512 to 65534"
        )),
        _ => Ok(number),
    }
}

/// Checks that the value of an optional field is in range, and passes it through.
fn within<T>(field: &str, value: Option<T>, range: RangeInclusive<T>) -> Result<Option<T>, Mistake>
where
    T: Copy + Display + PartialOrd,
{
    match value {
        Some(value) if !range.contains(&value) => Err(format!(
            "{field} {value} is out of range. Use a number from {} to {}",
            range.start(),
            range.end()
        )),
        _ => Ok(value),
    }
}

fn selectors(field: &str, sources: &[LabelSelector]) -> Result<Vec<Selector>, Mistake> {
    let selectors: Vec<Selector> = sources.iter().map(selector).collect();
    match selectors.iter().position(|selector| !selector.is_valid()) {
        Some(index) => Err(format!(
            "{field}[{index}] has an invalid expression. Use In or NotIn with values, or Exists or DoesNotExist \
             without"
        )),
        None => Ok(selectors),
    }
}

fn selection(names: &[String], selectors: Vec<Selector>) -> Selection {
    let mut selection = Selection::default();
    selection.names.extend(names.iter().cloned());
    selection.selectors = selectors;
    selection
}

fn mistake(field: &str, text: &str, problem: impl Display) -> Mistake {
    format!("{field} {} {problem}", quote(text))
}

#[cfg(test)]
mod tests;
