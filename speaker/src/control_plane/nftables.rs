//! Installs a VIP's rules in an nftables table that belongs to this process. The kernel removes the table when the
//! process ends, however it ends, and lets no other program change or flush it.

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

/// Outlives the process. The kernel translates established connections only while some table has a NAT chain and
/// some rule uses conntrack, and a node without kube-proxy may have no other.
const KEEPER: &str = "ferrolb-control-plane-nat";

/// Each base chain with its name, type, hook and priority. Conntrack runs at -200, and firewalls near 0.
const CHAINS: [(Chain, BaseChain); 7] = [
    (Chain::Unknown, ("unknown", "filter", PreRouting, -145)),
    // After kube-proxy's DNAT at -100, so that a Service with the same address keeps its ports.
    (Chain::Prerouting, PREROUTING),
    (Chain::Output, ("output", "nat", LocalOut, -90)),
    (Chain::Admit, ("admit", "filter", LocalIn, 1_000)),
    (Chain::Local, ("reset-output", "filter", LocalOut, -10)),
    (Chain::Forward, ("reset-forward", "filter", Forward, -10)),
    // After source NAT at 100, which restores the VIP in replies.
    (Chain::Postrouting, ("postrouting", "filter", PostRouting, 110)),
];
const PREROUTING: BaseChain = ("prerouting", "nat", PreRouting, -90);

/// Each set with its capacity and timeout. An admission also ends when the firewall's rules change.
/// One client's quota fills less than half of a set within its timeout.
const SETS: [(Set, u32, Duration); 6] = [
    (ADMITTED, 1 << 18, Duration::from_secs(3_600)),
    (WAITING, 1 << 14, Duration::from_secs(60)),
    (RELAYED, 1 << 14, Duration::from_secs(60)),
    (JUST_RELAYED, 1 << 14, Duration::from_secs(3)),
    (ADMISSION_QUOTAS, 1 << 18, Duration::from_secs(60)),
    (SEGMENT_QUOTAS, 1 << 14, Duration::from_secs(60)),
];

type BaseChain = (&'static str, &'static str, InetHookNumber, i32);

/// A message and its flags.
type Command = (Message, u16);

