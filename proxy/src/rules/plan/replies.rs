//! The marks and the policy routing that send replies to a pool's gateway instead of the node's default route.
//!
//! Each gateway in use is an *exit*, whose number selects its marks and its routing table. For example, with exit 5:
//!
//! 1. A request for one of its VIPs arrives on a steered interface, and its connection gets the mark `0x1305`. Pods and
//!    the node reach a VIP by other interfaces, so their connections are not marked.
//! 2. Each reply in that connection gets the packet mark `0x1005`.
//! 3. A routing rule looks that mark up in table `0xfe05`, whose default route is the gateway.
//!
//! # The reverse path check
//!
//! With strict `rp_filter`, the kernel swaps a packet's addresses and looks up the route for that imaginary answer.
//! It drops the packet unless the route leaves by the link on which the packet arrived. Suppose that the gateway is
//! on eth1, and the node's default route is on eth0:
//!
//! - A request on eth1 would fail the check. It therefore gets the packet mark too, so that the check uses the
//!   gateway's table.
//! - That mark would also route the request itself back to the gateway. [`Entry::Skip`] prevents this: packets that
//!   arrive on eth1 bypass the gateway's table.
//! - For a pod's reply, the imaginary answer arrives on eth1. It bypasses the table too, and finds the route to the
//!   pod.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::rules::Statement::{ArrivesBy, Dispatch, ReplaceConnectionMark, ReplaceMark, RepliesTo};
use crate::rules::{Action, Chain, Key, MARK_MASK, Ruleset, Set, Statement, Value};
use crate::steering::Host;
use crate::steering::gateways::{Exit, Exits};

/// The packet mark of exit 0.
const FIRST_PACKET_MARK: u32 = 0x1000;
/// The connection mark of exit 0. Some VPNs copy a connection's mark to all its packets. That must not select the
/// gateway's table, so this mark differs from the packet mark.
const FIRST_CONNECTION_MARK: u32 = 0x1300;
/// The routing table of exit 0.
const FIRST_TABLE: u32 = 0xfe00;

/// An extra mark bit for a reply that both arrives and leaves on the gateway's link. With it, the reply does not
/// match [`Entry::Skip`], which is meant for requests, but still matches the lookup in the gateway's table.
const HAIRPIN_BIT: u32 = 0x100;
/// The bits of the packet mark that select a routing table.
const LOOKUP_MASK: u32 = MARK_MASK & !HAIRPIN_BIT;

/// A part of the node's policy routing. The variants sort in the order in which they can be installed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Entry {
    /// A route to a subnet of the gateway's link, whose clients need no gateway.
    OnLink { table: u32, link: u32, subnet: IpNet },
    /// The default route through the gateway.
    Default { table: u32, link: u32, gateway: IpAddr },
    /// The routing rule that [`Self::Skip`] jumps to.
    End,
    /// A routing rule that jumps over the lookups, for marked packets that arrive on this link.
    Skip { link: String, mark: u32, mask: u32 },
    /// A routing rule that looks marked packets up in an exit's table.
    Lookup { table: u32, mark: u32, mask: u32 },
    /// The sysctl that makes IPv4's reverse path check consider marks on this interface.
    SourceMarks(String),
}

/// The nftables table that sets the marks.
pub(crate) fn ruleset(host: &Host, exits: &Exits<'_>) -> Ruleset {
    let mut ruleset = Ruleset::EMPTY;
    // `Dispatch` looks the VIP up in the map `Gateways`, and goes to the chain of its exit.
    let requests: Vec<_> = host
        .interfaces()
        .map(|link| vec![ArrivesBy(link.index), Dispatch(Set::Gateways)])
        .collect();
    // Requests are marked before firewalls check the reverse path, and again after wg-quick has overwritten the mark.
    ruleset.chains.insert(Chain::MarkRequests, requests.clone());
    ruleset.chains.insert(Chain::MarkRequestsAgain, requests);
    for (&number, exit) in exits {
        add_exit(&mut ruleset, number, exit);
    }
    ruleset
}

fn add_exit(ruleset: &mut Ruleset, number: u8, exit: &Exit<'_>) {
    let packet_mark = FIRST_PACKET_MARK + u32::from(number);
    let connection_mark = FIRST_CONNECTION_MARK + u32::from(number);
    let link = exit.link.index;

    let mark_request = Chain::Gateway(number);
    for vip in &exit.vips {
        ruleset.insert(
            Set::Gateways,
            Key::Address(*vip),
            Value::Action(Action::Goto(mark_request)),
        );
    }
    ruleset.rules_mut(mark_request).extend([
        vec![ReplaceConnectionMark(connection_mark)],
        vec![ArrivesBy(link), ReplaceMark(packet_mark)],
    ]);
    // A rule runs until a statement does not match. So every forwarded reply gets the packet mark, and one that
    // arrives on the gateway's link then gets the hairpin bit too.
    ruleset.rules_mut(Chain::MarkReplies).push(vec![
        RepliesTo(connection_mark),
        ReplaceMark(packet_mark),
        ArrivesBy(link),
        ReplaceMark(packet_mark + HAIRPIN_BIT),
    ]);
    // The replies of pods on the host network pass the output hook instead.
    ruleset
        .rules_mut(Chain::MarkOwnReplies)
        .push(vec![RepliesTo(connection_mark), ReplaceMark(packet_mark)]);
    // Clear the mark after routing, because a tunnel would route its outer packet by it.
    ruleset
        .rules_mut(Chain::Postrouting)
        .push(vec![Statement::Marked(packet_mark, LOOKUP_MASK), ReplaceMark(0)]);
}

/// The routes, rules and sysctls that act on the marks. `is_strict` tells whether an interface has strict `rp_filter`.
pub(crate) fn routing(exits: &Exits<'_>, is_strict: impl Fn(&str) -> bool) -> BTreeSet<Entry> {
    let mut entries = BTreeSet::new();
    for (&number, exit) in exits {
        let mark = FIRST_PACKET_MARK + u32::from(number);
        let table = FIRST_TABLE + u32::from(number);
        let link = exit.link.index;
        let name = &exit.link.name;
        let gateway = exit.gateway;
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
                mask: LOOKUP_MASK,
            },
        ]);
        if gateway.is_ipv4() && is_strict(name) {
            entries.insert(Entry::SourceMarks(name.clone()));
        }
    }
    entries
}
