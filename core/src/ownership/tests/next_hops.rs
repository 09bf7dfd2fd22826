//! The election of BGP's floating next hops.

use super::*;
use crate::bgp::config::{self, Peer};
use crate::bgp::{next_hops, plan};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// Adds a next hop per node, and tells these speakers about them.
fn mk_group(speakers: &[&str]) -> Group {
    let mut group = Group::settled(&NODES, 0);
    let mut peer = Peer::new("router", vip(100), 64512, 64513);
    peer.next_hops = (0..3).map(vip).collect();
    let config = plan::Config {
        peers: vec![peer],
        advertisements: vec![config::Advertisement::new("all")],
        ..plan::Config::default()
    };
    next_hops::add_claims(&config, &mut group.cluster);
    for node in speakers {
        group.sync(node);
    }
    group.run(millis(3_000));
    for node in speakers {
        for hop in Vec::from_iter(group.machine(node).plan().trials.keys().copied()) {
            group.act(node, |machine, now| {
                machine.handle_conflicting_host(now, hop, IfIndex(2), None);
            });
        }
    }
    group.run(millis(100));
    group
}

fn owners(group: &Group) -> Vec<NodeName> {
    (0..3).map(|hop| group.owner(vip(hop))).collect()
}

#[test]
fn next_hops_fail_over_without_a_probe_and_return() {
    let mut group = mk_group(&NODES);
    let before = owners(&group);
    assert_eq!(BTreeSet::from_iter(&before).len(), 3);
    group.kill_and_mark_down("n2");
    group.run(millis(10));
    let during = owners(&group);
    assert_eq!(before.iter().zip(&during).filter(|(a, b)| a != b).count(), 1);
    group.boot("n2", 2);
    group.sync("n2");
    group.meet();
    group.run(millis(25_000));
    assert_eq!(owners(&group), before);
}

#[test]
fn a_speaker_that_does_not_know_the_next_hops_causes_no_gap() {
    let mut group = mk_group(&["n1", "n2"]);
    let before = owners(&group);
    group.run(millis(60_000));
    assert_eq!(owners(&group), before);
    assert!((0..3).all(|hop| group.has_no_gap(vip(hop))));
    assert!(group.machine("n3").plan().announcements.is_empty());
}
