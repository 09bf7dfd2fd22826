//! Keeps FerroLB's policy routing equal to a planned set of [`Entry`] values.
//!
//! The routes and `ip rule` entries send marked replies through a pool's gateway. They carry [`PROTOCOL`], by which
//! any later process recognizes them. The plan can also ask for *source marks* on an interface: the sysctl
//! `src_valid_mark`, which makes a strict reverse path filter take the packet's mark into account.

use std::collections::{BTreeMap, BTreeSet};
use std::{fs, io};

use ferrolb_core::net::address::Family;
use ipnet::IpNet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_DUMP, Parseable};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{
    RouteAttribute, RouteFlags, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage};

use super::rtnetlink::{Socket, address_family, encode};
use crate::rules::plan::replies::Entry;

const PROTOCOL: RouteProtocol = RouteProtocol::Other(251);

/// The priorities of the routing rules, ahead of the rules of VPNs and of the main table. A `LOOKUP` rule selects a
/// gateway's table by the packet's mark, and a `SKIP` rule jumps over the lookups to `END`.
const SKIP: u32 = 790;
const LOOKUP: u32 = 791;
const END: u32 = 792;

/// The priority of a no-op rule that records that FerroLB turned `src_valid_mark` on for an interface, so that a later
/// process can turn it off.
const SOURCE_MARKS: u32 = 793;

/// A route or a routing rule, in its netlink form.
enum Message {
    Route(RouteMessage),
    Rule(RuleMessage),
}

/// Whether an interface has a strict reverse path filter.
pub(super) fn is_strict(link: &str) -> bool {
    setting(link, "rp_filter").max(setting("all", "rp_filter")) == 1
}

/// The policy routing of one IP family. It needs regular repair, because network managers remove foreign entries,
/// and a link that goes down loses its routes.
pub(super) struct Routing {
    family: AddressFamily,
    /// What the previous process left, until this one has a plan.
    inherited: Vec<Message>,
    /// The interfaces on which FerroLB turned `src_valid_mark` on. They are also kept here, because another program
    /// may delete the [`SOURCE_MARKS`] rules.
    marked_links: BTreeSet<String>,
}

impl Routing {
    /// Adopts the entries that a previous process left in the kernel.
    pub(super) fn inherit(socket: &Socket, family: Family) -> Self {
        let family = address_family(family);
        let mut inherited = list(socket, family).unwrap_or_default();
        for message in &mut inherited {
            // The kernel reports state in the flags, and refuses them in a request.
            match message {
                Message::Route(route) => route.header.flags = RouteFlags::empty(),
                Message::Rule(rule) => rule.header.flags = RuleFlags::empty(),
            }
        }
        // Subnet routes go first, because the kernel accepts a route via a gateway only if it can reach the gateway.
        inherited.sort_by_key(|message| match message {
            Message::Route(route) if route.header.destination_prefix_length > 0 => 0,
            _ => 1,
        });
        Self {
            family,
            marked_links: inherited.iter().filter_map(Message::marked_link).collect(),
            inherited,
        }
    }

    pub(super) const fn has_inherited(&self) -> bool {
        !self.inherited.is_empty()
    }

    /// Restores the inherited entries that have disappeared.
    pub(super) fn repair_inherited(&self, socket: &Socket) {
        if self.has_inherited()
            && let Ok(present) = list(socket, self.family)
        {
            let is_missing = |wanted: &&Message| !present.iter().any(|message| message.includes(wanted));
            for message in self.inherited.iter().filter(is_missing) {
                // A route fails while its link is down, and the next call tries again.
                let _ = message.add(socket);
            }
        }
    }

    /// Adds the missing `entries`, and deletes all others of FerroLB.
    pub(super) fn apply(&mut self, socket: &Socket, entries: &BTreeSet<Entry>) -> io::Result<()> {
        self.inherited.clear();
        // Turn off the sysctls that are no longer wanted, before the rules that record them are deleted.
        for link in self.marked_links.clone() {
            if !entries.contains(&Entry::SourceMarks(link.clone())) {
                if has_source_marks(&link) {
                    socket.set_source_marks(&link, false)?;
                }
                self.marked_links.remove(&link);
            }
        }
        // Delete the unwanted routes and rules. The wanted ones that the kernel lacks remain in `missing`.
        let mut missing = BTreeMap::from_iter(
            entries
                .iter()
                .map(|entry| (entry, Message::new(self.family, entry))),
        );
        for present in list(socket, self.family)? {
            let matches = missing
                .extract_if(.., |_, wanted| present.includes(wanted))
                .count();
            if matches == 0 {
                present.delete(socket)?;
            }
        }
        // Add those in order. A sysctl is turned on only after the rule that records it exists.
        for entry in entries {
            let needs_marks = match entry {
                Entry::SourceMarks(link) if !has_source_marks(link) => Some(link),
                // Another program turned `src_valid_mark` on, so FerroLB must not record it as its own.
                Entry::SourceMarks(link) if !self.marked_links.contains(link) => continue,
                _ => None,
            };
            if let Some(message) = missing.get(entry) {
                message.add(socket)?;
            }
            if let Some(link) = needs_marks {
                socket.set_source_marks(link, true)?;
                self.marked_links.insert(link.clone());
            }
        }
        Ok(())
    }
}

