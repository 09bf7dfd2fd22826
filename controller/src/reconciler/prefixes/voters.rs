//! Selects the nodes that have a say in the prefix: those that use SLAAC.

use std::collections::BTreeSet;

use ferrolb_core::net::prefix::Prefix;
use ferrolb_core::resources::pool::prefix::Link;
use ferrolb_crds::node_state::Network;
use ferrolb_runtime::index::{Index, ObjectKey};
use kube::api::DynamicObject;

/// A reduced NodeState.
#[derive(Debug, PartialEq)]
pub(super) struct NodeLinks {
    links: Vec<Link>,
    has_slaac: bool,
}

impl NodeLinks {
    pub(super) fn new(state: &DynamicObject) -> Self {
        let network = state.data.get("network").cloned().unwrap_or_default();
        let network: Network = serde_json::from_value(network).unwrap_or_default();
        let parse = |texts: &[String]| texts.iter().filter_map(|text| Prefix::parse(text)).collect();
        let prefixes = network.interfaces.iter().map(|link| parse(&link.prefixes));
        Self {
            links: network.links().0.into_iter().zip(prefixes).collect(),
            has_slaac: network
                .interfaces
                .iter()
                .any(|it| !it.prefixes.is_empty() || !it.former_prefixes.is_empty()),
        }
    }
}

/// A node stays a voter when it loses its addresses, or one confused node would decide while the router is down.
#[derive(Default)]
pub(super) struct Voters(BTreeSet<ObjectKey>);

impl Voters {
    /// All nodes if none uses SLAAC, so that the pool reports that.
    pub(super) fn select<'a>(
        &mut self,
        nodes: &'a Index<NodeLinks>,
    ) -> impl Iterator<Item = (&'a ObjectKey, &'a [Link])> {
        let voters = nodes
            .iter()
            .filter(|(key, node)| node.has_slaac || self.0.contains(key));
        self.0 = voters.map(|(key, _)| key.clone()).collect();
        let selected = nodes
            .iter()
            .filter(|(key, _)| self.0.is_empty() || self.0.contains(key));
        selected.map(|(key, node)| (key, node.links.as_slice()))
    }
}

#[cfg(test)]
mod tests {
    use ferrolb_runtime::index::Change;

    use super::*;

    #[test]
    fn only_nodes_that_have_used_slaac_vote() {
        let (mut voters, mut nodes) = (Voters::default(), Index::new());
        for (with_slaac, expected) in [("", "abc"), ("a", "a"), ("b", "ab")] {
            for name in ["a", "b", "c"] {
                let node = NodeLinks {
                    links: Vec::new(),
                    has_slaac: with_slaac.contains(name),
                };
                nodes.absorb(Change::Apply(ObjectKey::cluster(name), node));
            }
            assert_eq!(
                String::from_iter(voters.select(&nodes).map(|(key, _)| key.name.as_str())),
                expected
            );
        }
    }
}
