//! The binary layout of the nftables sets: encodes declarations and elements, and decodes the elements that rules add.
//!
//! [`Set`] says what each set is for. A key concatenates packet fields, each padded to four bytes. A *frontend* is a
//! VIP, a protocol and a port. Two parts of a key do not come from the packet's headers:
//!
//! - `Field::Number` is one of `count` numbers from `first`, chosen at random. With a count of 1, it is a constant.
//! - `Operand::Priority` is the packet's priority, which the rules use as a variable for the ID of a selected node.

use std::net::{IpAddr, SocketAddr};

use ferrolb_runtime::netfilter::set_types;
use ferrolb_runtime::netfilter::{Family, Field, Operand, octets};
use netlink_packet_netfilter::nftables::{
    self, DataAttribute, SetAttribute, SetDescription, SetElementAttribute, SetFlags, VerdictAttribute,
};

use crate::backend::probe::Checkpoint;
use crate::rules::{Action, Key, Set, Value};
use crate::steering::ids::node_id;
use crate::steering::{Flow, Frontend, Protocol, Subject};

/// The fields of a reply that form its client's key in [`Set::Served`].
pub(super) const SERVED_FIELDS: [Field; 4] = [
    Field::Destination,
    Field::Source,
    Field::Protocol,
    Field::SourcePort,
];

/// The fields of a reply that form its flow's key, in which the client comes first.
pub(super) const REPLY_FIELDS: [Field; 5] = [
    Field::Destination,
    Field::DestinationPort,
    Field::Source,
    Field::Protocol,
    Field::SourcePort,
];

/// The key in [`Set::Results`]: a probe's ID and a checkpoint. The ID is the probe's source port, and so the
/// destination port of its reply.
pub(super) const fn result_fields(checkpoint: Checkpoint) -> [Field; 2] {
    let id = match checkpoint {
        Checkpoint::Replied | Checkpoint::Answered | Checkpoint::Refused => Field::DestinationPort,
        Checkpoint::Returned | Checkpoint::AckReturned | Checkpoint::Delivered | Checkpoint::Untracked => {
            Field::SourcePort
        }
    };
    [id, constant(checkpoint as u32)]
}

const fn constant(value: u32) -> Field {
    Field::Number {
        first: value,
        count: 1,
    }
}

/// The key in [`Set::Endpoints`]: the packet's frontend, and a random one of its `count` local endpoints.
pub(super) const fn slot_fields(count: u32) -> [Field; 4] {
    [
        Field::Destination,
        Field::Protocol,
        Field::DestinationPort,
        Field::Number { first: 0, count },
    ]
}

/// The key in [`Set::Bindings`]: a client with session affinity, and the ID of its pod.
pub(super) const fn binding_fields(pod: u32) -> [Field; 2] {
    [Field::Source, constant(pod)]
}

/// The key in [`Set::Clients`]: two 32-bit hashes of the client's address, with seeds derived from the Service's ID.
pub(super) const fn client_key(service: u32) -> [Operand; 2] {
    [
        digest(&[Field::Source], service),
        digest(&[Field::Source], !service),
    ]
}

const fn digest(fields: &'static [Field], seed: u32) -> Operand {
    let modulus = u32::MAX;
    Operand::Hash {
        fields,
        seed,
        modulus,
    }
}

/// The key of a node in [`Set::Heartbeats`], which lists the nodes that have recently sent a proxy heartbeat.
pub(super) fn heartbeat_fields(node: IpAddr) -> [Field; 1] {
    [constant(node_id(node))]
}

/// The key of a full set in [`Set::Overflows`]: its position in [`Set::BOUNDED`].
pub(super) fn overflow_fields(set: Set) -> [Field; 1] {
    let position = Set::BOUNDED.iter().take_while(|other| **other != set).count();
    [constant(position as u32)]
}

