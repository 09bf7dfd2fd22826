//! One client, pod or node in trouble affects only its own traffic.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

/// The client that every NetworkPolicy admits. Other clients have lower and higher addresses.
const GOOD: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(198, 19, 0, 1));

/// What a NetworkPolicy denies, on every node.
#[derive(Clone, Copy, Debug)]
enum Denied {
    Nobody,
    OneNetwork(Cause),
    AllOtherClients(Cause),
    OtherClientsAndNodes(Cause),
}

/// So many addresses, from this one on, behave in one way on a node for so many seconds.
#[derive(Clone, Copy, Debug)]
struct Episode {
    first: u16,
    count: u16,
    behavior: Option<Behavior>,
    node: usize,
    seconds: u32,
}

fn client(number: u16) -> IpAddr {
    let [high, low] = number.to_be_bytes();
    [198, 18 + low % 2 * 2, high, low].into()
}

fn is_in_denied_network(client: IpAddr) -> bool {
    client != GOOD && octets(client)[0] == 198
}

fn deny(lan: &mut Lan, denied: Denied) {
    let (cause, works, is_affected): (_, _, fn(IpAddr) -> bool) = match denied {
        Denied::Nobody => return,
        Denied::OneNetwork(cause) => (cause, Some(Masquerade), is_in_denied_network),
        Denied::AllOtherClients(cause) => (cause, Some(Masquerade), |it| it != GOOD),
        Denied::OtherClientsAndNodes(cause) => (cause, None, |it| it != GOOD),
    };
    for node in 0..3 {
        lan.faults(node).obstacle = Some(Obstacle {
            cause,
            works,
            is_affected,
        });
        lan.set_clients(node, [CLIENT], Some(Connects));
    }
}

/// Runs the cluster, and fails as soon as anything changes for [`GOOD`] on any node.
fn run_undisturbed(lan: &mut Lan, seconds: u32) {
    for _ in 0..seconds * 4 {
        lan.run_for(TICK);
        for node in 0..3 {
            let details = &lan.report(node).1;
            assert_eq!(lan.step(node, GOOD), Direct, "on n{node}");
            assert_eq!(details.step_down("shop/web"), None, "on n{node}");
            assert_eq!(details.failing, [].into(), "on n{node}");
        }
    }
}

fn episodes() -> impl Strategy<Value = Vec<Episode>> {
    let behaviors = [Connects, Vanishes, LosesPackets, TriesClosedPort].map(Some);
    let episode = (
        0..300_u16,
        select(&[1, 1, 5, 300][..]),
        select([&behaviors[..], &[None]].concat()),
        0..3_usize,
        0..15_u32,
    );
    let episode = episode.prop_map(|(first, count, behavior, node, seconds)| Episode {
        first,
        count,
        behavior,
        node,
        seconds,
    });
    vec(episode, 1..8)
}

fn network_policies() -> impl Strategy<Value = Denied> {
    let kinds = [
        Denied::OneNetwork,
        Denied::AllOtherClients,
        Denied::OtherClientsAndNodes,
    ];
    let all = kinds
        .into_iter()
        .flat_map(|kind| [Cause::ForwardFilter, Cause::PodRoute].map(kind));
    select(Vec::from_iter(all.chain([Denied::Nobody])))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(sized(6, 40)))]

    /// With session affinity, only one node sees the client that is served.
    #[test]
    fn no_behavior_of_clients_changes_a_verdict_for_one_that_is_served(
        episodes in episodes(),
        denied in network_policies(),
        home in 0..3_usize,
        policy in select(&["Cluster", "Local"][..]),
        delay in select(&[0, 0, 600][..]),
    ) {
        let mut lan = Lan::coarse(3);
        lan.edit(|service| service.is_local = policy == "Local");
        // To a node that has never seen it, a pod that ignores everyone else looks like one that has vanished.
        let is_everywhere = matches!(denied, Denied::OtherClientsAndNodes(Cause::PodRoute));
        for node in 0..3 {
            lan.set_clients(node, [GOOD], (node == home || is_everywhere).then_some(Connects));
            lan.pod(node).closed_ports = vec![8443];
            lan.faults(node).queue.delay = Duration::from_millis(delay / 2);
        }
        lan.run(2);
        deny(&mut lan, denied);
        for episode in episodes {
            let clients = (episode.first..episode.first + episode.count).map(client);
            lan.set_clients(episode.node, clients, episode.behavior);
            run_undisturbed(&mut lan, episode.seconds);
        }
    }
}

