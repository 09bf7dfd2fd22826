//! Narrows a converted pool's `interfaces: ["*"]` to FerroLB's default, the interfaces on the address's subnet.
//!
//! MetalLB and Cilium announce on all interfaces, but the datapath does not steer traffic that arrives on the
//! interface of another network. The default is therefore better if every selected node reports a subnet that
//! contains the pool. Otherwise `*` stays, because the clients may be on a VLAN in which the nodes have no address.

use std::rc::Rc;

use ferrolb_core::net::range::AddressRange;
use ferrolb_crds::convert::selector::selector;
use ferrolb_crds::node_state::Network;
use kube::ResourceExt;

use super::config::{Layer2, Pool};
use crate::snapshot::Snapshot;

pub(super) fn narrow(pools: &mut [Pool], snapshot: &Snapshot) {
    for pool in pools {
        let has_pool = |network: &&Network| pool.addresses.iter().all(|entry| contains(network, entry));
        for layer2 in pool.layer2.iter_mut().filter(|entry| entry.interfaces == ["*"]) {
            let networks = selected_networks(layer2, snapshot);
            if !networks.is_empty() && networks.iter().all(has_pool) {
                Rc::make_mut(layer2).interfaces.clear();
            }
        }
    }
}

fn selected_networks<'a>(layer2: &Layer2, snapshot: &'a Snapshot) -> Vec<&'a Network> {
    let selectors = &layer2.node_selectors;
    let networks = snapshot.node_states.current.iter().filter_map(|(node, report)| {
        let labels = snapshot.nodes.get(node)?.labels();
        let is_selected = selectors.is_empty() || selectors.iter().any(|raw| selector(raw).matches(labels));
        is_selected.then_some(&report.network)
    });
    networks.collect()
}

/// Whether one subnet has all addresses of a pool's entry.
fn contains(network: &Network, entry: &str) -> bool {
    let subnets = network.interfaces.iter().flat_map(|link| &link.subnets);
    let mut subnets = subnets
        .chain(&network.down_subnets)
        .flat_map(|subnet| subnet.parse::<AddressRange>());
    entry.parse::<AddressRange>().is_ok_and(|range| {
        subnets.any(|subnet| {
            subnet.family() == range.family()
                && subnet.first() <= range.first()
                && range.last() <= subnet.last()
        })
    })
}
