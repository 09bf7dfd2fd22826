//! Recovery after a process stall.

use super::*;

/// Stalls a speaker. Its messages queue up until it resumes.
fn pause(group: &mut Group, node: &str, duration: Duration, waiting: Vec<(NodeName, Message)>) {
    let machine = group.suspend(node);
    group.run(duration);
    group.resume(node, machine);
    group.act(node, Ownership::handle_pause);
    for (from, message) in waiting {
        group.hand(node, from.as_str(), 1, message);
    }
    group.act(node, Ownership::handle_backlog_read);
}

#[test]
fn an_owner_that_others_replaced_never_answers_again() {
    let mut group = Group::settled(&["n1", "n2", "n3"], 1);
    let owner = group.owner(vip(0));
    let machine = group.suspend(owner.as_str());
    for at in group.names() {
        group.down(at.as_str(), owner.as_str());
    }
    group.run(millis(1_000));
    let next = group.owner(vip(0));
    group.resume(owner.as_str(), machine);
    group.act(owner.as_str(), Ownership::handle_pause);
    group.act(owner.as_str(), Ownership::handle_backlog_read);
    for _ in 0..100 {
        assert_eq!(group.announcers(vip(0)), [next.as_str()]);
        group.run(millis(1));
    }
    let silenced = &group.machine(owner.as_str()).plan().silenced;
    assert_eq!(silenced[&vip(0)], crate::reason::Withheld::OtherOwner);
}

#[test]
fn drain_during_a_stall_ends_on_time() {
    let mut group = Group::settled(&["n1", "n2"], 1);
    let owner = group.owner(vip(0));
    // No peer can take the VIP or send a digest.
    group.isolate(owner.as_str());
    group.act(owner.as_str(), Ownership::handle_drain);
    pause(&mut group, owner.as_str(), millis(5_000), Vec::new());
    group.run(millis(100));
    let machine = group.machine(owner.as_str());
    assert!(machine.is_drained() && !machine.is_resuming());
    let silenced = machine.plan().silenced[&vip(0)];
    assert_eq!(silenced, crate::reason::Withheld::Draining);
}

#[test]
fn backlog_does_not_count_as_confirmation() {
    let mut group = Group::settled(&["n1", "n2"], 1);
    let owner = group.owner(vip(0));
    let other = other_than(&["n1", "n2"], &owner);
    let digest = group.sent.iter().rev().find_map(|(_, from, to, message)| {
        let is_digest = matches!(message, Message::Digest(_));
        (*from == other && *to == owner && is_digest).then(|| message.clone())
    });
    let waiting = vec![(other.clone(), digest.expect("they talk all the time"))];
    group.isolate(owner.as_str());
    pause(&mut group, owner.as_str(), millis(500), waiting);
    group.run(millis(990));
    assert_eq!(
        group.announcers(vip(0)),
        [""; 0],
        "no peer has sent a digest since"
    );
    group.run(millis(20));
    assert_eq!(group.owner(vip(0)), owner, "for a second at most");
}

#[test]
fn refuses_an_offer_from_the_backlog() {
    let mut group = Group::settled(&["n1", "n2"], 1);
    let owner = group.owner(vip(0));
    let other = other_than(&["n1", "n2"], &owner);
    let before = group.moves.len();
    let offer = Offer {
        vip: vip(0),
        epoch: Epoch(2),
        reason: MoveReason::Drain,
    };
    let waiting = vec![(owner.clone(), Message::Offers(vec![offer]))];
    pause(&mut group, other.as_str(), millis(160), waiting);
    group.run(millis(500));
    assert_eq!(group.owner(vip(0)), owner);
    assert_eq!(group.moves.len(), before);
}
