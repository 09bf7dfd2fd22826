//! Installs a VIP's rules in an nftables table that belongs to this process. The kernel removes the table when the
//! process ends, however it ends, and lets no other program change or flush it.

use std::io;
use std::net::IpAddr;

use anyhow::anyhow;
use ferrolb_core::net::interface::IfIndex;
use ferrolb_crds::control_plane::NAME;
use ferrolb_runtime::netfilter::{Socket, expression, numbers, octets, register};
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE};
use netlink_packet_netfilter::nftables::InetHookNumber::{self, Forward, LocalOut, PostRouting, PreRouting};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, Cmp, DataAttribute, Expressions, Hook, HookNumber, Immediate, Meta,
    MetaKey, NfTablesMessage as Message, Operator, Payload, Register, RuleAttribute, RuleMessage,
    TableAttribute, TableFlags, TableMessage, Verdict, VerdictAttribute,
};
use netlink_packet_netfilter::{NetfilterMessageInner, NetfilterProtoFamily};

use super::rules::Rule;

/// A base chain: its name, type, hook and priority.
type Chain = (&'static str, &'static str, InetHookNumber, i32);

/// After kube-proxy's DNAT at -100, so that a Service with the same address keeps its ports.
const PREROUTING: Chain = ("prerouting", "nat", PreRouting, -90);
const OUTPUT: Chain = ("output", "nat", LocalOut, -90);
const RESET_OUTPUT: Chain = ("reset-output", "filter", LocalOut, -10);
const RESET_FORWARD: Chain = ("reset-forward", "filter", Forward, -10);
/// After NAT has restored the VIP as the source, at 100.
const POSTROUTING: Chain = ("postrouting", "filter", PostRouting, 110);

const RST_ACK: u8 = 0x14;

/// The table of one VIP. There is one VIP per IP family.
pub(super) struct Table {
    socket: Socket,
    vip: IpAddr,
    installed: Vec<Rule>,
}

impl Table {
    /// Creates the table without rules. The same transaction adds and removes every kind of rule, so that missing
    /// kernel support shows now rather than in a failover.
    pub(super) fn create(vip: IpAddr, port: u16) -> anyhow::Result<Self> {
        let table = Self {
            socket: Socket::open(family(vip)).map_err(|error| explain(vip, &error))?,
            vip,
            installed: Vec::new(),
        };
        let attributes = vec![
            TableAttribute::Name(NAME.to_owned()),
            TableAttribute::Flags(TableFlags::Owner),
        ];
        let mut messages = vec![(Message::NewTable(TableMessage { attributes }), NLM_F_CREATE)];
        messages.extend([PREROUTING, OUTPUT, RESET_OUTPUT, RESET_FORWARD, POSTROUTING].map(new_chain));
        messages.extend(table.additions(&[Rule::DeliverAll(vip), Rule::HideRefusals(port)]));
        messages.push(flush());
        table.commit(messages).map_err(|error| explain(vip, &error))?;
        Ok(table)
    }

    /// Replaces the rules atomically. After an error, the previous ones stay.
    pub(super) fn apply(&mut self, rules: Vec<Rule>) -> io::Result<()> {
        if rules != self.installed {
            self.commit([flush()].into_iter().chain(self.additions(&rules)).collect())?;
            self.installed = rules;
        }
        Ok(())
    }

    fn commit(&self, messages: Vec<(Message, u16)>) -> io::Result<()> {
        let messages = messages.into_iter();
        let messages = messages.map(|(message, flags)| (NetfilterMessageInner::NfTables(message), flags));
        self.socket.batch(messages).map_err(|failure| failure.error)
    }

    fn additions(&self, rules: &[Rule]) -> Vec<(Message, u16)> {
        let compiled = rules.iter().flat_map(|rule| compile(self.vip, *rule));
        let addition = |((chain, ..), expressions): (Chain, Vec<Expressions>)| {
            let attributes = vec![
                RuleAttribute::Table(NAME.to_owned()),
                RuleAttribute::Chain(chain.to_owned()),
                RuleAttribute::Expressions(expressions.into_iter().map(Into::into).collect()),
            ];
            (
                Message::NewRule(RuleMessage { attributes }),
                NLM_F_CREATE | NLM_F_APPEND,
            )
        };
        compiled.map(addition).collect()
    }
}

fn explain(vip: IpAddr, error: &io::Error) -> anyhow::Error {
    let fix = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "grant the capability NET_ADMIN (in Kubernetes securityContext.capabilities.add: [\"NET_ADMIN\"]), and \
             run only one instance per node"
        }
        _ => {
            "it needs Linux 5.12 or later with the modules nf_tables, nft_chain_nat, nft_nat, nft_ct and \
              nft_reject_ipv4 or nft_reject_ipv6"
        }
    };
    anyhow!("cannot create the nftables table {NAME} for {vip}: {error}; {fix}")
}

const fn family(vip: IpAddr) -> NetfilterProtoFamily {
    match vip {
        IpAddr::V4(_) => NetfilterProtoFamily::IPv4,
        IpAddr::V6(_) => NetfilterProtoFamily::IPv6,
    }
}

