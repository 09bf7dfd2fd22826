//! Replication of profiles and records.

use super::*;

fn has_record(message: &Message) -> bool {
    matches!(message, Message::Changes(changes) if !changes.entries.is_empty())
}

#[test]
fn a_record_is_pushed_at_once_and_every_15_ms_until_it_is_acknowledged() {
    let mut group = Group::settled(&["n1", "n2"], 0);
    group.cut("n1", "n2");
    group.cut("n2", "n1");
    group.cluster.claims.insert(vip(0), mk_claim(vip(0)));
    let (start, before) = (group.net.now, group.sent.len());
    group.sync("n1");
    group.sync("n2");
    group.run(millis(120));
    let owner = if group.machine("n1").replicator.table().held() == 1 {
        "n1"
    } else {
        "n2"
    };
    let other = if owner == "n1" { "n2" } else { "n1" };
    let pushes = |group: &Group| -> Vec<_> {
        let sent = group.sent_since(before, owner, other).into_iter();
        sent.filter(|(_, message)| has_record(message))
            .map(|(at, _)| (at - start).as_millis())
            .collect()
    };
    let pushed = pushes(&group);
    let gaps: BTreeSet<_> = pushed.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert_eq!(gaps, BTreeSet::from([15]), "{pushed:?}");
    group.heal();
    group.run(millis(30));
    let pushed = pushes(&group);
    group.run(millis(300));
    assert_eq!(pushes(&group), pushed, "it was acknowledged");
}

#[test]
fn digest_repairs_both_directions() {
    let mut group = Group::settled(&["n1"], 1);
    let digest = |table, held| {
        Message::Digest(Digest {
            profile: Version::NONE,
            table: Version(table),
            have: Have {
                boot: Boot(1),
                profile: Version(9),
                table: Version(held),
            },
        })
    };
    group.hand("n1", "n2", 1, digest(0, 1));
    let before = group.sent.len();
    group.hand("n1", "n2", 1, digest(0, 1));
    assert_eq!(group.sent.len(), before, "both sides are in sync");
    group.hand("n1", "n2", 1, digest(5, 1));
    let asked = Have {
        boot: Boot(1),
        profile: Version::NONE,
        table: Version::NONE,
    };
    let sent: Vec<_> = group.sent_since(before, "n1", "n2");
    assert_eq!(
        sent.last().map(|(_, message)| *message),
        Some(&Message::Have(asked))
    );
    let before = group.sent.len();
    group.hand("n1", "n2", 1, digest(0, 0));
    let sent = group.sent_since(before, "n1", "n2");
    assert!(sent.iter().any(|(_, message)| has_record(message)), "{sent:#?}");
}

#[test]
fn request_restarts_retransmission() {
    let mut group = Group::settled(&["n1", "n2"], 0);
    group.isolate("n2");
    group.kill("n2");
    group.cluster.nodes.get_mut("n2").unwrap().network_unavailable = true;
    group.cluster.claims.insert(vip(0), mk_claim(vip(0)));
    let before = group.sent.len();
    group.sync("n1");
    let pushes = |group: &Group| {
        let sent = group.sent_since(before, "n1", "n2").into_iter();
        sent.filter(|(_, message)| has_record(message)).count()
    };
    group.run(millis(310));
    let pushed = pushes(&group);
    assert_eq!(pushed, 21, "at once, and twenty times more");
    let asked = Have {
        boot: Boot(1),
        profile: Version(9),
        table: Version::NONE,
    };
    group.hand("n1", "n2", 1, Message::Have(asked));
    group.run(millis(50));
    assert_eq!(pushes(&group), pushed + 4, "every 15 ms");
}

#[test]
fn replicates_10000_records_within_the_datagram_limit() {
    let mut group = Group::new(&["n1", "n2"], 0);
    for index in 0..10_000_u32 {
        let vip = IpAddr::from((0x0a00_0000 + index).to_be_bytes());
        group.cluster.claims.insert(vip, mk_claim(vip));
    }
    group.cluster.nodes.get_mut("n2").unwrap().network_unavailable = true;
    for claim in group.cluster.claims.values_mut().map(Arc::make_mut) {
        claim.status_epoch = u64::MAX / 2;
    }
    group.cluster.pools.get_mut("home").unwrap()[0].interfaces = vec!["eth0".to_owned()];
    for node in ["n1", "n2"] {
        group.sync(node);
    }
    group.meet();
    group.run(millis(500));
    assert_eq!(group.machine("n1").replicator.table().held(), 10_000);
    assert_eq!(group.machine("n2").peers.load(0).of(&"n1".into()), 10_000);
    for (_, _, _, message) in &group.sent {
        assert!(message.encode().len() <= crate::membership::MAX_MESSAGE);
    }
}

#[test]
fn advertises_records_beyond_the_window() {
    let mut group = Group::settled(&["n1", "n2"], 0);
    for index in 0..4_000_u32 {
        let vip = IpAddr::from((0xc000_1000 + index).to_be_bytes());
        group.cluster.claims.insert(vip, mk_claim(vip));
    }
    group.sync("n1");
    group.run(LATENCY);
    let now = group.net.now;
    let n2 = group.machine("n2");
    assert!(
        n2.peers.load(0).of(&"n1".into()) < 2_000,
        "the rest is not here yet"
    );
    assert!(
        n2.peers.awaits_records_until(now, &Timing::default()).is_some(),
        "until then it takes nothing"
    );
    group.run(millis(10));
    assert_eq!(
        group
            .machine("n2")
            .peers
            .awaits_records_until(now, &Timing::default()),
        None
    );
}
