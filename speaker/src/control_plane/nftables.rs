//! Installs a VIP's rules in an nftables table that belongs to this process. The kernel removes the table when the
//! process ends, however it ends, and lets no other program change or flush it.
//!
//! The rules translate the control plane VIP to the node's own address. They are built from a [`Delivery`], which
//! says whether this node owns the VIP, among other things. They have two further jobs:
//!
//! - They relay. After a move, the new owner gets segments of connections that it does not know. It copies them to the
//!   previous owner, which may only have paused.
//! - They *admit*. Some firewalls accept every translated connection. The rules therefore show such a firewall each
//!   client's first packet untranslated, and translate only for the clients that it accepts.
//!
//! For example, n2 takes the VIP from a silent n1. Its rules relay to n1, and record those connections in the set
//! [`WAITING`]. If n1 stays away, the next `Delivery` has no relay, and [`Table::apply`] sends each client a reset.
//!
//! [Glossary](ferrolb_core::glossary): relay.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use ferrolb_core::net::interface::IfIndex;
use ferrolb_crds::control_plane::NAME;
use ferrolb_runtime::netfilter::packet::Packet;
use ferrolb_runtime::netfilter::program::{Forwarding, Program, RST, STATE_NEW, TCP};
use ferrolb_runtime::netfilter::{Family, Field, Socket, conntrack, set_types};
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE};
use netlink_packet_netfilter::NetfilterMessageInner::NfTables;
use netlink_packet_netfilter::conntrack::Status;
use netlink_packet_netfilter::nftables::InetHookNumber::{
    self, Forward, LocalIn, LocalOut, PostRouting, PreRouting,
};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, Hook, HookNumber, NfTablesMessage as Message, RuleAttribute, RuleMessage,
    SetAttribute, SetDescription, SetElementList, SetElementMessage, SetFlags, SetMessage, TableAttribute,
    TableFlags, TableMessage,
};
use socket2::{Domain, Type};
use tokio::task::spawn_blocking;

use super::links::Link;
use super::policy::{Phase, Relay};
use super::rules::{
    ADMISSION_QUOTAS, ADMITTED, Chain, Delivery, JUST_RELAYED, Ports, RELAYED, Rule, SEGMENT_QUOTAS, Set,
    WAITING,
};

/// The name of a second table, which outlives the process so that established connections survive a restart. The
/// kernel translates them only while some table has a NAT chain and some rule uses conntrack, and a node without
/// kube-proxy may have no other such table.
const PERSISTENT_TABLE: &str = "ferrolb-control-plane-nat";

/// Each base chain with its name, type, hook and priority. Conntrack runs at -200, and firewalls near 0.
const CHAINS: [(Chain, BaseChain); 7] = [
    (Chain::Unknown, BaseChain::filter("unknown", PreRouting, -145)),
    // After kube-proxy's DNAT at -100, so that a Service with the same address keeps its ports.
    (Chain::Prerouting, PREROUTING),
    (Chain::Output, BaseChain::nat("output", LocalOut, -90)),
    (Chain::Admit, BaseChain::filter("admit", LocalIn, 1_000)),
    (Chain::Local, BaseChain::filter("reset-output", LocalOut, -10)),
    (Chain::Forward, BaseChain::filter("reset-forward", Forward, -10)),
    // After source NAT at 100, which restores the VIP in replies.
    (
        Chain::Postrouting,
        BaseChain::filter("postrouting", PostRouting, 110),
    ),
];
const PREROUTING: BaseChain = BaseChain::nat("prerouting", PreRouting, -90);

/// Each set with its capacity and the timeout of its elements. The capacities are such that one client, at its rate
/// limit, fills less than half of a set.
const SETS: [(Set, u32, Duration); 6] = [
    // The clients and ports that the node's firewall has accepted.
    (ADMITTED, 1 << 18, Duration::from_secs(3_600)),
    // The connections that wait for the previous owner.
    (WAITING, 1 << 14, Duration::from_secs(60)),
    // The relayed data segments, and the most recent of them.
    (RELAYED, 1 << 14, Duration::from_secs(60)),
    (JUST_RELAYED, 1 << 14, Duration::from_secs(3)),
    // The token buckets that limit how fast each client fills the sets above.
    (ADMISSION_QUOTAS, 1 << 18, Duration::from_secs(60)),
    (SEGMENT_QUOTAS, 1 << 14, Duration::from_secs(60)),
];

