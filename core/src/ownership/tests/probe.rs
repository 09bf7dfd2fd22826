//! Conflict probes before first use.

use super::*;
use crate::placement::table::RecordState;
use crate::reason::Withheld;

const LINK: IfIndex = IfIndex(2);
const NODES: [&str; 3] = ["n1", "n2", "n3"];
const HOST: MacAddress = MacAddress([2, 0, 0, 0, 9, 9]);

/// A group with a new address that needs a probe.
fn mk_probing() -> (Group, NodeName) {
    let mut group = Group::settled(&NODES, 0);
    group.cluster.claims.insert(vip(0), mk_claim(vip(0)));
    group.claim(vip(0)).detects_conflicts = true;
    group.sync_all();
    group.run(millis(100));
    let owner = trying(&mut group);
    (group, owner)
}

/// The probing node. Panics unless there is exactly one and no node announces.
fn trying(group: &mut Group) -> NodeName {
    assert_eq!(group.announcers(vip(0)), [""; 0]);
    let is_trying = |machine: &Ownership| machine.plan().asked_on(LINK).contains_key(&vip(0));
    let names = group.names().into_iter();
    let trying: Vec<_> = names
        .filter(|node| is_trying(group.machine(node.as_str())))
        .collect();
    let [owner] = &trying[..] else {
        panic!("{trying:?} ask for it");
    };
    owner.clone()
}

/// Runs a round of probes to which these hosts reply.
fn see(group: &mut Group, node: &NodeName, macs: impl IntoIterator<Item = MacAddress>) {
    let hosts = macs.into_iter().map(|mac| {
        Some(ConflictingHost {
            mac,
            node: None,
            answers: true,
        })
    });
    for seen in hosts.chain([None]) {
        group.act(node.as_str(), |machine, now| {
            machine.handle_conflicting_host(now, vip(0), LINK, seen);
        });
    }
}

fn desired_status(group: &mut Group, node: &NodeName) -> Option<DesiredStatus> {
    group.machine(node.as_str()).desired_status(vip(0), None)
}

#[test]
fn announces_after_a_clear_probe() {
    let (mut group, owner) = mk_probing();
    let view = group.machine(owner.as_str()).view(vip(0));
    assert_eq!(view.withheld, Some(Withheld::Probing));
    assert_eq!(desired_status(&mut group, &owner), None, "no node knows yet");
    group.run(millis(5_000));
    assert_eq!(trying(&mut group), owner, "no other node takes it meanwhile");
    see(&mut group, &owner, None);
    assert_eq!(group.owner(vip(0)), owner);
    assert_eq!(group.announcement(vip(0)).epoch, 1, "nothing has moved");
    assert!(group.machine(owner.as_str()).plan().trials.is_empty());
}

#[test]
fn successor_does_not_probe_a_used_address() {
    let (mut group, owner) = mk_probing();
    see(&mut group, &owner, None);
    group.run(millis(100));
    // Its epoch was never written to the claim's status.
    group.kill_and_mark_down(owner.as_str());
    group.run(millis(100));
    assert_ne!(group.owner(vip(0)), owner);
}

#[test]
fn claim_with_an_epoch_is_never_probed() {
    let mut group = Group::settled(&NODES, 0);
    group.cluster.claims.insert(vip(0), mk_claim(vip(0)));
    group.claim(vip(0)).detects_conflicts = true;
    group.claim(vip(0)).status_epoch = 7;
    group.sync_all();
    group.run(millis(100));
    assert_eq!(group.announcement(vip(0)).epoch, 8);
}

#[test]
fn probes_a_reallocated_address() {
    let (mut group, owner) = mk_probing();
    see(&mut group, &owner, None);
    group.run(millis(100));
    let mut claim = group.cluster.claims.remove(&vip(0)).expect("it is there");
    group.sync_all();
    group.run(millis(100));
    Arc::make_mut(&mut claim).version += 1;
    group.cluster.claims.insert(vip(0), claim);
    group.sync_all();
    group.run(millis(100));
    trying(&mut group);
}