/// The table of one VIP. There is one VIP per IP family.
pub(super) struct Table {
    socket: Socket,
    /// Sends resets.
    raw: socket2::Socket,
    vip: IpAddr,
    forwarding: Option<Forwarding>,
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
            forwarding: Some(Forwarding::Dup),
            installed: None,
        };
        for fallback in [Some(Forwarding::Tee), None] {
            if table.declare(ports).is_ok() {
                return Ok(table);
            }
            table.forwarding = fallback;
        }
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
        let state = |it: &Option<Delivery>| {
            let it = it.as_ref();
            (it.and_then(|it| it.firewall), it.and_then(|it| it.relay))
        };
        let ((old_firewall, old_relay), (firewall, relay)) = (state(&self.installed), state(&delivery));
        let is_abandoned =
            old_relay.is_some() && relay.is_none() && delivery.as_ref().is_some_and(|it| it.is_owner);
        let abandoned = is_abandoned.then(|| self.socket.keys(elements(WAITING), Duration::MAX));
        let stale = [
            (ADMITTED, old_firewall != firewall),
            (WAITING, old_relay != relay),
            (RELAYED, old_relay != relay),
            (SEGMENT_QUOTAS, old_relay != relay),
        ];
        let stale = stale.into_iter().filter(|(_, is_stale)| *is_stale);
        let mut commands = vec![flush()];
        commands.extend(stale.map(|(set, _)| (Message::DeleteSetElement(elements(set)), 0)));
        commands.extend(
            delivery
                .iter()
                .flat_map(|it| it.rules(self.forwarding))
                .filter_map(new_rule),
        );
        self.commit(commands)?;
        let is_owner = |it: &Option<Delivery>| it.as_ref().is_some_and(|it| it.is_owner);
        // An owner that was silent may learn of its successor only as a node to relay to.
        if is_owner(&delivery) && (!is_owner(&self.installed) || old_relay != relay) {
            let vip = self.vip;
            spawn_blocking(move || forget_stale(vip));
        }
        self.installed = delivery;
        abandoned
            .into_iter()
            .flatten()
            .for_each(|key| _ = self.reset(&key));
        Ok(())
    }

    /// Creates [`KEEPER`], unless it exists. Its only rule has no effect.
    pub(super) fn keep_nat(&self) -> io::Result<()> {
        let attributes = vec![TableAttribute::Name(KEEPER.to_owned())];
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
            new_chain(KEEPER, PREROUTING),
            append(KEEPER, PREROUTING, rule),
        ])
    }

    fn declare(&self, ports: &Ports) -> io::Result<()> {
        let attributes = vec![
            TableAttribute::Name(NAME.to_owned()),
            TableAttribute::Flags(TableFlags::Owner),
        ];
        let mut commands = vec![(Message::NewTable(TableMessage { attributes }), NLM_F_CREATE)];
        commands.extend(CHAINS.map(|(_, chain)| new_chain(NAME, chain)));
        commands.extend(SETS.map(|set| new_set(Family::of(self.vip), set)));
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
        commands.push(flush());
        self.commit(commands)
    }

    /// Resets a connection in [`WAITING`], whose client may not retransmit for a long time. If the reset is lost, that
    /// retransmission causes another.
    fn reset(&self, key: &[u8]) -> Option<usize> {
        let (client, &[a, b, _, _, c, d, _, _, w, x, y, z]) = key.split_last_chunk()?;
        let client = Family::of(self.vip).address(client)?;
        let packet = Packet {
            source: SocketAddr::new(self.vip, u16::from_be_bytes([c, d])),
            destination: SocketAddr::new(client, u16::from_be_bytes([a, b])),
            protocol: TCP,
            ttl: 64,
            sequence: u32::from_be_bytes([w, x, y, z]),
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

/// Deletes the conntrack entries of packets that arrived while this node did not deliver the VIP. Only a flow's first
/// packet is translated, so they would misroute every retransmission, and any later connection from the same port.
///
/// Also deletes those of closed connections. The client may have reused the port with another owner, and that
/// connection's segments would be neither relayed nor reset.
fn forget_stale(vip: IpAddr) {
    let is_stale = |entry: &conntrack::Entry| {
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

fn new_chain(table: &str, (name, kind, hook, priority): BaseChain) -> Command {
    let hook = vec![
        Hook::Number(HookNumber::Inet(hook)),
        Hook::Priority(priority.cast_unsigned()),
    ];
    let attributes = vec![
        ChainAttribute::Table(table.to_owned()),
        ChainAttribute::Name(name.to_owned()),
        ChainAttribute::Type(kind.into()),
        ChainAttribute::Hook(hook),
    ];
    (Message::NewChain(ChainMessage { attributes }), NLM_F_CREATE)
}

fn new_set(family: Family, ((name, key), size, timeout): (Set, u32, Duration)) -> Command {
    let mut attributes = set_types::declaration(family, name.to_owned(), key, &[]);
    attributes.extend([
        SetAttribute::Table(NAME.to_owned()),
        SetAttribute::Flags(SetFlags::Timeout | SetFlags::Eval),
        SetAttribute::Description(vec![SetDescription::Size(size)]),
        SetAttribute::Timeout(timeout.as_millis() as u64),
    ]);
    (Message::NewSet(SetMessage { attributes }), NLM_F_CREATE)
}

fn new_rule((wanted, rule): Rule) -> Option<Command> {
    let (_, chain) = CHAINS.into_iter().find(|(chain, _)| *chain == wanted)?;
    Some(append(NAME, chain, rule))
}

fn append(table: &str, (chain, ..): BaseChain, rule: Program) -> Command {
    let attributes = vec![
        RuleAttribute::Table(table.to_owned()),
        RuleAttribute::Chain(chain.to_owned()),
        rule.finish(),
    ];
    (
        Message::NewRule(RuleMessage { attributes }),
        NLM_F_CREATE | NLM_F_APPEND,
    )
}

fn flush() -> Command {
    let attributes = vec![RuleAttribute::Table(NAME.to_owned())];
    (Message::DeleteRule(RuleMessage { attributes }), 0)
}

fn elements((name, _): Set) -> SetElementMessage {
    let attributes = vec![
        SetElementList::Table(NAME.to_owned()),
        SetElementList::Set(name.to_owned()),
    ];
    SetElementMessage { attributes }
}

#[cfg(test)]
mod tests;