fn new_chain((name, kind, hook, priority): Chain) -> (Message, u16) {
    let hook = vec![
        Hook::Number(HookNumber::Inet(hook)),
        Hook::Priority(priority.cast_unsigned()),
    ];
    let attributes = vec![
        ChainAttribute::Table(NAME.to_owned()),
        ChainAttribute::Name(name.to_owned()),
        ChainAttribute::Type(kind.into()),
        ChainAttribute::Hook(hook),
    ];
    (Message::NewChain(ChainMessage { attributes }), NLM_F_CREATE)
}

fn flush() -> (Message, u16) {
    let attributes = vec![RuleAttribute::Table(NAME.to_owned())];
    (Message::DeleteRule(RuleMessage { attributes }), 0)
}

fn compile(vip: IpAddr, rule: Rule) -> Vec<(Chain, Vec<Expressions>)> {
    let (source, destination) = if vip.is_ipv4() { (12, 16) } else { (8, 24) };
    let is_vip = |offset| header(libc::NFT_PAYLOAD_NETWORK_HEADER, offset, &octets(vip));
    let tcp = |offset, value: &[u8]| header(libc::NFT_PAYLOAD_TRANSPORT_HEADER, offset, value);
    let is_tcp = || meta(MetaKey::L4Proto, &[libc::IPPROTO_TCP as u8]);
    let arrives_on = |index: IfIndex| meta(MetaKey::Iif, &index.0.to_ne_bytes());
    match rule {
        Rule::Hold(index) => vec![(
            PREROUTING,
            [arrives_on(index), is_vip(destination), discard()].concat(),
        )],
        Rule::DeliverFrom(index, to) => {
            vec![(
                PREROUTING,
                [arrives_on(index), is_vip(destination), dnat(to)].concat(),
            )]
        }
        Rule::DeliverAll(to) => {
            let deliver = [is_vip(destination), dnat(to)].concat();
            // Replies go to the VIP too while kube-vip still has it on an interface of this node.
            let reset = [is_vip(destination), is_tcp(), is_from_client(), reset()].concat();
            vec![
                (PREROUTING, deliver.clone()),
                (OUTPUT, deliver),
                (RESET_OUTPUT, reset.clone()),
                (RESET_FORWARD, reset),
            ]
        }
        Rule::HideRefusals(port) => {
            // Only the reset of a segment without ACK has sequence number 0 (RFC 9293 section 3.10.7.1).
            let (port, flags, sequence) = (tcp(0, &port.to_be_bytes()), tcp(13, &[RST_ACK]), tcp(4, &[0; 4]));
            vec![(
                POSTROUTING,
                [is_vip(source), is_tcp(), port, flags, sequence, discard()].concat(),
            )]
        }
    }
}

fn header(base: libc::c_int, offset: u32, value: &[u8]) -> Vec<Expressions> {
    let load = Expressions::Payload(vec![
        Payload::Base(base.cast_unsigned()),
        Payload::Offset(offset),
        Payload::Len(value.len() as u32),
        Payload::DestinationRegister(register(0)),
    ]);
    equals(load, value)
}

fn meta(key: MetaKey, value: &[u8]) -> Vec<Expressions> {
    equals(
        Expressions::Meta(vec![Meta::DestinationRegister(register(0)), Meta::Key(key)]),
        value,
    )
}

/// `ct direction original`.
fn is_from_client() -> Vec<Expressions> {
    // NFTA_CT_DREG, _KEY
    let attributes = [
        (1, register(0).into()),
        (2, libc::NFT_CT_DIRECTION.cast_unsigned()),
    ];
    equals(expression("ct", numbers(&attributes)), &[0])
}

fn equals(load: Expressions, value: &[u8]) -> Vec<Expressions> {
    let data = Cmp::Data(DataAttribute::Value(value.into()));
    vec![
        load,
        Expressions::Cmp(vec![
            Cmp::SourceRegister(register(0)),
            Cmp::Op(Operator::Equal),
            data,
        ]),
    ]
}

fn dnat(to: IpAddr) -> Vec<Expressions> {
    // NFTA_NAT_TYPE, _FAMILY, _REG_ADDR_MIN
    let attributes = [
        (1, libc::NFT_NAT_DNAT.cast_unsigned()),
        (2, u8::from(family(to)).into()),
        (3, register(0).into()),
    ];
    vec![
        immediate(register(0), DataAttribute::Value(octets(to))),
        expression("nat", numbers(&attributes)),
    ]
}

fn reset() -> Vec<Expressions> {
    // NFTA_REJECT_TYPE
    vec![expression(
        "reject",
        numbers(&[(1, libc::NFT_REJECT_TCP_RST.cast_unsigned())]),
    )]
}

fn discard() -> Vec<Expressions> {
    let code = VerdictAttribute::Code(Verdict::Other(libc::NF_DROP.cast_unsigned()));
    vec![immediate(Register::Verdict, DataAttribute::Verdict(vec![code]))]
}

fn immediate(to: Register, data: DataAttribute) -> Expressions {
    Expressions::Immediate(vec![Immediate::DestinationRegister(to), Immediate::Data(data)])
}
