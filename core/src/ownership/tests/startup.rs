//! Syncing at startup and after a link comes up.

use std::net::Ipv4Addr;

use super::*;

#[test]
fn waits_for_the_records_and_epochs_of_live_peers() {
    let mut group = Group::settled(&["n1", "n2"], 2);
    group.kill_and_mark_down("n2");
    group.run(millis(1_000));
    group.boot("n2", 2);
    group.sync("n2");
    group.cut("n1", "n2");
    group.meet();
    group.run(millis(500));
    assert!(!group.machine("n2").is_synced(), "it knows nothing of n1");
    assert_eq!(group.machine("n2").awaited(), [NodeName::from("n1")]);
    group.heal();
    group.run(millis(150));
    assert!(group.machine("n2").is_synced());
    assert_eq!(group.machine("n2").view(vip(0)).owner, Some("n1".into()));
    assert_eq!(group.shares(), [2, 0], "{:#?}", group.moves);
}

#[test]
fn waits_for_advertised_records() {
    let mut group = Group::new(&["n1", "n2"], 0);
    group.kill("n2");
    group.sync("n1");
    let profile = Profile {
        version: Version(1),
        follows_api: true,
        is_proxy_unhealthy: false,
        stage: Stage::Ready,
        interfaces: Vec::new(),
    };
    let epochs = EpochsPage {
        after: None,
        floors: Vec::new(),
        rest: Rest::None,
    };
    let digest = Digest {
        profile: Version(1),
        table: Version(1),
        have: Have {
            boot: Boot(1),
            profile: Version(9),
            table: Version(9),
        },
    };
    group.hand("n1", "n2", 1, Message::Digest(digest));
    group.hand("n1", "n2", 1, Message::Profile(profile));
    group.hand("n1", "n2", 1, Message::Floors(epochs));
    assert!(!group.machine("n1").is_synced(), "what n2 owns is not known");
    group.hand("n1", "n2", 1, mk_record(vip(0), 1, 0));
    assert!(group.machine("n1").is_synced());
}

#[test]
fn waits_at_most_1_s_after_finding_a_ready_peer() {
    let mut group = Group::settled(&["n1", "n2", "n3"], 0);
    group.boot("n2", 2);
    group.sync("n2");
    group.cut("n3", "n2");
    group.meet();
    group.run(millis(900));
    assert!(!group.machine("n2").is_synced(), "n3 is up, and was not heard");
    group.run(millis(110));
    assert!(group.machine("n2").is_synced());
}

#[test]
fn late_lists_do_not_repeat_the_sync() {
    let mut group = Group::settled(&["n1", "n2"], 2);
    group.kill_and_mark_down("n2");
    group.boot("n2", 2);
    let before = group.sent.len();
    group.sync_interfaces("n2");
    group.meet();
    group.run(millis(200));
    assert!(group.machine("n2").is_synced(), "n1 sent it a snapshot");
    let sent = group.sent_since(before, "n2", "n1");
    let epochs = sent
        .iter()
        .filter(|(_, message)| matches!(message, Message::FloorsWanted { .. }));
    assert_eq!(epochs.count(), 1, "{sent:#?}");
}

#[test]
fn takes_nothing_before_it_is_synced() {
    let mut group = Group::new(&["n1", "n2"], 1);
    group.sync("n1");
    let offer = Offer {
        vip: vip(0),
        epoch: Epoch(4),
        reason: MoveReason::Drain,
    };
    group.hand("n1", "n2", 1, Message::Offers(vec![offer]));
    // n2 gets no snapshot from n1 either.
    group.cut("n1", "n2");
    group.run(millis(1_000));
    assert_eq!(group.announcers(vip(0)), [""; 0]);
    assert_eq!(
        group.machine("n1").view(vip(0)).withheld,
        Some(crate::reason::Withheld::NotSynced)
    );
}