/// A chain that is attached to a netfilter hook.
#[derive(Clone, Copy)]
struct BaseChain {
    name: &'static str,
    kind: &'static str,
    hook: InetHookNumber,
    priority: i32,
}

impl BaseChain {
    const fn filter(name: &'static str, hook: InetHookNumber, priority: i32) -> Self {
        Self {
            name,
            kind: "filter",
            hook,
            priority,
        }
    }

    const fn nat(name: &'static str, hook: InetHookNumber, priority: i32) -> Self {
        Self {
            name,
            kind: "nat",
            hook,
            priority,
        }
    }
}

/// A message and its flags.
type Command = (Message, u16);

/// The table of one VIP. There is one VIP per IP family.
pub(super) struct Table {
    socket: Socket,
    /// A raw IP socket for sending TCP resets.
    raw: socket2::Socket,
    vip: IpAddr,
    /// How the kernel can copy a packet to another node; `None` if it cannot.
    forwarding: Option<Forwarding>,
    /// The state that the current rules were built from.
    installed: Option<Delivery>,
}

impl Table {
    /// Creates the table without rules. The same transaction adds and removes every kind of rule, so that missing
    /// kernel support shows now rather than in a failover.
    pub(super) fn create(vip: IpAddr, ports: &Ports) -> anyhow::Result<Self> {
        let domain = Domain::for_address((vip, 0).into());
        let raw = socket2::Socket::new(domain, Type::RAW.nonblocking(), Some(libc::IPPROTO_RAW.into()));
        let mut table = Self {
            socket: Socket::open(Family::of(vip).into()).map_err(|error| explain(vip, &error))?,
            raw: raw.with_context(|| {
                format!("cannot open a raw socket for {vip}; it needs the capability NET_RAW")
            })?,
            vip,
            forwarding: None,
            installed: None,
        };
        // Try `nft_dup`, then `xt_TEE`, and finally do without relaying.
        for forwarding in [Forwarding::Dup, Forwarding::Tee] {
            table.forwarding = Some(forwarding);
            if table.declare(ports).is_ok() {
                return Ok(table);
            }
        }
        table.forwarding = None;
        table.declare(ports).map_err(|error| explain(vip, &error))?;
        tracing::warn!(
            event = "forwarding_unsupported",
            %vip,
            "The kernel has neither nft_dup nor xt_TEE; connections to a previous owner wait for its return"
        );
        Ok(table)
    }

    /// Replaces the rules atomically. After an error, the previous ones stay.
    pub(super) fn apply(&mut self, delivery: Option<Delivery>) -> io::Result<()> {
        if delivery == self.installed {
            return Ok(());
        }
        let old = self.installed.as_ref();
        let new = delivery.as_ref();
        let was_owner = old.is_some_and(|old| old.is_owner);
        let is_owner = new.is_some_and(|new| new.is_owner);
        let relay = new.and_then(|new| new.relay);
        let has_relay_changed = old.and_then(|old| old.relay) != relay;
        let has_firewall_changed = old.and_then(|old| old.firewall) != new.and_then(|new| new.firewall);

        // An owner that stops relaying resets the connections that waited for the previous owner. They must be read
        // before their set is flushed.
        let stops_relaying = is_owner && has_relay_changed && relay.is_none();
        let abandoned = if stops_relaying {
            self.socket.keys(elements(WAITING), Duration::MAX)
        } else {
            Vec::new()
        };

        let mut commands = vec![flush_rules()];
        // `ADMITTED` caches the firewall's decisions, and a changed firewall may decide differently.
        if has_firewall_changed {
            commands.push(flush_set(ADMITTED));
        }
        if has_relay_changed {
            commands.extend([WAITING, RELAYED, SEGMENT_QUOTAS].map(flush_set));
        }
        if let Some(new) = new {
            commands.extend(new.rules(self.forwarding).into_iter().filter_map(new_rule));
        }
        self.commit(commands)?;

        // Conntrack entries go stale while another node has the VIP, so a new owner deletes them.
        //
        // A paused node can lose and regain the VIP without ever seeing `is_owner` false. The only sign of that is a
        // changed relay, so that triggers the deletion too.
        if is_owner && (!was_owner || has_relay_changed) {
            let vip = self.vip;
            spawn_blocking(move || forget_stale(vip));
        }
        self.installed = delivery;
        for key in abandoned {
            self.reset(&key);
        }
        Ok(())
    }