/// The parts of a set's key. Where a key depends on an argument, the value here is a placeholder that gives the type.
pub(super) fn key(set: Set) -> Vec<Operand> {
    const FRONTEND: &[Field] = &[Field::Destination, Field::Protocol, Field::DestinationPort];
    match set {
        Set::Permit(_) | Set::Strays => Operand::all(&[Field::Interface]),
        Set::Exits => Operand::all(&[Field::OutputInterface]),
        Set::Ids | Set::Checkers => Operand::all(&[Field::Source]),
        Set::Nodes | Set::Live | Set::Awaited => vec![Operand::Priority],
        Set::Senders => vec![Operand::SourceMac],
        Set::Vips | Set::Routed | Set::VipSearches | Set::Gateways => Operand::all(&[Field::Destination]),
        Set::Frontends
        | Set::Dns
        | Set::Hosted
        | Set::Masqueraded
        | Set::Fallbacks
        | Set::OnlyPods
        | Set::Firewalls
        | Set::Affinities
        | Set::Groups
        | Set::Searches
        | Set::Audiences
        | Set::Pickers => Operand::all(FRONTEND),
        Set::TrackingNodes | Set::Bindable => [Operand::all(FRONTEND), vec![Operand::Priority]].concat(),
        Set::Heartbeats | Set::Overflows => Operand::all(&[constant(0)]),
        Set::Endpoints => Operand::all(&slot_fields(1)),
        Set::Bindings => Operand::all(&binding_fields(0)),
        Set::Clients => client_key(0).into(),
        // The key of a map that rules change must fit 16 bytes, or `nft` 1.0.6 crashes on a saved copy of the rule. A
        // whole flow is longer, so its addresses and protocol are hashed.
        Set::Connections | Set::Recent => vec![
            digest(&[Field::Source, Field::Destination, Field::Protocol], 1),
            Operand::Field(Field::SourcePort),
            Operand::Field(Field::DestinationPort),
        ],
        Set::Sessions
        | Set::Throttled
        | Set::Diverted
        | Set::Trials
        | Set::Attempts
        | Set::Retries
        | Set::Refusals => Operand::all(&[&[Field::Source, Field::SourcePort], FRONTEND].concat()),
        Set::MasqueradedClients | Set::FallbackClients | Set::Served => {
            Operand::all(&[&[Field::Source], FRONTEND].concat())
        }
        Set::Results => Operand::all(&result_fields(Checkpoint::Returned)),
    }
}

/// The attributes that create a set or map.
pub(super) fn declaration(family: Family, set: Set) -> Vec<SetAttribute> {
    let value = match set {
        Set::Endpoints => Operand::all(&[Field::Destination, Field::DestinationPort]),
        _ if set.has_nodes() => vec![Operand::Priority],
        _ => Vec::new(),
    };
    let has_actions = matches!(
        set,
        Set::Nodes
            | Set::Firewalls
            | Set::Affinities
            | Set::Groups
            | Set::Searches
            | Set::VipSearches
            | Set::Gateways
            | Set::Audiences
            | Set::Pickers
    );
    let mut flags = SetFlags::empty();
    flags.set(SetFlags::Map, has_actions || !value.is_empty());
    // The proxy fills a planned set. The rules fill the others, with elements that expire.
    flags.set(SetFlags::Timeout, set.timeout().is_some() || !set.is_planned());
    flags.set(SetFlags::Eval, !set.is_planned());
    let mut attributes = set_types::declaration_with_value(family, set.to_string(), &key(set), &value);
    attributes.push(SetAttribute::Flags(flags));
    if has_actions {
        attributes.push(SetAttribute::DataType(libc::NFT_DATA_VERDICT));
    }
    if let Some(capacity) = set.capacity() {
        attributes.push(SetAttribute::Description(vec![SetDescription::Size(capacity)]));
    }
    if let Some(timeout) = set.timeout() {
        attributes.push(SetAttribute::Timeout(timeout.as_millis() as u64));
    }
    attributes
}