#[test]
fn ignores_incomplete_lists() {
    let mut group = Group::new(&["n1"], 1);
    group.cluster.complete = false;
    group.sync("n1");
    group.run(millis(10_000));
    assert_eq!(group.announcers(vip(0)), [""; 0]);
    assert!(!group.machine("n1").is_synced());

    let mut group = Group::settled(&["n1"], 1);
    group.cluster = ClusterState::default();
    group.sync("n1");
    group.run(millis(10_000));
    assert_eq!(
        group.moves.len(),
        1,
        "the last complete ones stay: {:#?}",
        group.moves
    );
}

#[test]
fn a_cold_start_waits_for_the_speaker_of_every_ready_node() {
    let mut group = Group::new(&["n1", "n2", "n3"], 6);
    group.kill("n3");
    group.sync_all();
    group.meet();
    group.run(millis(2_000));
    assert_eq!(group.shares(), [0, 0], "n3 is awaited");
    group.boot("n3", 1);
    group.sync("n3");
    group.meet();
    group.run(millis(200));
    assert_eq!(group.shares(), [2, 2, 2], "they begin together");
}

#[test]
fn a_cold_start_waits_three_seconds_at_most() {
    let mut group = Group::new(&["n1", "n2"], 1);
    group.kill("n2");
    group.sync("n1");
    group.run(millis(2_999));
    assert_eq!(group.announcers(vip(0)), [""; 0]);
    group.run(millis(1));
    assert_eq!(group.announcers(vip(0)), ["n1"]);
}

/// A cluster of two, in which n1 restarts while n2 is NotReady.
fn restart_beside_not_ready_node() -> Group {
    let mut group = Group::settled(&["n1", "n2"], 2);
    group.kill_and_mark_down("n1");
    group.cluster.nodes.get_mut("n2").unwrap().ready = false;
    group.sync("n2");
    group.run(millis(1_000));
    group.cut("n1", "n2");
    group.boot("n1", 2);
    group.sync("n1");
    group
}

#[test]
fn takes_nothing_from_a_not_ready_owner_that_answers_promptly() {
    let mut group = restart_beside_not_ready_node();
    group.run(millis(100));
    assert_eq!(group.shares(), [0, 2]);
    group.heal();
    group.meet();
    group.run(millis(2_000));
    assert!(group.machine("n1").is_synced());
    assert_eq!(group.shares(), [0, 2], "{:#?}", group.moves);
}

#[test]
fn a_silent_not_ready_node_delays_the_startup_by_175_ms() {
    let mut group = restart_beside_not_ready_node();
    group.run(millis(174));
    assert!(!group.machine("n1").is_synced());
    group.run(millis(1));
    assert!(group.machine("n1").is_synced());
}

#[test]
fn resyncs_after_a_link_outage_before_taking_over() {
    let nodes = ["n1", "n2", "n3"];
    let mut group = Group::settled(&nodes, 3);
    let cut_off = group.owner(vip(0));
    let name = cut_off.as_str();
    group.isolate(name);
    group.unplugged.insert(cut_off.clone());
    group.sync(name);
    group.run(millis(300));
    for other in group.names().into_iter().filter(|other| *other != cut_off) {
        group.down(other.as_str(), name);
        group.down(name, other.as_str());
    }
    group.run(millis(1_000));
    let before = group.owner(vip(0));
    assert_ne!(before, cut_off);

    // The interface is back, and membership has found no peer yet.
    let moves = group.moves.len();
    group.heal();
    group.unplugged.clear();
    group.sync(name);
    group.run(millis(900));
    assert_eq!(
        group.owner(vip(0)),
        before,
        "it must not take VIPs with unknown owners"
    );
    group.meet();
    group.run(millis(1_000));
    assert_eq!(group.owner(vip(0)), before);
    assert!(group.machine(name).is_synced());
    let mut moved = group.moves_since(moves);
    moved.retain(|change| change.from != change.to);
    assert!(moved.is_empty(), "nothing moves when it comes back: {moved:?}");
}

