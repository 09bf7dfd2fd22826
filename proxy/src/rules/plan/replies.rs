//! The marks and the policy routing that send replies to a pool's gateway.
//!
//! A request from outside marks its connection, and that marks the replies. Pods and the node reach a VIP by other
//! interfaces, so their traffic is not marked.
//!
//! A request on the gateway's link is marked too, so that a reverse path check finds that link. Its own lookup skips the
//! gateway's table, as does the reverse path check of a reply.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::rules::Statement::{ArrivesBy, Dispatch, ReplaceConnectionMark, ReplaceMark, RepliesTo};
use crate::rules::{Action, Chain, Key, MARK_MASK, Ruleset, Set, Statement, Value};
use crate::steering::Host;
use crate::steering::gateways::Exits;

/// The exit's number is added to each of these. A connection's mark selects no route, because some VPNs copy it to packets.
const PACKET_MARK: u32 = 0x1000;
const CONNECTION_MARK: u32 = 0x1300;
const TABLE: u32 = 0xfe00;

/// Added for a reply that arrives on the gateway's link, which must not be taken for a request.
const TURNS: u32 = 0x100;
const ROUTED_MASK: u32 = MARK_MASK & !TURNS;

/// A part of the node's policy routing. Each depends only on those before it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Entry {
    OnLink {
        table: u32,
        link: u32,
        subnet: IpNet,
    },
    Default {
        table: u32,
        link: u32,
        gateway: IpAddr,
    },
    /// The rule at which a skipping lookup continues.
    End,
    Skip {
        link: String,
        mark: u32,
        mask: u32,
    },
    Lookup {
        table: u32,
        mark: u32,
        mask: u32,
    },
    /// IPv4's reverse path check considers marks on this interface.
    SourceMarks(String),
}

pub(crate) fn ruleset(host: &Host, exits: &Exits<'_>) -> Ruleset {
    let mut ruleset = Ruleset::EMPTY;
    let requests = host
        .interfaces()
        .map(|link| vec![ArrivesBy(link.index), Dispatch(Set::Gateways)]);
    let requests = Vec::from_iter(requests);
    ruleset.chains.insert(Chain::MarkRequests, requests.clone());
    ruleset.chains.insert(Chain::MarkRequestsAgain, requests);
    for (&number, exit) in exits {
        let [packet, connection] = [PACKET_MARK, CONNECTION_MARK].map(|base| base + u32::from(number));
        let (own, link) = (Chain::Gateway(number), exit.link.index);
        for vip in &exit.vips {
            ruleset.insert(
                Set::Gateways,
                Key::Address(*vip),
                Value::Action(Action::Goto(own)),
            );
        }
        for (chain, rule) in [
            (own, vec![ReplaceConnectionMark(connection)]),
            (own, vec![ArrivesBy(link), ReplaceMark(packet)]),
            (
                Chain::MarkReplies,
                vec![
                    RepliesTo(connection),
                    ReplaceMark(packet),
                    ArrivesBy(link),
                    ReplaceMark(packet + TURNS),
                ],
            ),
            (
                Chain::MarkOwnReplies,
                vec![RepliesTo(connection), ReplaceMark(packet)],
            ),
            // A tunnel would route its outer packet by the mark.
            (
                Chain::Postrouting,
                vec![Statement::Marked(packet, ROUTED_MASK), ReplaceMark(0)],
            ),
        ] {
            ruleset.chains.entry(chain).or_default().push(rule);
        }
    }
    ruleset
}

/// `is_strict` tells whether an interface has strict `rp_filter`.
pub(crate) fn routing(exits: &Exits<'_>, is_strict: impl Fn(&str) -> bool) -> BTreeSet<Entry> {
    let mut entries = BTreeSet::new();
    for (&number, exit) in exits {
        let [mark, table] = [PACKET_MARK, TABLE].map(|base| base + u32::from(number));
        let (link, name, gateway) = (exit.link.index, &exit.link.name, exit.gateway);
        let subnets = exit.link.addresses.iter().map(IpNet::trunc);
        entries.extend(subnets.map(|subnet| Entry::OnLink { table, link, subnet }));
        entries.extend([
            Entry::Default { table, link, gateway },
            Entry::End,
            Entry::Skip {
                link: name.clone(),
                mark,
                mask: MARK_MASK,
            },
            Entry::Lookup {
                table,
                mark,
                mask: ROUTED_MASK,
            },
        ]);
        entries.extend((gateway.is_ipv4() && is_strict(name)).then(|| Entry::SourceMarks(name.clone())));
    }
    entries
}
