//! Ownership is sticky: only a live owner starts a move.

use super::*;

#[test]
fn a_node_that_recovers_does_not_take_back() {
    let mut group = Group::settled(&["n1", "n2"], 4);
    group.kill_and_mark_down("n1");
    group.run(millis(1_000));
    assert_eq!(group.shares(), [4]);
    let before = group.moves.len();
    group.boot("n1", 2);
    group.sync("n1");
    group.meet();
    group.run(millis(5_000));
    assert_eq!(group.shares(), [0, 4]);
    assert_eq!(group.moves.len(), before, "nothing moves: {:#?}", group.moves);
}

#[test]
fn owner_stays_with_an_invalid_selector() {
    let mut group = Group::settled(&["n1", "n2"], 1);
    let owner = group.owner(vip(0));
    let invalid = crate::k8s::selector::Selector {
        requirements: vec![crate::k8s::selector::Requirement::Invalid],
    };
    group.cluster.pools.get_mut("home").unwrap()[0].node_selectors = vec![invalid];
    group.cluster.claims.insert(vip(1), mk_claim(vip(1)));
    group.sync_all();
    group.run(millis(5_000));
    assert_eq!(group.owner(vip(0)), owner);
    assert_eq!(group.announcers(vip(1)), [""; 0], "it selects nobody new");
}
