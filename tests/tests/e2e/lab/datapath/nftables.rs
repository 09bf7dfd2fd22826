//! Reads a node's nftables rules and sets.

use std::net::IpAddr;

use anyhow::{Context, Result};
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::lab::node::Node;

/// The listing of the proxy's tables in one IP family.
pub(super) struct Tables(String);

impl Tables {
    pub(super) fn read(node: &Node, vip: IpAddr) -> Result<Self> {
        let family = if vip.is_ipv4() { "ip" } else { "ip6" };
        let ruleset = node.exec("nft", &["list", "ruleset", family])?;
        let start = format!("table {family} ferrolb");
        let tables = ruleset.split_inclusive("\n}\n");
        Ok(Self(tables.filter(|table| table.starts_with(&start)).collect()))
    }

    /// The name of each set or map, and the words of its elements.
    pub(super) fn sets(&self) -> impl Iterator<Item = (&str, Vec<&str>)> {
        let blocks = self.0.split("\n\t}");
        blocks.filter_map(|block| {
            let (_, set) = block.split_once("\n\tset ").or(block.split_once("\n\tmap "))?;
            let (_, elements) = set.split_once("elements = {").unwrap_or_default();
            let words = elements.split_whitespace().map(|word| word.trim_end_matches(','));
            Some((set.split(' ').next()?, words.collect()))
        })
    }

    pub(super) fn set(&self, name: &str) -> Result<Vec<&str>> {
        let set = self.sets().find(|(other, _)| *other == name);
        Ok(set.with_context(|| format!("there is no set {name}"))?.1)
    }

    /// Whether the proxy relies on its peers' notices. Until then, it searches all nodes for a new UDP flow.
    pub(super) fn has_caught_up(&self) -> bool {
        self.0.contains("@dns") && self.0.contains("jump search") && !self.0.contains("!= @dns jump search")
    }

    /// The ID that a peer's probes carry.
    pub(super) fn node_id(&self, peer: IpAddr) -> Result<u32> {
        let words = self.set("node-ids")?.into_iter();
        let id = words.skip_while(|word| word.parse() != Ok(peer)).nth(2);
        let (high, low) = id
            .and_then(|id| id.split_once(':'))
            .context("the peer has no ID")?;
        Ok(u32::from_str_radix(high, 16)? << 16 | u32::from_str_radix(low, 16)?)
    }

    /// The number by which a trial's probes name the local pod's open port.
    pub(super) fn target(&self) -> Result<u16> {
        let mut rules = self.0.lines();
        let rule = rules.find(|rule| rule.contains("dnat") && rule.ends_with(":8080"));
        let rule = rule.context("no trial is active")?;
        let number = word_after(rule, "@th,144,16")?;
        Ok(u16::from_str_radix(number.trim_start_matches("0x"), 16)?)
    }
}

/// Reads and resets a named counter of the table `inet test`.
pub(super) fn take_count(netns: &Netns, counter: &str) -> Result<usize> {
    let listing = netns.exec("nft", &["reset", "counter", "inet", "test", counter])?;
    Ok(word_after(&listing, "packets")?.parse()?)
}

fn word_after<'a>(text: &'a str, name: &str) -> Result<&'a str> {
    let word = text.split_whitespace().skip_while(|word| *word != name).nth(1);
    word.with_context(|| format!("no {name} in {text}"))
}