pub(super) fn element(key: &Key, value: &Value) -> Vec<SetElementAttribute> {
    let key = match *key {
        Key::Number(number) => number.to_ne_bytes().into(),
        Key::Address(address) => octets(address),
        Key::Frontend(at) => frontend(at),
        Key::Slot(at, slot) => concatenate(&[&frontend(at), &slot.to_ne_bytes()]),
        Key::Client(subject) => concatenate(&[&octets(subject.client), &frontend(subject.frontend)]),
    };
    let data = match *value {
        Value::None => None,
        Value::Action(code) => Some(action(code)),
        Value::Node(node) => Some(DataAttribute::Value(node_id(node).to_ne_bytes().into())),
        Value::Endpoint(to) => Some(DataAttribute::Value(concatenate(&[
            &octets(to.ip()),
            &to.port().to_be_bytes(),
        ]))),
    };
    let key = SetElementAttribute::Key(DataAttribute::Value(key));
    [key]
        .into_iter()
        .chain(data.map(SetElementAttribute::Data))
        .collect()
}

/// Decodes a key of [`Set::Bindings`] into the client's address and the pod's ID.
pub(super) fn binding(family: Family, key: &[u8]) -> Option<(IpAddr, u32)> {
    let client = family.address(key)?;
    let pod = u32::from_ne_bytes(*key.last_chunk()?);
    Some((client, pod))
}

/// Decodes a key of a set of flows.
pub(super) fn flow(family: Family, key: &[u8]) -> Option<Flow> {
    let (source, rest) = key.split_at_checked(Field::Source.bytes(family) as usize)?;
    let (source_port, rest) = rest.split_first_chunk::<4>()?;
    Some(Flow {
        frontend: parse_frontend(family, rest)?,
        client: SocketAddr::new(family.address(source)?, port(source_port)?),
    })
}

/// Decodes a key of [`Set::Served`].
pub(super) fn subject(family: Family, key: &[u8]) -> Option<Subject> {
    let (source, rest) = key.split_at_checked(Field::Source.bytes(family) as usize)?;
    Some(Subject {
        frontend: parse_frontend(family, rest)?,
        client: family.address(source)?,
    })
}

fn parse_frontend(family: Family, bytes: &[u8]) -> Option<Frontend> {
    let (vip, rest) = bytes.split_at_checked(Field::Destination.bytes(family) as usize)?;
    let ([protocol, ..], rest) = rest.split_first_chunk::<4>()?;
    let mut protocols = [Protocol::Tcp, Protocol::Udp].into_iter();
    Some(Frontend {
        vip: family.address(vip)?,
        protocol: protocols.find(|known| *known as u8 == *protocol)?,
        port: port(rest)?,
    })
}

/// Decodes a key of [`Set::Results`] into the probe's ID and the checkpoint.
pub(super) fn result(key: &[u8]) -> Option<(u16, Checkpoint)> {
    let number = u32::from_ne_bytes(*key.last_chunk()?);
    let checkpoint = Checkpoint::ALL
        .into_iter()
        .find(|known| *known as u32 == number)?;
    let id = port(key)?;
    Some((id, checkpoint))
}

fn port(bytes: &[u8]) -> Option<u16> {
    bytes.first_chunk().copied().map(u16::from_be_bytes)
}

/// Encodes an action as an nftables verdict.
pub(super) fn action(action: Action) -> DataAttribute {
    let (code, chain) = match action {
        Action::Accept => (nftables::Verdict::Other(libc::NF_ACCEPT as u32), None),
        Action::Drop => (nftables::Verdict::Other(libc::NF_DROP as u32), None),
        Action::Return => (nftables::Verdict::Return, None),
        Action::Jump(chain) => (nftables::Verdict::Jump, Some(chain)),
        Action::Goto(chain) => (nftables::Verdict::Goto, Some(chain)),
    };
    let chain = chain.map(|chain| VerdictAttribute::Chain(chain.to_string()));
    DataAttribute::Verdict([VerdictAttribute::Code(code)].into_iter().chain(chain).collect())
}

fn frontend(frontend: Frontend) -> Vec<u8> {
    concatenate(&[
        &octets(frontend.vip),
        &[frontend.protocol as u8],
        &frontend.port.to_be_bytes(),
    ])
}

/// Pads each part to whole registers.
fn concatenate(parts: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(32);
    for part in parts {
        bytes.extend_from_slice(part);
        bytes.resize(bytes.len().next_multiple_of(4), 0);
    }
    bytes
}