    /// Creates [`PERSISTENT_TABLE`], unless it exists. Its only rule reads a packet's conntrack state and does
    /// nothing else, which is enough to keep conntrack on.
    pub(super) fn keep_nat(&self) -> io::Result<()> {
        let attributes = vec![TableAttribute::Name(PERSISTENT_TABLE.to_owned())];
        let table = TableMessage { attributes };
        if self
            .socket
            .request(NfTables(Message::GetTable(table.clone())), 0, drop)
            .is_ok()
        {
            return Ok(());
        }
        let rule = Program::new(Family::of(self.vip)).has_bit(Field::ConntrackState, STATE_NEW);
        self.commit(vec![
            (Message::NewTable(table), NLM_F_CREATE),
            new_chain(PERSISTENT_TABLE, PREROUTING),
            append(PERSISTENT_TABLE, PREROUTING, rule),
        ])
    }

    /// Creates the table with its chains and sets, and tests the kernel with sample rules that it flushes again.
    fn declare(&self, ports: &Ports) -> io::Result<()> {
        let attributes = vec![
            TableAttribute::Name(NAME.to_owned()),
            TableAttribute::Flags(TableFlags::Owner),
        ];
        let mut commands = vec![(Message::NewTable(TableMessage { attributes }), NLM_F_CREATE)];
        commands.extend(CHAINS.map(|(_, chain)| new_chain(NAME, chain)));
        commands.extend(SETS.map(|(set, size, timeout)| new_set(Family::of(self.vip), set, size, timeout)));
        // The samples use placeholder values. Rules differ with and without a relay, so both are tried.
        for relay in [
            None,
            Some(Relay {
                to: Some(self.vip),
                is_in_doubt: true,
            }),
        ] {
            let sample = Delivery {
                vip: self.vip,
                link: Link {
                    interfaces: vec![IfIndex(1)],
                    node_address: self.vip,
                    has_vip: false,
                },
                ports: ports.clone(),
                is_owner: true,
                phase: Phase::Holding,
                unmapped: [].into(),
                firewall: Some(0),
                relay,
            };
            commands.extend(sample.rules(self.forwarding).into_iter().filter_map(new_rule));
        }
        commands.push(flush_rules());
        self.commit(commands)
    }

    /// Resets a connection in [`WAITING`] now, because its client may not retransmit for a long time. A lost reset
    /// needs no retry: the rules answer the client's next segment with another.
    fn reset(&self, key: &[u8]) -> Option<usize> {
        // The key is the client's address and three fields. nftables pads each field to four bytes.
        let (rest, acknowledgment) = key.split_last_chunk::<4>()?;
        let (rest, vip_port) = rest.split_last_chunk::<4>()?;
        let (client, client_port) = rest.split_last_chunk::<4>()?;
        let port = |field: &[u8; 4]| u16::from_be_bytes([field[0], field[1]]);
        let client = Family::of(self.vip).address(client)?;
        let packet = Packet {
            source: SocketAddr::new(self.vip, port(vip_port)),
            destination: SocketAddr::new(client, port(client_port)),
            protocol: TCP,
            ttl: 64,
            sequence: u32::from_be_bytes(*acknowledgment),
            acknowledgment: 0,
            flags: RST,
            window: 0,
        };
        self.raw
            .send_to(&packet.encode(), &SocketAddr::new(client, 0).into())
            .ok()
    }

