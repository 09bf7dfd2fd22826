//! The gossip messages of the address check, with which a speaker asks a peer to probe its VIPs.
//!
//! No message is acknowledged, because each is repeated or superseded in the next round of checks, 1.5 s later.
//!
//! [Glossary](crate::glossary): address check, prober.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::codec::{Wire, append, decode_exact, wire_types};
use crate::k8s::node::NodeName;
use crate::net::interface::{IfIndex, MacAddress};
use crate::ownership::Extension;

/// The ID of this gossip extension. See `docs/contributing/gossip.md`.
pub(crate) const EXTENSION: u32 = 4;

/// The probes, outcomes or checks that fit in a message.
pub(super) const PER_MESSAGE: usize = 12;

/// Marks the probe numbers of preflights. Those of the routine checks count up from zero.
pub(super) const PREFLIGHT_FLAG: u32 = 1 << 31;

/// The most connections of one probe.
pub(super) const MAX_CONNECTIONS: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    /// Asks the receiver to run probes, which are numbered from `first`.
    Probes { first: u32, probes: Vec<Probe> },
    /// Answers `Probes` with one outcome per probe, in the same order.
    Outcomes { first: u32, outcomes: Vec<Outcome> },
    /// Asks the receiver to answer one host's requests for a VIP for one round, although it is not the owner.
    StandIn {
        vip: IpAddr,
        link: IfIndex,
        prober: MacAddress,
    },
    /// The checks that fail through `node`. If `node` is the sender, it reports its own failures. If `node` is the
    /// receiver, the sender reminds it of failures that it may have forgotten in a restart.
    Failed { node: NodeName, checks: Vec<Check> },
}

/// One stage of one VIP's check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Check {
    pub(super) vip: IpAddr,
    pub(super) stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// ARP or NDP must resolve the VIP to the node.
    Resolve,
    /// TCP SYNs that are sent to the VIP through the node must be accepted.
    Connect,
}

/// What is probed and judged on its own: the stage `Resolve` of a VIP, or one port in the stage `Connect`. Peers learn
/// only the [`Check`] that it belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Subject {
    pub(super) vip: IpAddr,
    pub(super) stage: Stage,
    /// In the stage `Connect`, `None` marks a failure that a peer has remembered, until the VIP's ports are known.
    pub(super) port: Option<u16>,
}

impl Subject {
    pub(super) const fn stage(vip: IpAddr, stage: Stage) -> Self {
        Self {
            vip,
            stage,
            port: None,
        }
    }

    pub(super) const fn port(vip: IpAddr, port: u16) -> Self {
        Self {
            vip,
            stage: Stage::Connect,
            port: Some(port),
        }
    }

    /// All subjects of a VIP in the stage `Connect`.
    pub(super) const fn all_ports(vip: IpAddr) -> RangeInclusive<Self> {
        Self::stage(vip, Stage::Connect)..=Self::port(vip, u16::MAX)
    }
}

/// Connects to an address through a node or, without ports, resolves it to that node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Probe {
    /// The prober's link.
    pub(super) link: IfIndex,
    pub(super) address: IpAddr,
    /// The MAC address of the node that should answer or forward.
    pub(super) via: MacAddress,
    pub(super) ports: Vec<u16>,
    /// The number of connections to each port.
    pub(super) per_port: u8,
}

/// What the prober observed for one probe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Outcome {
    /// One answer for a resolution, or one per connection, port by port.
    pub(super) answers: Vec<Answer>,
    /// How many connections had no answer to their first SYN.
    pub(super) retried: u8,
    /// Another host that answered the resolution.
    pub(super) other: Option<MacAddress>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// Nothing came back.
    Silent,
    /// A SYN-ACK, or an ARP or NDP reply from the expected node.
    Accepted,
    /// A TCP reset or, in a preflight, a rejection by ICMP.
    Refused,
    /// The prober has no address to send from, its own SYN came back to it, or a firewall rejected the SYN by ICMP.
    Unknown,
}