#[test]
fn a_client_with_an_obstacle_of_its_own_takes_a_lower_step_alone() {
    for (cause, step) in [(Cause::PodRoute, Masquerade), (Cause::NodeRoute, KubeProxy)] {
        let mut lan = Lan::coarse(3);
        lan.set_clients(0, [GOOD], Some(Connects));
        lan.obstruct_some(2, (cause, step), |it| it == CLIENT);
        run_undisturbed(&mut lan, 60);
        lan.restart(2);
        for _ in 0..60 {
            lan.run(1);
            assert_eq!(lan.step(2, CLIENT), step);
        }
        assert_eq!(lan.steps.last() == Some(&KubeProxy), step == KubeProxy);
        lan.faults(2).obstacle = None;
        run_undisturbed(&mut lan, 10);
        assert_eq!([0, 2].map(|node| lan.step(node, CLIENT)), [Direct; 2]);
    }
}

#[test]
fn a_service_steps_up_when_a_client_appears_that_the_obstacle_spares() {
    let mut lan = Lan::coarse(3);
    deny(&mut lan, Denied::AllOtherClients(Cause::ForwardFilter));
    lan.run(15);
    assert_eq!(lan.step(0, GOOD), Masquerade);
    lan.set_clients(1, [GOOD, client(0), client(1)], Some(Connects));
    lan.run(20);
    run_undisturbed(&mut lan, 60);
    assert_eq!(lan.step(0, CLIENT), Masquerade);
}

#[test]
fn an_obstacle_for_an_arbitrary_address_lowers_the_service_although_clients_were_served_before() {
    let mut lan = Lan::coarse(3);
    (0..3).for_each(|node| {
        lan.set_clients(node, (0..300).map(client), Some(Connects));
    });
    lan.run(5);
    lan.obstruct(2, Cause::ForwardFilter, Masquerade);
    lan.run(10);
    assert_eq!(lan.port(0).step, Masquerade);
}

#[test]
fn more_clients_than_have_room_lower_the_service_unless_a_filter_admits_others() {
    for (cause, step, serves_another) in [
        (Cause::PodRoute, Masquerade, false),
        (Cause::NodeRoute, KubeProxy, false),
        (Cause::NodeRoute, KubeProxy, true),
    ] {
        let mut lan = Lan::coarse(3);
        lan.obstruct_some(2, (cause, step), is_in_denied_network);
        lan.set_clients(2, (0..200).map(client), Some(Connects));
        lan.set_clients(2, [GOOD], serves_another.then_some(Connects));
        lan.run(60);
        for _ in 0..sized(10, 700) {
            lan.run(1);
            assert_eq!(lan.port(0).step, step, "{cause:?}");
        }
        lan.faults(2).obstacle = None;
        lan.run(15);
        assert_eq!(lan.port(0).step, Direct, "{cause:?}");
    }
}

#[test]
fn a_client_that_needs_kube_proxy_lowers_the_service_while_a_peer_is_older() {
    let mut lan = Lan::steady(3);
    lan.obstruct_some(2, (Cause::NodeRoute, KubeProxy), |it| it == CLIENT);
    for is_older in [false, true, false] {
        lan.world.nodes[1].version = if is_older {
            Version::WithoutFlowTables
        } else {
            Version::Current
        };
        lan.restart(1);
        lan.run(15);
        assert_eq!(lan.report(2).1.obstacles.contains_key("shop/web"), is_older);
    }
}

#[test]
fn a_stalled_or_overloaded_pod_keeps_its_clients_and_its_step() {
    for (overload, drops_on_all_ports) in [(50, true), (50, false), (80, false), (90, false), (100, false)] {
        let mut lan = Lan::coarse(3);
        lan.set_clients(1, (0..30).map(client), Some(Connects));
        lan.run(2);
        lan.pod(1).overload = (overload, if drops_on_all_ports { overload } else { 0 });
        run_undisturbed(&mut lan, sized(30, if drops_on_all_ports { 600 } else { 120 }));
        assert_eq!(lan.port(1).client_steps, [].into(), "{overload}%");
    }
}

#[test]
fn a_silent_pod_that_has_served_no_client_gets_another_chance() {
    let mut lan = Lan::steady(3);
    lan.pod(1).is_running = false;
    lan.set_clients(1, [CLIENT], Some(Connects));
    lan.run(1);
    let mut counts = Vec::new();
    for _ in 0..40 * 4 {
        counts.push(lan.report(1).1.failing.len());
        lan.run_for(TICK);
    }
    counts.dedup();
    assert_eq!(counts, [2, 0, 2]);
}