#[test]
fn owned_vips_resume_as_soon_as_the_link_is_back() {
    let mut group = Group::settled(&["n1", "n2"], 2);
    let owner = group.owner(vip(0));
    let name = owner.as_str();
    group.isolate(name);
    group.unplugged.insert(owner.clone());
    group.sync(name);
    group.run(millis(50));
    assert_eq!(group.announcers(vip(0)), [""; 0]);
    group.heal();
    group.unplugged.clear();
    group.sync(name);
    assert_eq!(group.announcers(vip(0)), [name]);
    // A pending offer may still be accepted, but there is only one owner.
    group.run(millis(1_000));
    group.owner(vip(0));
}

/// A pod starts on a node, and its link is the only one besides the LAN's.
fn start_pod(group: &mut Group, node: &str, index: u32) {
    let mut cluster = group.cluster.clone();
    let pod = Interface {
        index: IfIndex(index),
        name: format!("cali{index}"),
        addresses: Vec::new(),
        ..mk_interface(node)
    };
    cluster.interfaces = vec![mk_interface(node), pod];
    group.act(node, |machine, now| {
        machine.handle_cluster_state(now, Arc::new(cluster));
    });
}

#[test]
fn pod_link_does_not_trigger_a_resync() {
    let mut group = Group::settled(&["n1", "n2"], 2);
    let sent = group.sent.len();
    start_pod(&mut group, "n2", 77);
    assert!(group.machine("n2").is_synced());
    group.run(millis(100));
    let is_profile = |message: &Message| matches!(message, Message::Profile(_));
    let told = group
        .sent
        .iter()
        .skip(sent)
        .any(|(.., message)| is_profile(message));
    assert!(!told, "{:?}", &group.sent[sent..]);
}

#[test]
fn an_owner_is_replaced_while_pods_come_and_go_and_a_ready_node_has_no_speaker() {
    let mut group = Group::new(&["n1", "n2", "n3", "n4"], 2);
    group.kill("n4");
    group.sync_all();
    group.meet();
    group.run(millis(5_000));
    let owner = group.owner(vip(0));
    group.kill_and_mark_down(owner.as_str());
    for round in 0..4 {
        for node in group.names() {
            start_pod(&mut group, node.as_str(), 100 + round);
        }
        group.run(millis(900));
    }
    assert_ne!(group.owner(vip(0)), owner);
}

/// The node whose gossip cannot be decrypted.
const UNREADABLE_NODE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));

/// A speaker that receives only unreadable gossip, while claims name the given owner.
fn mk_wrong_key(owner: &str) -> Group {
    let mut group = Group::new(&["n1"], 2);
    let cluster = NodeInfo {
        internal_ip: Some(UNREADABLE_NODE),
        ..group.cluster.nodes["n1"].clone()
    };
    group.cluster.nodes.insert("n2".into(), cluster);
    for claim in group.cluster.claims.values_mut().map(Arc::make_mut) {
        claim.status_owner = Some(owner.into());
    }
    group.sync("n1");
    receive_unreadable(&mut group, 10);
    group
}

fn receive_unreadable(group: &mut Group, seconds: u32) {
    for _ in 0..seconds {
        group.act("n1", |machine, now| {
            machine.handle_unreadable_gossip(now, UNREADABLE_NODE);
        });
        group.run(millis(1_000));
    }
}

#[test]
fn unreadable_gossip_prolongs_startup_by_at_most_10_min() {
    let mut group = mk_wrong_key("n2");
    receive_unreadable(&mut group, 589);
    assert_eq!(group.shares(), [0]);
    receive_unreadable(&mut group, 5);
    assert_eq!(group.shares(), [2]);
}

#[test]
fn previous_owner_starts_despite_unreadable_gossip() {
    assert_eq!(mk_wrong_key("n1").shares(), [2]);
}
