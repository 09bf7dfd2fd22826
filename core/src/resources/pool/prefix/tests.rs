use super::*;
use crate::k8s::selector::{Requirement, Selector};
use crate::net::interface::{IfIndex, MacAddress};
use crate::resources::pool::layout::tests::mk_pool;

const ENTRY: &str = "2001:db8:a::100/120";

fn prefix(digit: char) -> Prefix {
    Prefix::parse(&format!("2001:db8:{digit}::/64")).unwrap()
}

fn link(name: &str, subnet: &str, prefixes: &str) -> Link {
    let interface = Interface {
        index: IfIndex(0),
        name: name.to_owned(),
        mac: MacAddress::BROADCAST,
        port_macs: Vec::new(),
        addresses: vec![subnet.parse().unwrap()],
        default_routes: Vec::from_iter((name == "eth0").then_some(Family::V4)),
    };
    (interface, prefixes.chars().map(prefix).collect())
}

fn on(interfaces: &str) -> Vec<Advertisement> {
    vec![Advertisement {
        name: String::new(),
        node_selectors: Vec::new(),
        interfaces: interfaces.split_whitespace().map(str::to_owned).collect(),
        preferred_nodes: Vec::new(),
    }]
}

/// `nodes` has the prefixes on each node's `eth0`. Every `vlan30` has the prefix `3`.
#[track_caller]
fn check(entries: &[&str], layer2: &[Advertisement], nodes: &str, expected: Result<char, &str>) {
    let links = |seen| {
        [
            link("eth0", "10.0.0.0/24", seen),
            link("vlan30", "10.0.30.0/24", "3"),
        ]
    };
    let (links, labels) = (Vec::from_iter(nodes.split(',').map(links)), Labels::new());
    let voters = Vec::from_iter(links.iter().map(|links| (&labels, &links[..])));
    match (
        choose(&mk_pool("p", 1, entries), layer2, None, &voters).map(|all| all[0]),
        expected,
    ) {
        (Err(message), Err(part)) => assert!(message.contains(part), "{nodes}: {message}"),
        (chosen, _) => assert_eq!(chosen, expected.map(prefix).map_err(str::to_owned), "{nodes}"),
    }
}

#[test]
fn moves_only_when_most_nodes_have_a_replacement() {
    for (nodes, expected) in [
        ("b", Ok('b')),
        ("b,b,a", Ok('b')),
        ("b,b,", Ok('b')),
        ("1b,1b,1b", Ok('b')),
        ("a,a,b", Ok('a')),
        ("1ab,1ab,1ab", Ok('a')),
        (",,", Err("No node has")),
        (",,b", Err("1 of 3 have 2001:db8:b::/64")),
        ("a,b", Err("disagree")),
        ("ab,b", Err("disagree")),
    ] {
        check(&[ENTRY], &on(""), nodes, expected);
    }
}

#[test]
fn takes_the_prefix_of_the_pools_own_network() {
    check(&[ENTRY], &on("vlan*"), "a", Ok('3'));
    check(&[ENTRY, "10.0.30.9"], &on(""), "b", Ok('3'));
    check(&[ENTRY, "10.0.40.9"], &on(""), "b", Err("No ready node"));
    check(&[ENTRY], &on("vlan40"), "b", Err("No ready node"));
    check(&["2001:db8:3::9"], &on(""), "b", Err("is on vlan30"));
    let mut selective = on("");
    let requirements = vec![Requirement::Exists("edge".to_owned())];
    selective[0].node_selectors = vec![Selector { requirements }];
    check(&[ENTRY], &selective, "b", Err("No ready node"));
}

#[test]
fn names_what_is_wrong_with_the_pool() {
    check(&[ENTRY], &[], "b", Err("spec.layer2 is empty"));
    for (entries, part) in [
        (
            &["10.0.0.9", "fd00::9", "::100-::1ff"][..],
            "no global IPv6 entry",
        ),
        (&["2001:db8::/56"], "[0]: \"2001:db8::/56\" is not within"),
        (
            &[ENTRY, "2001:db8:b::9"],
            "[1]: \"2001:db8:b::9\" is not within 2001:db8:a::/64",
        ),
        (&[ENTRY, ENTRY], "invalid entry"),
    ] {
        check(entries, &on(""), "b", Err(part));
    }
}
