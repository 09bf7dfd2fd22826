//! Finds a firewall that accepts every connection whose destination was translated, as firewalld does. Other
//! firewalls judge the VIP's traffic like the node's own.

use std::hash::{DefaultHasher, Hasher as _};
use std::io;

use ferrolb_crds::control_plane::NAME;
use ferrolb_runtime::netfilter::{Family, Socket, numbers};
use netlink_packet_core::{DefaultNla, Emitable as _, NLM_F_DUMP, Nla};
use netlink_packet_netfilter::NetfilterMessageInner::NfTables;
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, ExpressionAttribute, Expressions, Hook, ListAttribute,
    NfTablesMessage as Message, RuleAttribute, RuleMessage,
};

/// The position of `state_mask` in `struct xt_conntrack_mtinfo3`, and its bit for `--ctstate DNAT`.
const STATE_MASK_OFFSET: usize = 150;
const STATE_DNAT: u16 = 1 << 7;

/// The tables that see one VIP's traffic.
pub(super) struct Firewall {
    sockets: [Socket; 2],
    generation: Option<u32>,
    fingerprint: Option<u64>,
}

impl Firewall {
    pub(super) fn open(family: Family) -> io::Result<Self> {
        Ok(Self {
            sockets: [
                Socket::open(NetfilterProtoFamily::Inet)?,
                Socket::open(family.into())?,
            ],
            generation: None,
            fingerprint: None,
        })
    }

    /// A hash of the rules of such a firewall, if there is one. The rules are read only after a change.
    pub(super) fn fingerprint(&mut self) -> Option<u64> {
        let generation = self.sockets[0].generation();
        if std::mem::replace(&mut self.generation, generation) != generation {
            let (mut hasher, mut is_found) = (DefaultHasher::new(), false);
            for socket in &self.sockets {
                for (table, chain) in input_chains(socket) {
                    let mut tests_translation = false;
                    rules(socket, vec![table.clone(), chain], |rule| {
                        tests_translation |= expressions(rule).any(is_translation_test);
                    });
                    if tests_translation {
                        is_found = true;
                        rules(socket, vec![table], |rule| hasher.write(&encode(rule)));
                    }
                }
            }
            self.fingerprint = is_found.then(|| hasher.finish());
        }
        self.fingerprint
    }
}

/// The table and name of each chain on the input hook, except this program's.
fn input_chains(socket: &Socket) -> Vec<(RuleAttribute, RuleAttribute)> {
    let is_input = |hook: &Hook| matches!(hook, Hook::Number(number) if u32::from(*number) == libc::NF_INET_LOCAL_IN as u32);
    let mut chains = Vec::new();
    let dump = Message::GetChain(ChainMessage {
        attributes: Vec::new(),
    });
    // An error concerns one message that the library cannot parse, or a change that causes another scan.
    let _ = socket.request(NfTables(dump), NLM_F_DUMP, |reply| {
        let NfTables(Message::NewChain(chain)) = reply else {
            return;
        };
        let (mut table, mut name, mut is_wanted) = (None, None, false);
        for attribute in chain.attributes {
            match attribute {
                ChainAttribute::Table(it) if it != NAME => table = Some(RuleAttribute::Table(it)),
                ChainAttribute::Name(it) => name = Some(RuleAttribute::Chain(it)),
                ChainAttribute::Hook(hook) => is_wanted = hook.iter().any(is_input),
                _ => {}
            }
        }
        chains.extend(table.zip(name).filter(|_| is_wanted));
    });
    chains
}

fn rules(socket: &Socket, attributes: Vec<RuleAttribute>, mut visit: impl FnMut(&[RuleAttribute])) {
    let dump = Message::GetRule(RuleMessage { attributes });
    let _ = socket.request(NfTables(dump), NLM_F_DUMP, |reply| {
        if let NfTables(Message::NewRule(rule)) = reply {
            visit(&rule.attributes);
        }
    });
}

fn expressions(rule: &[RuleAttribute]) -> impl Iterator<Item = &ExpressionAttribute> {
    let lists = rule.iter().flat_map(|attribute| match attribute {
        RuleAttribute::Expressions(list) => list.as_slice(),
        _ => &[],
    });
    lists.flat_map(|element| match element {
        ListAttribute::Element(attributes) => attributes.as_slice(),
        _ => &[],
    })
}

/// Whether it is nftables' `ct status`, or iptables' `--ctstate DNAT`.
fn is_translation_test(attribute: &ExpressionAttribute) -> bool {
    let ExpressionAttribute::Data(Expressions::Other {
        expression_type,
        attributes,
    }) = attribute
    else {
        return false;
    };
    let has_dnat = |info: &DefaultNla| {
        let mut bytes = vec![0; info.value_len()];
        info.emit_value(&mut bytes);
        let mask = bytes.get(STATE_MASK_OFFSET..).and_then(<[u8]>::first_chunk);
        mask.is_some_and(|mask| u16::from_ne_bytes(*mask) & STATE_DNAT != 0)
    };
    match expression_type.as_str() {
        // NFTA_CT_KEY
        "ct" => numbers(&[(2, libc::NFT_CT_STATUS as u32)])
            .iter()
            .all(|key| attributes.contains(key)),
        // NFTA_MATCH_NAME
        "match" => {
            attributes.contains(&DefaultNla::new(1, b"conntrack\0".into())) && attributes.iter().any(has_dnat)
        }
        _ => false,
    }
}

fn encode(rule: &[RuleAttribute]) -> Vec<u8> {
    let mut bytes = vec![0; rule.buffer_len()];
    rule.emit(&mut bytes);
    bytes
}
