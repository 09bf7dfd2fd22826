use std::time::Duration;

use super::samples::{ETH0, eth0, message, prefix, sent_by};
use super::*;

struct Lan {
    discovery: RouterDiscovery,
    followed: Vec<Option<Prefix>>,
    now: Time,
    /// The frames that answer a solicitation.
    answers: Vec<Vec<u8>>,
    /// The second of each solicitation.
    solicited: Vec<u64>,
}

/// An advertisement of a default router, with infinite lifetimes.
fn offer(router: u16, prefixes: &[u16]) -> Vec<u8> {
    sent_by(
        router,
        message(1800, &Vec::from_iter(prefixes.iter().map(|it| (*it, u32::MAX)))),
    )
}

impl Lan {
    /// A pool is in prefix `a`.
    fn new(answers: &[Vec<u8>]) -> Self {
        Self {
            discovery: RouterDiscovery::default(),
            followed: vec![Some(prefix(0xa))],
            now: Time::ZERO,
            answers: answers.to_vec(),
            solicited: Vec::new(),
        }
    }

    /// Router 1 has advertised `a` a minute ago.
    fn settled() -> Self {
        let mut lan = Self::new(&[offer(1, &[0xa])]);
        lan.reports(1, &[]).reports(60, &[0xa]);
        assert_eq!(std::mem::take(&mut lan.solicited), [1]);
        lan
    }

    fn hear(&mut self, frames: &[Vec<u8>]) -> &mut Self {
        for frame in frames {
            self.discovery.receive(self.now, ETH0, frame);
        }
        self
    }

    /// The routers send these frames now, and as their answers.
    fn advertise(&mut self, frames: &[Vec<u8>]) -> &mut Self {
        self.answers = frames.to_vec();
        self.hear(frames)
    }

    /// Returns the current prefixes one second later.
    fn tick(&mut self) -> Vec<Prefix> {
        self.now = self.now + Duration::from_secs(1);
        let frames = self.discovery.poll(self.now, &[&eth0()], &self.followed);
        let routers::LinkPrefixes { current, .. } = self
            .discovery
            .prefixes(self.now)
            .remove(&ETH0)
            .unwrap_or_default();
        if !frames.is_empty() {
            self.solicited.push(self.now.since_origin().as_secs());
            self.hear(&self.answers.clone());
        }
        current
    }

    #[track_caller]
    fn reports(&mut self, seconds: u32, expected: &[u16]) -> &mut Self {
        for second in 1..=seconds {
            assert_eq!(
                self.tick(),
                Vec::from_iter(expected.iter().copied().map(prefix)),
                "after {second} s"
            );
        }
        self
    }
}

#[test]
fn deprecation_and_expiry_need_no_solicitation() {
    let mut lan = Lan::settled();
    for _ in 0..20 {
        lan.hear(&[sent_by(1, message(1800, &[(0xa, 0), (0xb, 60)]))])
            .reports(59, &[0xb]);
        assert_eq!(lan.discovery.prefixes(lan.now)[&ETH0].former, [prefix(0xa)]);
    }
    assert!(lan.reports(60, &[]).solicited.is_empty());
}

#[test]
fn a_silent_replacement_takes_one_solicitation() {
    let mut lan = Lan::settled();
    for new in 0xb..0x1f {
        lan.advertise(&[offer(1, &[new])])
            .reports(4, &[new - 1, new])
            .reports(1, &[new]);
    }
    assert_eq!(lan.solicited.len(), 20);
    assert_eq!(lan.discovery.prefixes(lan.now)[&ETH0].former.len(), 7);
}

#[test]
fn a_prefix_can_be_dropped_later_beside_a_second_router() {
    let mut lan = Lan::settled();
    lan.advertise(&[offer(1, &[0xa, 0xb]), offer(2, &[0xf])])
        .reports(600, &[0xa, 0xb, 0xf]);
    lan.advertise(&[offer(1, &[0xb]), offer(2, &[0xf])])
        .reports(4, &[0xa, 0xb, 0xf])
        .reports(60, &[0xb, 0xf]);
}

#[test]
fn a_replaced_router_is_solicited_three_times() {
    let mut lan = Lan::settled();
    lan.advertise(&[offer(2, &[0xb])])
        .reports(12, &[0xa, 0xb])
        .reports(60, &[0xb]);
    assert_eq!(lan.solicited, [62, 66, 70]);
}

