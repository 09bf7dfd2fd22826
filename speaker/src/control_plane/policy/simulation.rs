//! Random histories of three nodes with two VIPs. A failing test prints its seed and its events.

mod site;

use std::ops::Range;
use std::time::Duration;

use rand::RngExt as _;

use self::site::{NODES, OldProgram, Site};
use super::Check::{self, Failed, Gone};
use super::cluster::TAKE_OVER_DELAY;
use crate::core_src::simulator::{millis, sized};

/// A fault of a node, with the assertions about it. It leaves all nodes running.
type Episode = fn(&mut Site, usize);

const EPISODES: [(&str, Episode); 11] = [
    ("stall", stall),
    ("second move", second_move),
    ("silence", silence),
    ("restart", restart),
    ("death", death),
    ("broken server", broken_server),
    ("lost quorum", lost_quorum),
    ("switch outage", switch_outage),
    ("straggler", straggler),
    ("flapping peers", flapping_peers),
    ("no IPv6", no_ipv6),
];

const FOREVER: Duration = Duration::from_secs(3_600);

/// The time in which another node answers for a silent owner.
const FAILOVER: Duration = millis(300);

#[test]
fn random_histories_keep_or_reset_api_connections_as_documented() {
    for_each_site(|site| {
        let mut episodes = EPISODES.to_vec();
        while !episodes.is_empty() {
            let (name, episode) = episodes.swap_remove(site.net.rng.random_range(0..episodes.len()));
            let node = site.net.rng.random_range(NODES);
            site.connect();
            println!("{:?} {name} of {node}; owners {:?}", site.net.now, site.owners());
            episode(site, node);
            site.faults = Default::default();
            run_for(site, 4_000..8_000);
        }
    });
}

#[test]
fn random_histories_of_overlapping_faults_end_on_a_healthy_api_server() {
    for_each_site(|site| {
        for _ in 0..30 {
            let (node, duration) = (site.net.rng.random_range(NODES), between(site, 0..6_000));
            let fault = site.net.rng.random_range(0..11);
            println!("{:?} fault {fault} of {node}, {duration:?}", site.net.now);
            match fault {
                0 => site.net.stall(node, duration),
                1 => site.silence([node]),
                2 => site.kill(node),
                3 => site.stop(node),
                4 => fail(site, node, Failed, duration),
                5 => fail(site, node, Gone, duration),
                6 => fail_all(site, duration),
                7 | 8 => site.net.cuts.clear(),
                _ => NODES.for_each(|node| site.start(node)),
            }
            run_for(site, 0..2_000);
        }
        site.net.cuts.clear();
        let healthy = site.net.rng.random_range(NODES);
        NODES.for_each(|node| fail(site, node, Failed, FOREVER));
        site.faults[healthy] = None;
        site.run(millis(8_000));
        NODES.for_each(|node| site.start(node));
        site.run(millis(7_000));
        assert_eq!(site.owners(), [healthy; 2]);
        site.connect();
        site.run(millis(12_000));
        assert_undisturbed(site);
        for node in NODES {
            assert_eq!(
                [0, 1].map(|family| site.evicts(node, family)),
                [node != healthy; 2],
                "node {node}"
            );
        }
    });
}

#[test]
fn random_histories_of_a_take_over_keep_clients_on_the_holder() {
    for_each_seed(sized(100, 600), |seed| {
        let mut site = Site::new(seed);
        let holder = site.net.rng.random_range(NODES);
        let old = OldProgram {
            holder: Some(holder),
            has_unmapped_ports: site.net.rng.random(),
        };
        println!("{old:?}");
        site.old_program = Some(old);
        site.connect_to([holder; 2]);
        let deadline = site.net.now + TAKE_OVER_DELAY;
        for node in NODES {
            site.start(node);
            // The next program starts with this one, as this one's discovery ends, or at any time.
            let delays = [0..1, 0..30, 1_850..2_050, 0..4_000];
            let delay = delays[site.net.rng.random_range(0..delays.len())].clone();
            run_for(&mut site, delay);
        }
        // Another node may own a VIP without announcing it, until the election's hold-down ends.
        while !site.announces_all(holder) {
            site.run(millis(500));
            assert!(site.net.now < deadline, "the holder did not get the VIPs");
        }
        site.run(millis(2_500));
        assert_undisturbed(&mut site);
    });
}

#[test]
fn unmapped_ports_do_not_withhold_a_vip_that_no_node_holds() {
    let mut site = Site::new(0);
    site.old_program = Some(OldProgram {
        holder: None,
        has_unmapped_ports: true,
    });
    site.start(1);
    site.run(millis(2_500));
    assert_eq!(site.owners(), [1; 2]);
}

