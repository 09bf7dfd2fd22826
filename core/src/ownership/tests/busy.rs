//! Reconciling thousands of VIPs must not block gossip or overload peers.

use super::*;
use crate::placement::table::{Changes, Entry};

/// Speakers with 10,000 claims and no peers.
fn mk_group(nodes: &[&str]) -> Group {
    let mut group = Group::new(nodes, 0);
    group.cluster.claims = mk_claims(10_000);
    group.sync_all();
    group
}

/// Gives a speaker more than one batch of dirty VIPs.
fn keep_busy<'a>(group: &'a mut Group, node: &str) -> &'a mut Ownership {
    for info in group.cluster.nodes.values_mut() {
        info.labels.insert("rack".to_owned(), "1".to_owned());
    }
    group.sync(node);
    let machine = group.machine(node);
    assert!(machine.is_interrupted());
    machine
}

/// How many messages of a kind one speaker has sent another.
fn count(group: &Group, from: &str, to: &str, is_counted: impl Fn(&Message) -> bool) -> usize {
    let sent = group.sent_since(0, from, to).into_iter();
    sent.filter(|(_, message)| is_counted(message)).count()
}

#[test]
fn yields_to_the_driver_after_1000_vips() {
    let mut group = mk_group(&["n1"]);
    let machine = group.machine("n1");
    assert_eq!(machine.vips.dirty_len(), 9_000);
    assert_eq!(machine.poll_timeout(), Some(Time::ZERO), "it goes on at once");
    let now = Time::from_millis(1_000);
    machine.handle_member(
        now,
        &MemberEvent::Up {
            node: "n2".into(),
            boot: Boot(1),
        },
    );
    assert_eq!(
        machine.vips.dirty_len(),
        9_000,
        "other input does not start a batch"
    );
    machine.handle_timeout(now);
    assert_eq!(machine.vips.dirty_len(), 8_000);
}

#[test]
fn stall_withdraws_and_restores_all_vips_at_once() {
    let mut group = mk_group(&["n1"]);
    group.run(millis(5_000));
    assert_eq!(group.shares(), [10_000]);
    group.act("n1", Ownership::handle_pause);
    assert_eq!(group.shares(), [0]);
    group.act("n1", Ownership::handle_backlog_read);
    assert_eq!(group.shares(), [10_000], "with no others to hear");
}

#[test]
fn limits_retransmissions_to_a_silent_peer() {
    let mut group = mk_group(&["n1", "n2"]);
    group.up("n1", "n2");
    group.kill("n2");
    group.run(millis(4_000));
    assert_eq!(group.shares(), [10_000]);
    let changes = count(&group, "n1", "n2", |message| {
        matches!(message, Message::Changes(_))
    });
    assert!((16..60).contains(&changes), "{changes} datagrams of records");
    let epochs = count(&group, "n1", "n2", |message| {
        matches!(message, Message::FloorsWanted { .. })
    });
    assert!((5..40).contains(&epochs), "{epochs} requests for epochs");
}

#[test]
fn a_busy_owner_yields_to_a_greater_record_at_once() {
    let mut group = mk_group(&["n1", "n2"]);
    group.meet();
    group.run(millis(5_000));
    let (vip, announcement) = group.machine("n2").plan().announcements.last_key_value().unwrap();
    let (vip, epoch) = (*vip, Epoch(announcement.epoch).next());
    let after = group.machine("n1").replicator.table().version();
    let entry = Entry {
        vip,
        version: after.next(),
        epoch,
        standing: RecordState::Held { slot: 0 },
    };
    let changes = Changes {
        after,
        upto: after.next(),
        entries: vec![entry],
    };
    let now = group.net.now;
    let machine = keep_busy(&mut group, "n2");
    machine.handle_message(now, &"n1".into(), Boot(1), Message::Changes(changes));
    assert!(!machine.plan().announcements.contains_key(&vip));
}

#[test]
fn refusal_does_not_resend_other_offers() {
    let mut group = Group::settled(&["n1", "n2"], 100);
    let now = group.net.now;
    let machine = group.machine("n1");
    let offered = |machine: &mut Ownership| -> Vec<Offer> {
        let effects = std::iter::from_fn(|| machine.poll_effect());
        let offers = effects.filter_map(|effect| match effect {
            Effect::Send {
                message: Message::Offers(offers),
                ..
            } => Some(offers),
            _ => None,
        });
        offers.flatten().collect()
    };
    machine.handle_drain(now);
    let offers = offered(machine);
    assert!(offers.len() > 10, "{offers:?}");
    let Offer { vip, epoch, .. } = offers[0];
    let refusals = Message::Refusals(vec![Refusal { vip, epoch }]);
    machine.handle_message(now, &"n2".into(), Boot(1), refusals);
    assert_eq!(offered(machine), []);
}

#[test]
fn busy_target_answers_before_publishing_its_record() {
    let mut group = mk_group(&["n1", "n2"]);
    group.meet();
    group.run(millis(5_000));
    let (vip, announcement) = group.machine("n1").plan().announcements.last_key_value().unwrap();
    let offer = Offer {
        vip: *vip,
        epoch: Epoch(announcement.epoch).next(),
        reason: MoveReason::Drain,
    };
    let now = group.net.now;
    let machine = keep_busy(&mut group, "n2");
    machine.handle_message(now, &"n1".into(), Boot(1), Message::Offers(vec![offer]));
    assert!(machine.plan().announcements.contains_key(&offer.vip));
}