#[test]
fn an_expired_router_loses_its_prefixes_only_beside_another() {
    for leftover in [vec![], vec![sent_by(1, message(0, &[(0xa, u32::MAX)]))]] {
        Lan::settled().advertise(&leftover).reports(4000, &[0xa]);
        let frames = [leftover, vec![offer(2, &[0xb])]].concat();
        let mut lan = Lan::settled();
        lan.advertise(&[offer(1, &[0xa]), offer(2, &[0xb])])
            .reports(60, &[0xa, 0xb]);
        lan.advertise(&frames).reports(1800, &[0xa, 0xb]);
        lan.hear(&frames).reports(12, &[0xa, 0xb]).reports(60, &[0xb]);
    }
}

#[test]
fn a_prefix_lasts_while_one_router_prefers_it() {
    Lan::settled()
        .advertise(&[offer(2, &[0xa]), sent_by(1, message(0, &[(0xa, 0)]))])
        .reports(60, &[0xa]);
}

#[test]
fn split_advertisements_end_no_prefix() {
    let (mut lan, parts) = (
        Lan::settled(),
        [offer(1, &[0xa]), offer(1, &[0xb]), offer(1, &[])],
    );
    for _ in 0..5 {
        lan.advertise(&parts).reports(200, &[0xa, 0xb]);
    }
    assert_eq!(lan.solicited.len(), 1);
    for part in parts {
        lan.hear(&[part]).reports(200, &[0xa, 0xb]);
    }
    assert_eq!(lan.solicited.len(), 4);
}

#[test]
fn other_hosts_and_links_change_nothing() {
    let mut lan = Lan::settled();
    lan.discovery.receive(lan.now, IfIndex(7), &offer(1, &[0xb]));
    lan.advertise(&[sent_by(2, message(0, &[(0xa, 0), (0xb, 600)]))]);
    assert!(lan.reports(60, &[0xa]).solicited.is_empty());
}

#[test]
fn a_reconnecting_router_renews_and_deprecates_but_adds_nothing() {
    let mut lan = Lan::settled();
    for prefixes in [&[][..], &[(0xa, 70)], &[(0xa, 70), (0xb, 70)]] {
        lan.advertise(&[sent_by(1, message(0, prefixes))])
            .reports(60, &[0xa]);
    }
    lan.advertise(&[sent_by(1, message(0, &[(0xa, 0)]))])
        .reports(60, &[]);
    lan.advertise(&[offer(1, &[0xb])]).reports(60, &[0xb]);
}

#[test]
fn a_flood_leaves_room_for_the_routers_next_prefix() {
    let flood = Vec::from_iter((2..100).map(|it| offer(it, &Vec::from_iter(20 * it..20 * it + 20))));
    let mut lan = Lan::settled();
    lan.advertise(&[sent_by(1, message(0, &[(0xa, 0)]))]).hear(&flood);
    lan.advertise(&[offer(1, &[0xffff])]);
    for _ in 0..30 {
        assert!(lan.hear(&flood).tick().contains(&prefix(0xffff)));
    }
}

#[test]
fn a_full_table_recovers_after_a_flood() {
    let mut lan = Lan::settled();
    lan.hear(&Vec::from_iter((2..100).map(|it| offer(it, &[0xf]))));
    lan.advertise(&[offer(100, &[0xb])])
        .reports(12, &[0xa, 0xf])
        .reports(600, &[0xf]);
    lan.hear(&[offer(100, &[0xb])])
        .reports(12, &[0xb, 0xf])
        .reports(60, &[0xb]);
}

#[test]
fn a_start_reports_nothing_until_the_pools_router_had_three_chances() {
    Lan::new(&[offer(2, &[0xf])]).reports(12, &[]).reports(60, &[0xf]);
    let mut lan = Lan::new(&[offer(2, &[0xf])]);
    assert!(!lan.reports(8, &[]).discovery.is_settled());
    lan.answers.push(offer(1, &[0xa]));
    assert!(
        lan.reports(1, &[])
            .reports(60, &[0xa, 0xf])
            .discovery
            .is_settled()
    );
}

#[test]
fn solicitations_back_off_without_a_router() {
    assert_eq!(
        Lan::new(&[]).reports(200, &[]).solicited,
        [1, 5, 9, 17, 33, 65, 129]
    );
}

#[test]
fn only_listens_until_a_pool_follows() {
    let mut lan = Lan::new(&[]);
    lan.followed.clear();
    lan.reports(60, &[])
        .advertise(&[offer(1, &[0xa])])
        .reports(60, &[0xa]);
    lan.advertise(&[offer(1, &[0xb])])
        .reports(1799, &[0xa, 0xb])
        .reports(1, &[0xb]);
    assert!(lan.solicited.is_empty());
    lan.followed.push(None);
    lan.answers.push(offer(2, &[0xf]));
    lan.reports(4, &[]).reports(60, &[0xb, 0xf]);
}