/// Lists FerroLB's entries in the kernel. The routes come first, because a rule is harmless without them.
fn list(socket: &Socket, family: AddressFamily) -> io::Result<Vec<Message>> {
    let mut route = RouteMessage::default();
    route.header.address_family = family;
    route.header.protocol = PROTOCOL;
    let routes = socket.request(libc::RTM_GETROUTE, NLM_F_DUMP, &encode(&route))?;
    let routes = routes.iter().flat_map(|bytes| RouteMessage::parse(bytes));
    // Without IPv6, the kernel lists the other families instead.
    let routes =
        routes.filter(|route| route.header.address_family == family && route.header.protocol == PROTOCOL);

    let mut rule = RuleMessage::default();
    rule.header.family = family;
    let rules = socket.request(libc::RTM_GETRULE, NLM_F_DUMP, &encode(&rule))?;
    let rules = rules.iter().flat_map(|bytes| RuleMessage::parse(bytes));
    let rules = rules.filter(|rule| {
        rule.header.family == family && rule.attributes.contains(&RuleAttribute::Protocol(PROTOCOL))
    });
    Ok(routes
        .map(Message::Route)
        .chain(rules.map(Message::Rule))
        .collect())
}

impl Message {
    fn new(family: AddressFamily, entry: &Entry) -> Self {
        use RuleAttribute::{FwMark, FwMask, Goto, Iifname, Priority, Protocol, Table};

        let route = |table, link, subnet: Option<IpNet>, target| {
            let mut route = RouteMessage::default();
            let header = &mut route.header;
            header.address_family = family;
            header.protocol = PROTOCOL;
            header.kind = RouteType::Unicast;
            if let Some(subnet) = subnet {
                header.destination_prefix_length = subnet.prefix_len();
                header.scope = RouteScope::Link;
            }
            route.attributes = vec![RouteAttribute::Table(table), RouteAttribute::Oif(link), target];
            Self::Route(route)
        };
        let rule = |priority, action, attributes: &[RuleAttribute]| {
            let mut rule = RuleMessage::default();
            rule.header.family = family;
            rule.header.action = action;
            rule.attributes = [&[Priority(priority), Protocol(PROTOCOL)], attributes].concat();
            Self::Rule(rule)
        };
        match entry.clone() {
            Entry::OnLink { table, link, subnet } => route(
                table,
                link,
                Some(subnet),
                RouteAttribute::Destination(subnet.addr().into()),
            ),
            Entry::Default { table, link, gateway } => {
                route(table, link, None, RouteAttribute::Gateway(gateway.into()))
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

    /// Whether this entry from the kernel matches `wanted`. It may have further attributes, which the kernel adds.
    fn includes(&self, wanted: &Self) -> bool {
        match (self, wanted) {
            (Self::Route(own), Self::Route(wanted)) => {
                own.header.destination_prefix_length == wanted.header.destination_prefix_length
                    && wanted
                        .attributes
                        .iter()
                        .all(|attribute| own.attributes.contains(attribute))
            }
            (Self::Rule(own), Self::Rule(wanted)) => wanted
                .attributes
                .iter()
                .all(|attribute| own.attributes.contains(attribute)),
            _ => false,
        }
    }

    /// The interface that a [`SOURCE_MARKS`] rule names.
    fn marked_link(&self) -> Option<String> {
        let Self::Rule(rule) = self else { return None };
        let is_record = rule.attributes.contains(&RuleAttribute::Priority(SOURCE_MARKS));
        rule.attributes.iter().find_map(|attribute| match attribute {
            RuleAttribute::Iifname(link) if is_record => Some(link.clone()),
            _ => None,
        })
    }

    fn add(&self, socket: &Socket) -> io::Result<()> {
        match self {
            Self::Route(route) => socket
                .request(libc::RTM_NEWROUTE, NLM_F_CREATE, &encode(route))
                .map(drop),
            Self::Rule(rule) => socket
                .request(libc::RTM_NEWRULE, NLM_F_CREATE, &encode(rule))
                .map(drop),
        }
    }

    fn delete(&self, socket: &Socket) -> io::Result<()> {
        match self {
            Self::Route(route) => socket.request(libc::RTM_DELROUTE, 0, &encode(route)).map(drop),
            Self::Rule(rule) => socket.request(libc::RTM_DELRULE, 0, &encode(rule)).map(drop),
        }
    }
}

fn has_source_marks(link: &str) -> bool {
    setting(link, "src_valid_mark") != 0
}

/// Reads an interface's IPv4 sysctl. Returns 0 if the interface is gone.
fn setting(link: &str, name: &str) -> u32 {
    let text = fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{link}/{name}"));
    text.ok()
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or_default()
}
