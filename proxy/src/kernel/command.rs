//! Encodes nftables commands as netlink messages. Every message names one of FerroLB's tables, so it cannot affect
//! another program's rules.

use std::collections::BTreeMap;

use ferrolb_core::net::address::Family;
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE};
use netlink_packet_netfilter::NetfilterMessageInner;
use netlink_packet_netfilter::nftables::InetHookNumber::{
    Forward, LocalIn, LocalOut, PostRouting, PreRouting,
};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, DevHookNumber, Hook, HookNumber, ListAttribute, NfTablesMessage as Message,
    RuleAttribute, RuleMessage, SetAttribute, SetElementList, SetElementMessage, SetMessage, TableAttribute,
    TableFlags, TableMessage,
};

use super::{set, statement, table_family};
use crate::rules::diff::Command;
use crate::rules::{Chain, Forwarding, Key, Role, Set, Value};

/// The user data that marks the proxy's rules: a type, a length and a value. `nft` does not know the type, so a rule
/// that it has restored or edited lacks the marker. That is how the proxy detects changes by other programs.
pub(super) const OWN_RULE: [u8; 3] = [0xfe, 1, 1];

/// The table that commands apply to.
pub(super) struct Scope {
    pub(super) family: Family,
    /// Which of the proxy's tables this is.
    pub(super) role: Role,
    /// Whether rules forward packets with `dup` or with TEE.
    pub(super) forwarding: Forwarding,
    /// The names of the interfaces of [`Chain::Ingress`], by index.
    pub(super) devices: BTreeMap<u32, String>,
}

impl Scope {
    pub(super) const fn new(family: Family, role: Role) -> Self {
        Self {
            family,
            role,
            forwarding: Forwarding::Dup,
            devices: BTreeMap::new(),
        }
    }

    /// Returns the message and its flags.
    pub(super) fn encode(&self, command: &Command<'_>) -> (NetfilterMessageInner, u16) {
        let in_chain = |chain: &Chain| RuleAttribute::Chain(chain.to_string());
        let (message, flags) = match command {
            Command::AddTable => (Message::NewTable(self.table_message()), NLM_F_CREATE),
            Command::DeleteTable => (Message::DeleteTable(self.table_message()), 0),
            Command::FlushTable => (Message::DeleteRule(self.rules(Vec::new())), 0),
            Command::AddSet(set) => {
                let mut attributes = set::declaration(table_family(self.family), *set);
                attributes.push(SetAttribute::Table(self.table()));
                (Message::NewSet(SetMessage { attributes }), NLM_F_CREATE)
            }
            Command::DeleteSet(name) => {
                let attributes = vec![
                    SetAttribute::Table(self.table()),
                    SetAttribute::Name((*name).to_owned()),
                ];
                (Message::DeleteSet(SetMessage { attributes }), 0)
            }
            Command::FlushSet(set) => (Message::DeleteSetElement(self.all_elements(*set)), 0),
            Command::AddElements(set, added) => {
                (Message::NewSetElement(self.elements(*set, added)), NLM_F_CREATE)
            }
            Command::DeleteElements(set, deleted) => {
                (Message::DeleteSetElement(self.elements(*set, deleted)), 0)
            }
            Command::AddChain(name) => (
                Message::NewChain(self.chain(name.to_string(), self.hook(*name))),
                NLM_F_CREATE,
            ),
            Command::FlushChain(chain) => (Message::DeleteRule(self.rules(vec![in_chain(chain)])), 0),
            Command::DeleteChain(name) => (Message::DeleteChain(self.chain(name.clone(), Vec::new())), 0),
            Command::AddRule(chain, rule) => {
                let expressions = statement::compile(table_family(self.family), self.forwarding, rule);
                let rule = self.rules(vec![
                    in_chain(chain),
                    expressions,
                    RuleAttribute::UserData(OWN_RULE.into()),
                ]);
                (Message::NewRule(rule), NLM_F_CREATE | NLM_F_APPEND)
            }
        };
        (NetfilterMessageInner::NfTables(message), flags)
    }

