//! Keeps FerroLB's routes and routing rules equal to a plan. They are those with its protocol number.

use std::collections::{BTreeMap, BTreeSet};
use std::{fs, io};

use ferrolb_core::net::address::Family;
use ipnet::IpNet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_DUMP, Parseable};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{RouteAttribute, RouteMessage, RouteProtocol, RouteScope, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

use super::rtnetlink::{Socket, address_family, encode};
use crate::rules::plan::replies::Entry;

const PROTOCOL: RouteProtocol = RouteProtocol::Other(251);

/// The rules' priorities, ahead of those of VPNs and of the main table.
const SKIP: u32 = 790;
const LOOKUP: u32 = 791;
const END: u32 = 792;

/// A rule without effect records that FerroLB turned `src_valid_mark` on, so that any later process can turn it off.
const SOURCE_MARKS: u32 = 793;

enum Message {
    Route(RouteMessage),
    Rule(RuleMessage),
}

pub(super) fn is_strict(link: &str) -> bool {
    setting(link, "rp_filter").max(setting("all", "rp_filter")) == 1
}

pub(super) fn exists(socket: &Socket, family: Family) -> bool {
    list(socket, address_family(family)).is_ok_and(|entries| !entries.is_empty())
}

/// Adds what is missing, and deletes the rest. Network managers and a link that goes down remove entries too.
pub(super) fn apply(socket: &Socket, family: Family, entries: &BTreeSet<Entry>) -> io::Result<()> {
    let family = address_family(family);
    let mut missing = BTreeMap::from_iter(entries.iter().map(|entry| (entry, Message::new(family, entry))));
    for present in list(socket, family)? {
        if missing
            .extract_if(.., |_, wanted| present.includes(wanted))
            .count()
            == 0
        {
            present.delete(socket)?;
        }
    }
    for entry in entries {
        let needs_marks = match entry {
            Entry::SourceMarks(link) if setting(link, "src_valid_mark") != 0 => continue,
            Entry::SourceMarks(link) => Some(link),
            _ => None,
        };
        match missing.get(entry) {
            Some(Message::Route(route)) => {
                socket.request(libc::RTM_NEWROUTE, NLM_F_CREATE, &encode(route))?;
            }
            Some(Message::Rule(rule)) => {
                socket.request(libc::RTM_NEWRULE, NLM_F_CREATE, &encode(rule))?;
            }
            None => {}
        }
        needs_marks.map_or(Ok(()), |link| socket.set_source_marks(link, true))?;
    }
    Ok(())
}

/// The routes come first, because a rule is harmless without them.
fn list(socket: &Socket, family: AddressFamily) -> io::Result<Vec<Message>> {
    let (mut route, mut rule) = (RouteMessage::default(), RuleMessage::default());
    (
        route.header.address_family,
        route.header.protocol,
        rule.header.family,
    ) = (family, PROTOCOL, family);
    let routes = socket.request(libc::RTM_GETROUTE, NLM_F_DUMP, &encode(&route))?;
    let routes = routes.iter().flat_map(|bytes| RouteMessage::parse(bytes));
    // Without IPv6, the kernel lists the other families instead.
    let routes = routes.filter(|it| (it.header.address_family, it.header.protocol) == (family, PROTOCOL));
    let rules = socket.request(libc::RTM_GETRULE, NLM_F_DUMP, &encode(&rule))?;
    let rules = rules.iter().flat_map(|bytes| RuleMessage::parse(bytes));
    let rules = rules.filter(|it| {
        it.header.family == family && it.attributes.contains(&RuleAttribute::Protocol(PROTOCOL))
    });
    Ok(routes
        .map(Message::Route)
        .chain(rules.map(Message::Rule))
        .collect())
}

impl Message {
    fn new(family: AddressFamily, entry: &Entry) -> Self {
        use RuleAttribute::{FwMark, FwMask, Goto, Iifname, Priority, Protocol, Table};

        let route = |(table, link), subnet: Option<IpNet>, target| {
            let mut route = RouteMessage::default();
            let header = &mut route.header;
            (header.address_family, header.protocol, header.kind) = (family, PROTOCOL, RouteType::Unicast);
            if let Some(subnet) = subnet {
                (header.destination_prefix_length, header.scope) = (subnet.prefix_len(), RouteScope::Link);
            }
            route.attributes = vec![RouteAttribute::Table(table), RouteAttribute::Oif(link), target];
            Self::Route(route)
        };
        let rule = |priority, action, attributes: &[RuleAttribute]| {
            let mut rule = RuleMessage::default();
            (rule.header.family, rule.header.action) = (family, action);
            rule.attributes = [&[Priority(priority), Protocol(PROTOCOL)], attributes].concat();
            Self::Rule(rule)
        };
        match entry.clone() {
            Entry::OnLink { table, link, subnet } => route(
                (table, link),
                Some(subnet),
                RouteAttribute::Destination(subnet.addr().into()),
            ),
            Entry::Default { table, link, gateway } => {
                route((table, link), None, RouteAttribute::Gateway(gateway.into()))
            }
            Entry::End => rule(END, RuleAction::Nop, &[]),
            Entry::Skip { link, mark, mask } => rule(
                SKIP,
                RuleAction::Goto,
                &[Iifname(link), FwMark(mark), FwMask(mask), Goto(END)],
            ),
            Entry::Lookup { table, mark, mask } => rule(
                LOOKUP,
                RuleAction::ToTable,
                &[FwMark(mark), FwMask(mask), Table(table)],
            ),
            Entry::SourceMarks(link) => rule(SOURCE_MARKS, RuleAction::Nop, &[Iifname(link)]),
        }
    }

    /// The kernel adds attributes with their defaults.
    fn includes(&self, wanted: &Self) -> bool {
        match (self, wanted) {
            (Self::Route(own), Self::Route(wanted)) => {
                own.header.destination_prefix_length == wanted.header.destination_prefix_length
                    && wanted.attributes.iter().all(|it| own.attributes.contains(it))
            }
            (Self::Rule(own), Self::Rule(wanted)) => {
                wanted.attributes.iter().all(|it| own.attributes.contains(it))
            }
            _ => false,
        }
    }

    fn delete(&self, socket: &Socket) -> io::Result<()> {
        let rule = match self {
            Self::Route(route) => return socket.request(libc::RTM_DELROUTE, 0, &encode(route)).map(drop),
            Self::Rule(rule) => rule,
        };
        for attribute in &rule.attributes {
            if let RuleAttribute::Iifname(link) = attribute
                && rule.attributes.contains(&RuleAttribute::Priority(SOURCE_MARKS))
                && setting(link, "src_valid_mark") != 0
            {
                socket.set_source_marks(link, false)?;
            }
        }
        socket.request(libc::RTM_DELRULE, 0, &encode(rule)).map(drop)
    }
}

/// 0 for an interface that is gone.
fn setting(link: &str, name: &str) -> u32 {
    let text = fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{link}/{name}"));
    text.ok()
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or_default()
}
