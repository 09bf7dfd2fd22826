//! Tests of the interfaces that a converted pool gets in a cluster.

use super::*;
use crate::snapshot::fixture::{merged, node, reporting, state};

/// All nodes are in 192.0.2.0/24. Only n1, which has the label `edge`, is also in 198.51.100.0/24.
fn cluster() -> Snapshot {
    let mut n1 = state("n1", &[]);
    let vlan = json!({"name": "vlan20", "macAddress": "", "subnets": ["198.51.100.0/24"]});
    n1["network"]["interfaces"].as_array_mut().unwrap().push(vlan);
    let mut snapshot = reporting(&[n1, state("n2", &[]), state("n3", &[])]);
    snapshot.add(&merged(
        node("n1"),
        json!({"metadata": {"labels": {"edge": "a"}}}),
    ));
    snapshot
}

#[test]
fn omits_the_wildcard_only_if_all_selected_nodes_have_the_pools_subnet() {
    for (addresses, advertisement, expected) in [
        ("192.0.2.16/28", "", json!(null)),
        ("192.0.2.16/28", "interfaces: [eth1]", json!(["eth1"])),
        ("192.0.2.250-192.0.3.5", "", json!(["*"])),
        ("192.0.2.16/28, '2001:db8::/120'", "", json!(["*"])),
        ("198.51.100.16/28", "", json!(["*"])),
        (
            "198.51.100.16/28",
            "nodeSelectors: [{matchLabels: {edge: a}}]",
            json!(null),
        ),
        (
            "198.51.100.16/28",
            "nodeSelectors: [{matchLabels: {edge: b}}]",
            json!(["*"]),
        ),
    ] {
        let head = "---\napiVersion: metallb.io/v1beta1\nmetadata: {name: lan}";
        let file = format!(
            "{head}\nkind: IPAddressPool\nspec: {{addresses: [{addresses}]}}\n\
             {head}\nkind: L2Advertisement\nspec: {{{advertisement}}}"
        );
        let migration = convert_in(&file, None, |snapshot| *snapshot = cluster());
        let entry = &by_pool(&migration, "layer2")["lan"][0];
        assert_eq!(
            (&entry["name"], &entry["interfaces"]),
            (&json!("lan"), &expected),
            "{file}"
        );
    }
}