    pub(super) fn table(&self) -> String {
        self.role.table().to_owned()
    }

    /// A message that names the table. Its empty flags reactivate a table that was made dormant.
    pub(super) fn table_message(&self) -> TableMessage {
        TableMessage {
            attributes: vec![
                TableAttribute::Name(self.table()),
                TableAttribute::Flags(TableFlags::empty()),
            ],
        }
    }

    pub(super) fn rules(&self, mut attributes: Vec<RuleAttribute>) -> RuleMessage {
        attributes.push(RuleAttribute::Table(self.table()));
        RuleMessage { attributes }
    }

    pub(super) fn elements(&self, set: Set, elements: &[(&Key, &Value)]) -> SetElementMessage {
        let encoded = elements
            .iter()
            .map(|(key, value)| ListAttribute::Element(set::element(key, value)));
        let mut message = self.all_elements(set);
        message
            .attributes
            .push(SetElementList::Elements(encoded.collect()));
        message
    }

    pub(super) fn all_elements(&self, set: Set) -> SetElementMessage {
        SetElementMessage {
            attributes: vec![
                SetElementList::Table(self.table()),
                SetElementList::Set(set.to_string()),
            ],
        }
    }

    fn chain(&self, name: String, mut attributes: Vec<ChainAttribute>) -> ChainMessage {
        attributes.extend([ChainAttribute::Table(self.table()), ChainAttribute::Name(name)]);
        ChainMessage { attributes }
    }

    /// The type, hook, priority and policy of a base chain. Empty for a regular chain.
    ///
    /// Conntrack runs at priority -200, kube-proxy's filters at -110, its DNAT at -100, IPVS at -99 and -98,
    /// firewalls near 0, and source NAT at 100.
    fn hook(&self, chain: Chain) -> Vec<ChainAttribute> {
        let inet = HookNumber::Inet;
        let (kind, hook, priority): (_, _, i32) = match chain {
            Chain::Ingress(_) => ("filter", HookNumber::Dev(DevHookNumber::Ingress), 0),
            Chain::RawPrerouting => ("filter", inet(PreRouting), -310),
            Chain::BeforeConntrack => ("filter", inet(PreRouting), -210),
            Chain::Prerouting => ("filter", inet(PreRouting), -150),
            Chain::Translate => ("nat", inet(PreRouting), -101),
            Chain::AfterInput => ("filter", inet(LocalIn), 99),
            Chain::Forward => ("filter", inet(Forward), -10),
            Chain::RawOutput => ("filter", inet(LocalOut), -310),
            Chain::BeforeIpvs => ("filter", inet(LocalOut), -101),
            Chain::AfterIpvs => ("filter", inet(LocalOut), -97),
            Chain::AfterForward => ("filter", inet(PostRouting), 99),
            Chain::Masquerade => ("nat", inet(PostRouting), 101),
            Chain::MarkRequests => ("filter", inet(PreRouting), -160),
            // At -150, some firewalls check the reverse path, and wg-quick overwrites the mark.
            Chain::MarkRequestsAgain => ("filter", inet(PreRouting), -149),
            // After a firewall's reverse path check.
            Chain::MarkReplies => ("filter", inet(PreRouting), 200),
            Chain::MarkOwnReplies => ("route", inet(LocalOut), -140),
            Chain::Postrouting => ("filter", inet(PostRouting), 110),
            _ => return Vec::new(),
        };
        let mut hook = vec![Hook::Number(hook), Hook::Priority(priority.cast_unsigned())];
        if let Chain::Ingress(index) = chain {
            hook.extend(self.devices.get(&index).cloned().map(Hook::NetDeviceName));
        }
        vec![
            ChainAttribute::Type(kind.into()),
            ChainAttribute::Hook(hook),
            ChainAttribute::Policy(libc::NF_ACCEPT as u32),
        ]
    }
}
