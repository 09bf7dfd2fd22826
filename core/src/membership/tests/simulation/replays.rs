//! Replayed datagrams change no state and cannot block a join.

use super::*;

impl Members {
    /// Runs for a while, and captures the datagrams sent to a node.
    fn record(&mut self, to: usize, duration: Duration) -> Vec<Datagram> {
        let end = self.net.now + duration;
        let mut recorded = Vec::new();
        while self.net.now < end {
            self.run(ms(1));
            let in_flight = self.net.in_flight.iter().filter(|packet| packet.to == to);
            recorded.extend(in_flight.map(|packet| packet.payload.clone()));
        }
        recorded.dedup();
        recorded
    }

    /// Replays a datagram to a node.
    fn play(&mut self, to: usize, (from, datagram): &Datagram) -> Result<(), Rejected> {
        let membership = &mut self.nodes.get_mut(&to).unwrap().membership;
        let result = membership.handle_datagram(*from, &mut datagram.clone(), self.net.now);
        self.flush(to);
        result
    }
}

#[test]
fn replays_and_forgeries_change_nothing() {
    let mut lan = Members::new(3, 9);
    lan.converge();
    let recorded = lan.record(0, ms(20_000));
    assert!(recorded.len() > 20, "{} datagrams", recorded.len());
    lan.run(ms(5));

    let state = |lan: &Members| {
        let membership = &lan.nodes[&0].membership;
        format!(
            "{membership:?} {:?} {:?} {}",
            membership.opener,
            membership.poll_timeout(),
            lan.transport.sent.packets
        )
    };
    let before = state(&lan);
    for (from, datagram) in recorded {
        let rejected = lan.play(0, &(from, datagram.clone()));
        assert!(
            matches!(rejected, Err(Rejected::Replayed | Rejected::Stale)),
            "{rejected:?}"
        );
        for at in 0..datagram.len() {
            let mut forged = datagram.clone();
            forged[at] ^= 1;
            assert!(lan.play(0, &(from, forged)).is_err());
            assert!(lan.play(0, &(from, datagram[..at].to_vec())).is_err());
        }
        assert_eq!(
            state(&lan),
            before,
            "nothing has changed, and nothing is answered"
        );
    }
}

#[test]
fn replay_to_a_restarted_group_changes_nothing() {
    let mut lan = Members::new(3, 17);
    // The capture includes the join and an owner's heartbeats.
    let mut recorded = lan.record(0, ms(2000));
    lan.converge();
    lan.set_owner(2, true);
    recorded.extend(lan.record(0, ms(1000)));
    let of_the_lost = recorded
        .iter()
        .filter(|(from, _)| *from == Peer::Socket(address(2)));
    let of_the_lost = of_the_lost.count();
    assert!(of_the_lost > 20, "{of_the_lost} datagrams");
    // All members stop, and node 2 never returns.
    (0..3).for_each(|node| lan.crash(node));
    for node in 0..2 {
        lan.start(node, 3);
    }
    for datagram in recorded {
        for node in 0..2 {
            let _rejected = lan.play(node, &datagram);
        }
        lan.run(ms(1));
    }
    lan.run(ms(1000));
    for node in 0..2 {
        let seen = lan.nodes[&node]
            .events
            .iter()
            .any(|(_, event)| matches!(event, Event::Up(2, _)));
        assert!(!seen, "{node} believes that the node is back");
        assert_eq!(lan.view(node), BTreeSet::from([0, 1]));
    }
}

#[test]
fn replay_flood_blocks_no_join_and_gets_few_replies() {
    let mut lan = Members::new(3, 21);
    lan.converge();
    let recorded = lan.record(0, ms(20_000));
    assert!(recorded.len() > 20, "{} datagrams", recorded.len());
    (0..3).for_each(|node| lan.crash(node));
    // Node 1 restarts, so its captured datagrams are stale. Node 2 does not, so its datagrams look like a new
    // member's.
    for node in [0, 1] {
        lan.start(node, 4);
    }
    lan.converge();
    let mut flood = recorded.iter().cycle();
    let before = lan.transport.sent.packets;
    let start = lan.net.now;
    lan.start(3, 4);
    lan.start(1, 4);
    let mut joined = None;
    while lan.net.now < start + ms(1000) {
        for datagram in flood.by_ref().take(100) {
            let _rejected = lan.play(0, datagram);
        }
        lan.run(ms(1));
        if joined.is_none() && lan.agree(&lan.all()) {
            joined = Some(lan.net.now - start);
        }
    }
    let joined = joined.expect("the join succeeds despite the flood");
    assert!(joined < ms(400), "it took {joined:?}");
    let sent = lan.transport.sent.packets - before;
    assert!(sent < 1000, "100,000 replays caused {sent} datagrams");
}