    fn commit(&self, commands: Vec<Command>) -> io::Result<()> {
        let messages = commands
            .into_iter()
            .map(|(message, flags)| (NfTables(message), flags));
        self.socket.batch(messages).map_err(|failure| failure.error)
    }
}

/// Deletes two kinds of conntrack entry for the VIP:
///
/// - Untranslated ones, from packets that arrived while this node had no DNAT rule. NAT is decided at a flow's first
///   packet, so retransmissions and later connections from that port would stay untranslated too.
/// - Entries of closed connections. The client may since have connected to another owner from the same port. The rules
///   relay or reset only unknown connections, and the old entry would make this one look known.
fn forget_stale(vip: IpAddr) {
    let is_stale = |entry: &conntrack::Entry| {
        // `server` is the original destination, and `endpoint` the destination after NAT.
        let is_untranslated = entry.endpoint == entry.server && !entry.status.contains(Status::SeenReply);
        entry.server.ip() == vip && (is_untranslated || entry.is_closed())
    };
    if let Err(error) = conntrack::delete(Family::of(vip), is_stale) {
        tracing::warn!(event = "conntrack_cleanup_failed", %error, "Failed to delete stale conntrack entries");
    }
}

fn explain(vip: IpAddr, error: &io::Error) -> anyhow::Error {
    let fix = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "grant the capability NET_ADMIN (in Kubernetes securityContext.capabilities.add: [\"NET_ADMIN\"]), and \
             run only one instance per node"
        }
        _ => {
            "it needs Linux 5.12 or later with the modules nf_tables, nft_chain_nat, nft_nat, nft_ct, nft_limit and \
              nft_reject_ipv4 or nft_reject_ipv6. With SELinux, load them at boot"
        }
    };
    anyhow!("cannot create the nftables table {NAME} for {vip}: {error}; {fix}")
}

fn new_chain(table: &str, chain: BaseChain) -> Command {
    let hook = vec![
        Hook::Number(HookNumber::Inet(chain.hook)),
        Hook::Priority(chain.priority.cast_unsigned()),
    ];
    let attributes = vec![
        ChainAttribute::Table(table.to_owned()),
        ChainAttribute::Name(chain.name.to_owned()),
        ChainAttribute::Type(chain.kind.into()),
        ChainAttribute::Hook(hook),
    ];
    (Message::NewChain(ChainMessage { attributes }), NLM_F_CREATE)
}

fn new_set(family: Family, set: Set, size: u32, timeout: Duration) -> Command {
    let mut attributes = set_types::declaration(family, set.name.to_owned(), set.key, &[]);
    attributes.extend([
        SetAttribute::Table(NAME.to_owned()),
        SetAttribute::Flags(SetFlags::Timeout | SetFlags::Eval),
        SetAttribute::Description(vec![SetDescription::Size(size)]),
        SetAttribute::Timeout(timeout.as_millis() as u64),
    ]);
    (Message::NewSet(SetMessage { attributes }), NLM_F_CREATE)
}

fn new_rule(rule: Rule) -> Option<Command> {
    let (wanted, program) = rule;
    let (_, chain) = CHAINS.into_iter().find(|(chain, _)| *chain == wanted)?;
    Some(append(NAME, chain, program))
}

fn append(table: &str, chain: BaseChain, rule: Program) -> Command {
    let attributes = vec![
        RuleAttribute::Table(table.to_owned()),
        RuleAttribute::Chain(chain.name.to_owned()),
        rule.finish(),
    ];
    (
        Message::NewRule(RuleMessage { attributes }),
        NLM_F_CREATE | NLM_F_APPEND,
    )
}

fn flush_rules() -> Command {
    let attributes = vec![RuleAttribute::Table(NAME.to_owned())];
    (Message::DeleteRule(RuleMessage { attributes }), 0)
}

fn flush_set(set: Set) -> Command {
    (Message::DeleteSetElement(elements(set)), 0)
}

/// A message that refers to all elements of a set.
fn elements(set: Set) -> SetElementMessage {
    let attributes = vec![
        SetElementList::Table(NAME.to_owned()),
        SetElementList::Set(set.name.to_owned()),
    ];
    SetElementMessage { attributes }
}

#[cfg(test)]
mod tests;