#[test]
fn conflict_ends_when_the_host_leaves_or_detection_is_disabled() {
    for is_asked in [true, false] {
        let (mut group, owner) = mk_probing();
        see(&mut group, &owner, Some(HOST));
        let machine = group.machine(owner.as_str());
        assert_eq!(
            machine.desired_status(vip(0), None),
            Some(DesiredStatus::Try { host: Some(HOST) })
        );
        assert_eq!(machine.view(vip(0)).withheld, Some(Withheld::InUse));
        group.run(millis(5_000));
        trying(&mut group);
        if is_asked {
            see(&mut group, &owner, None);
        } else {
            let claim = group.claim(vip(0));
            claim.detects_conflicts = false;
            group.sync_all();
        }
        assert_eq!(group.owner(vip(0)), owner);
        let status = group.machine(owner.as_str()).desired_status(vip(0), None);
        assert!(
            matches!(status, Some(DesiredStatus::Own { stranger: None, .. })),
            "{status:?}"
        );
    }
}

#[test]
fn a_reply_from_a_node_is_a_conflict_only_for_a_node_address() {
    for is_node_address in [false, true] {
        let (mut group, owner) = mk_probing();
        let other = other_than(&NODES, &owner);
        let mac = mk_interface(other.as_str()).mac;
        if is_node_address {
            let node = group.cluster.nodes.get_mut(&owner).expect("it is there");
            node.addresses.insert(vip(0));
            group.sync_all();
        }
        see(&mut group, &owner, [mac]);
        if is_node_address {
            assert_eq!(
                desired_status(&mut group, &owner),
                Some(DesiredStatus::Try { host: Some(mac) })
            );
        } else {
            assert_eq!(group.owner(vip(0)), owner);
        }
    }
}

#[test]
fn address_configured_on_a_speaker_is_a_conflict_until_removed() {
    for node in NODES {
        let (mut group, owner) = mk_probing();
        let mut link = mk_interface(node);
        link.addresses.push(ipnet::IpNet::new(vip(0), 24).unwrap());
        let host = Some(link.mac);
        let mut cluster = group.cluster.clone();
        cluster.interfaces = vec![link];
        if node != owner.as_str() {
            // Its watch is late.
            cluster.claims.clear();
        }
        group.act(node, |machine, now| {
            machine.handle_cluster_state(now, Arc::new(cluster));
        });
        group.run(millis(100));
        see(&mut group, &owner, None);
        assert_eq!(
            desired_status(&mut group, &owner),
            Some(DesiredStatus::Try { host }),
            "on {node}"
        );

        group.sync(node);
        group.run(millis(100));
        see(&mut group, &owner, None);
        assert_eq!(group.owner(vip(0)), owner);
    }
}

#[test]
fn record_stays_tentative_when_its_epoch_is_raised() {
    let (mut group, owner) = mk_probing();
    let highest = HighestEpoch {
        vip: vip(0),
        epoch: Epoch(5),
        gone_version: 0,
    };
    let other = other_than(&NODES, &owner);
    group.hand(
        owner.as_str(),
        other.as_str(),
        1,
        Message::HigherFloors(vec![highest]),
    );
    group.run(millis(1_500));
    assert_eq!(trying(&mut group), owner);
    let entry = *group
        .machine(owner.as_str())
        .replicator
        .table()
        .get(vip(0))
        .expect("it owns it");
    assert_eq!(
        (entry.epoch, entry.standing),
        (Epoch(6), RecordState::Tentative { slot: 0 })
    );
}

#[test]
fn a_recorded_conflict_with_the_nodes_own_address_clears_without_detection() {
    let (mut group, owner) = mk_probing();
    let mut link = mk_interface(owner.as_str());
    link.addresses.push(ipnet::IpNet::new(vip(0), 24).unwrap());
    group
        .cluster
        .nodes
        .get_mut(&owner)
        .unwrap()
        .addresses
        .insert(vip(0));
    group.claim(vip(0)).holders.clear();
    for host in [Some(link.mac), None] {
        group.claim(vip(0)).detects_conflicts = host.is_some();
        let mut cluster = group.cluster.clone();
        cluster.interfaces = vec![link.clone()];
        group.act(owner.as_str(), |machine, now| {
            machine.handle_cluster_state(now, Arc::new(cluster));
        });
        see(&mut group, &owner, None);
        assert_eq!(
            desired_status(&mut group, &owner),
            Some(DesiredStatus::Try { host })
        );
    }
}