#[test]
fn survivors_with_unmapped_ports_take_over_only_once_the_holder_is_dead() {
    for_each_holder(|site, holder| {
        site.kill(holder);
        site.run(TAKE_OVER_DELAY * 2);
        assert!(
            site.connections.iter().all(|it| !it.has_moved),
            "only the holder's pod is down"
        );
        site.old_program = Some(OldProgram {
            holder: None,
            has_unmapped_ports: true,
        });
        assert_replaced_within(site, holder, TAKE_OVER_DELAY + millis(2_000));
    });
}

#[test]
fn a_node_that_is_cut_off_does_not_take_the_holder_for_dead() {
    for_each_holder(|site, holder| {
        let node = (holder + 1) % NODES.len();
        fail(site, node, Failed, FOREVER);
        site.net.partition([node], NODES);
        site.run(TAKE_OVER_DELAY * 2);
        assert_undisturbed(site);
    });
}

/// The holder owns the VIPs, and all nodes have unmapped ports.
fn for_each_holder(test: impl Fn(&mut Site, usize)) {
    for_each_seed(sized(3, 30), |seed| {
        let mut site = Site::new(seed);
        let holder = site.net.rng.random_range(NODES);
        site.old_program = Some(OldProgram {
            holder: Some(holder),
            has_unmapped_ports: true,
        });
        NODES.for_each(|node| site.start(node));
        site.run(millis(15_000));
        assert_eq!(site.owners(), [holder; 2]);
        site.connect();
        test(&mut site, holder);
    });
}

/// Nodes that start together share the VIPs. Otherwise the first has both.
fn for_each_site(test: impl Fn(&mut Site)) {
    for_each_seed(sized(4, 60), |seed| {
        let mut site = Site::new(seed);
        site.start(0);
        site.run(millis(seed % 2 * 4_000));
        NODES.for_each(|node| site.start(node));
        run_for(&mut site, 6_000..7_000);
        test(&mut site);
    });
}

fn for_each_seed(count: u64, test: impl Fn(u64)) {
    let variable = |name| {
        std::env::var(name)
            .ok()
            .map(|text| text.parse::<u64>().expect(name))
    };
    let count = variable("FERROLB_MODEL_HISTORIES").unwrap_or(count);
    for seed in variable("FERROLB_MODEL_SEED").map_or(0..count, |seed| seed..seed + 1) {
        println!("FERROLB_MODEL_SEED={seed}");
        test(seed);
    }
}

fn stall(site: &mut Site, node: usize) {
    let duration = between(site, 400..4_000);
    site.net.stall(node, duration);
    assert_replaced_within(site, node, FAILOVER);
    assert_kept_after(site, duration + millis(3_000));
}

/// While the owner of the IPv4 VIP is away, the API server of its successor fails.
fn second_move(site: &mut Site, _: usize) {
    let first = site.owners()[0];
    site.net.stall(first, millis(4_000));
    assert_replaced_within(site, first, FAILOVER);
    let second = site.owners()[0];
    fail(site, second, Failed, FOREVER);
    assert_replaced_within(site, second, millis(2_600));
    site.run(millis(4_000));
    assert_eq!(site.owners()[0], first);
    assert_reset_only_on(site, second);
}

fn silence(site: &mut Site, node: usize) {
    let (duration, recovery) = (between(site, 400..4_000), between(site, 0..5_000));
    maybe_elect_etcd_leader(site);
    fail(site, node, Failed, duration + recovery);
    site.silence([node]);
    assert_replaced_within(site, node, FAILOVER);
    site.run(duration - FAILOVER);
    site.net.cuts.clear();
    assert_kept_after(site, recovery + millis(3_000));
}

fn restart(site: &mut Site, node: usize) {
    if site.net.rng.random() {
        site.kill(node);
        run_for(site, 0..4_000);
    } else {
        site.stop(node);
        assert_replaced_within(site, node, millis(400));
        run_for(site, 200..12_000);
    }
    site.start(node);
    assert_kept_after(site, millis(4_000));
}

fn death(site: &mut Site, node: usize) {
    maybe_elect_etcd_leader(site);
    site.kill(node);
    assert_replaced_within(site, node, FAILOVER);
    site.run(millis(5_000));
    assert_reset_only_on(site, node);
    site.start(node);
}

fn broken_server(site: &mut Site, node: usize) {
    let (check, limit) = match site.net.rng.random() {
        true => (Gone, 600),
        false if maybe_elect_etcd_leader(site) => (Failed, 3_900),
        false => (Failed, 2_600),
    };
    fail(site, node, check, FOREVER);
    assert_evicted_within(site, node, millis(limit));
}