#[test]
fn a_slow_link_changes_no_step_also_at_the_start() {
    for delay in [300, 1_000, 2_000] {
        let mut lan = Lan::with_round(3, TICK / 2);
        (0..3).for_each(|node| lan.faults(node).queue.delay = Duration::from_millis(delay / 2));
        lan.run(5);
        (0..3).for_each(|node| lan.faults(node).queue.loss = 6);
        run_undisturbed(&mut lan, sized(40, 300));
        assert_eq!(lan.steps, [Direct]);
    }
}

#[test]
fn a_dead_pod_is_found_through_a_slow_link() {
    let mut lan = Lan::steady(3);
    lan.faults(1).queue.delay = Duration::from_secs(1);
    lan.pod(1).closed_ports = vec![8080, 8443];
    lan.set_clients(1, [CLIENT], Some(Connects));
    lan.run(2);
    assert_eq!(lan.report(1).1.failing.len(), 2);
}

/// Blocks the path between two nodes, at both ends.
fn block(lan: &Lan, [one, other]: [usize; 2]) {
    for (node, peer) in [(one, other), (other, one)] {
        let mut faults = lan.faults(node);
        let is_second = faults.path.replace(Cause::SourceFilter).is_some();
        faults.path_to = (!is_second).then_some(address(peer));
    }
}

#[test]
fn a_blocked_node_costs_only_the_services_that_have_a_pod_on_it() {
    for blocked in [1, 2] {
        let (mut lan, open) = (Lan::steady(3), 3 - blocked);
        lan.connect(blocked);
        lan.set_pods(&[0, open]);
        block(&lan, [0, blocked]);
        block(&lan, [open, blocked]);
        for _ in 0..30 {
            lan.run(1);
            assert_eq!([0, open].map(|node| lan.port(node).step), [Direct; 2]);
        }
        assert_eq!(
            [0, open].map(|node| lan.port(node).tracking_nodes),
            [[0, open].map(address); 2]
        );
        assert!(lan.report(blocked).1.all.is_some());
        lan.set_pods(&[0, blocked]);
        lan.run(1);
        assert_eq!(
            lan.step_down(),
            down(KubeProxy, Cause::SourceFilter, &format!("n{blocked}"))
        );
        (0..3).for_each(|node| lan.faults(node).path = None);
        lan.run(5);
        assert_eq!(lan.steps, [Direct, KubeProxy, Direct]);
    }
}

#[test]
fn the_lowest_node_isolates_itself_although_its_path_to_a_dead_one_was_open() {
    let mut lan = Lan::steady(4);
    lan.set_pods(&[1, 2]);
    lan.faults(3).is_detached = true;
    lan.run(10);
    block(&lan, [0, 1]);
    block(&lan, [0, 2]);
    lan.run(30);
    assert_eq!(
        [0, 1, 2].map(|node| lan.report(node).1.all.is_some()),
        [true, false, false]
    );
}

#[test]
fn all_nodes_leave_out_the_same_end_of_a_single_blocked_path() {
    let mut lan = Lan::steady(3);
    lan.connect(2);
    lan.set_pods(&[0, 1]);
    block(&lan, [0, 2]);
    lan.run(12);
    for _ in 0..30 {
        assert_eq!(
            [0, 1].map(|node| lan.port(node).tracking_nodes),
            [[0, 1].map(address); 2]
        );
        lan.run(1);
    }
    assert_eq!(lan.steps, [Direct]);
}

#[test]
fn a_new_service_inherits_no_verdict_from_the_one_with_its_name_and_address() {
    let mut lan = Lan::steady(3);
    lan.obstruct(2, Cause::NodeRoute, KubeProxy);
    lan.run(15);
    assert_eq!(lan.port(0).step, KubeProxy);
    // The Lease of a hung proxy still has the obstacle.
    (lan.faults(2).obstacle, lan.world.nodes[2].is_hung) = (None, true);
    lan.edit(|service| service.uid = "2");
    lan.run(1);
    assert_eq!((lan.step(0, CLIENT), lan.step_down()), (Direct, None));
    lan.world.nodes[2].is_hung = false;
    run_undisturbed(&mut lan, 30);
    assert_eq!(lan.step(2, CLIENT), Direct);
}