// `struct X for Y` declares the wire layout `X` of the type `Y`, and conversions between them. Fields are encoded in order.
wire_types! {
    enum Data for Message {
        Probes { first: u32, probes: Vec<ProbeData> },
        Outcomes { first: u32, outcomes: Vec<OutcomeData> },
        StandIn { vip: IpAddr, link: u32, prober: [u8; 6] },
        Failed { node: String, checks: Vec<CheckData> },
    }
    struct CheckData for Check { vip: IpAddr, stage: StageData }
    enum StageData for Stage { Resolve, Connect }
    struct ProbeData for Probe { link: u32, address: IpAddr, via: [u8; 6], ports: Vec<u16>, per_port: u8 }
    struct OutcomeData for Outcome { answers: Vec<AnswerData>, retried: u8, other: Option<[u8; 6]> }
    enum AnswerData for Answer { Silent, Accepted, Refused, Unknown }
}

impl Probe {
    /// Whether the probe is an ARP or NDP request, rather than TCP connections.
    pub(super) const fn is_resolution(&self) -> bool {
        self.ports.is_empty()
    }
}

impl Message {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let data = &append(Vec::new(), &Data::from_internal(self));
        Extension { id: EXTENSION, data }.encode()
    }

    /// Decodes the extension's data.
    pub(crate) fn decode(data: &[u8]) -> Option<Self> {
        decode_exact(data).map(Data::into_internal)
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Answer, Check, IfIndex, MAX_CONNECTIONS, MacAddress, Message, Outcome, PER_MESSAGE, Probe, Stage,
    };
    use crate::placement::check_target::MAX_PORTS;

    fn messages(vip: &str, number: u32, [items, ports, answers]: [usize; 3]) -> [Message; 4] {
        let (vip, link, mac) = (vip.parse().unwrap(), IfIndex(number), MacAddress(*b"ABCDEF"));
        let probe = Probe {
            link,
            address: vip,
            via: mac,
            ports: vec![number as u16; ports],
            per_port: 2,
        };
        let answers =
            [Answer::Silent, Answer::Accepted, Answer::Refused, Answer::Unknown].repeat(answers / 4);
        let checks = vec![
            Check {
                vip,
                stage: Stage::Connect
            };
            items
        ];
        [
            Message::Probes {
                first: number,
                probes: vec![probe; items],
            },
            Message::Outcomes {
                first: number,
                outcomes: vec![
                    Outcome {
                        answers,
                        retried: 9,
                        other: Some(mac)
                    };
                    items
                ],
            },
            Message::StandIn {
                vip,
                link,
                prober: mac,
            },
            Message::Failed {
                node: "n".repeat(ports * ports).into(),
                checks,
            },
        ]
    }

    #[test]
    fn matches_golden_bytes() {
        let golden: [&[u8]; 4] = [
            b"\x7f\x04\0\x07\x01\x07\0\x0a\0\0\x09ABCDEF\x01\x07\x02",
            b"\x7f\x04\x01\x07\x01\x04\0\x01\x02\x03\x09\x01ABCDEF",
            b"\x7f\x04\x02\0\x0a\0\0\x09\x07ABCDEF",
            b"\x7f\x04\x03\x01n\x01\0\x0a\0\0\x09\x01",
        ];
        for (message, bytes) in messages("10.0.0.9", 7, [1, 1, 4]).into_iter().zip(golden) {
            assert_eq!(message.encode(), bytes);
            assert_eq!(Message::decode(&bytes[2..]), Some(message));
        }
    }

    #[test]
    fn the_longest_messages_fit() {
        for message in messages("2001:db8::9", u32::MAX, [PER_MESSAGE, MAX_PORTS, MAX_CONNECTIONS]) {
            assert!(message.encode().len() <= crate::membership::MAX_MESSAGE);
        }
    }
}