fn lost_quorum(site: &mut Site, _: usize) {
    let duration = between(site, 3_500..12_000);
    fail_all(site, duration);
    site.run(duration + millis(4_000));
    assert_undisturbed(site);
}

/// The switch drops every frame, with or without the carriers. One port may open later than the others.
fn switch_outage(site: &mut Site, last: usize) {
    let (duration, election) = (between(site, 2_500..20_000), between(site, 1_000..3_000));
    let has_carrier = site.net.rng.random();
    println!("for {duration:?}, carrier: {has_carrier}");
    fail_all(site, duration + election);
    site.silence(NODES);
    site.set_carriers(has_carrier);
    site.run(duration);
    site.net.cuts.clear();
    site.set_carriers(true);
    if site.net.rng.random() {
        site.silence([last]);
        let delay = site.net.rng.random_range(Duration::ZERO..election);
        println!("the last port opens after {delay:?}");
        site.run(delay);
        site.net.cuts.clear();
    }
    assert_kept_after(site, election + millis(5_000));
}

/// One API server does not recover from a loss of the quorum.
fn straggler(site: &mut Site, node: usize) {
    let duration = between(site, 3_500..6_000);
    NODES.for_each(|other| fail(site, other, Failed, duration));
    fail(site, node, Failed, FOREVER);
    assert_evicted_within(site, node, duration + millis(3_650));
}

/// One API server hangs, while slow disks make the others fail half of the time.
fn flapping_peers(site: &mut Site, node: usize) {
    fail(site, node, Failed, FOREVER);
    site.run(millis(1_000));
    for _ in 0..3 {
        for peer in NODES.filter(|peer| *peer != node) {
            fail(site, peer, Failed, millis(1_500));
        }
        site.run(millis(3_000));
    }
    assert_replaced_within(site, node, Duration::ZERO);
}

fn no_ipv6(site: &mut Site, node: usize) {
    site.is_ipv4_only[node] = true;
    site.run(millis(500));
    assert_ne!(site.owners()[1], node);
    assert!(!site.connections[0].has_moved, "the IPv4 VIP moved too");
    site.is_ipv4_only[node] = false;
}

fn fail(site: &mut Site, node: usize, check: Check, duration: Duration) {
    site.faults[node] = Some((check, site.net.now..site.net.now + duration));
}

/// The API servers notice up to 1 s apart, and recover up to 3 s apart.
fn fail_all(site: &mut Site, duration: Duration) {
    for node in NODES {
        let (start, end) = (between(site, 0..1_000), duration + between(site, 0..3_000));
        site.faults[node] = Some((Failed, site.net.now + start..site.net.now + end));
    }
}

/// If the faulty node was etcd's leader, all checks fail until there is a new one.
fn maybe_elect_etcd_leader(site: &mut Site) -> bool {
    let (was_leader, election) = (site.net.rng.random(), between(site, 1_000..1_500));
    for node in NODES.filter(|_| was_leader) {
        let duration = election + between(site, 0..450);
        fail(site, node, Failed, duration);
    }
    was_leader
}

fn between(site: &mut Site, range: Range<u64>) -> Duration {
    millis(site.net.rng.random_range(range))
}

fn run_for(site: &mut Site, range: Range<u64>) {
    let duration = between(site, range);
    site.run(duration);
}

#[track_caller]
fn assert_replaced_within(site: &mut Site, node: usize, limit: Duration) {
    site.run(limit);
    assert!(!site.owners().contains(&node), "node {node} still owns a VIP");
}

/// The node loses its VIPs, and both the client's connections and its own are reset.
#[track_caller]
fn assert_evicted_within(site: &mut Site, node: usize, limit: Duration) {
    assert_replaced_within(site, node, limit);
    site.run(millis(300));
    assert_reset_only_on(site, node);
    for (family, connection) in site.connections.iter().enumerate() {
        assert!(
            connection.server != node || site.evicts(node, family),
            "node {node} stays on its API server"
        );
    }
}

#[track_caller]
fn assert_reset_only_on(site: &Site, node: usize) {
    for connection in site.connections {
        assert_eq!(connection.is_reset, connection.server == node, "{connection:?}");
    }
}

/// Each VIP is back on its node, and no connection was reset.
#[track_caller]
fn assert_kept_after(site: &mut Site, duration: Duration) {
    site.run(duration);
    for (connection, owner) in site.connections.iter().zip(site.owners()) {
        assert!(
            !connection.is_reset && connection.server == owner,
            "{connection:?}, owner {owner}"
        );
    }
}

#[track_caller]
fn assert_undisturbed(site: &mut Site) {
    assert_kept_after(site, Duration::ZERO);
    assert!(
        site.connections.iter().all(|connection| !connection.has_moved),
        "{:?}",
        site.connections
    );
}
