//! Reports of failed checks, as speakers up to version 0.6 send them.

use super::*;
use crate::reason::Unconfirmed;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const HOST: MacAddress = MacAddress([2, 0, 0, 0, 9, 9]);

/// The owner's reports after a check with this result.
fn report(
    group: &mut Group,
    owner: &NodeName,
    member: &NodeName,
    mac: Option<MacAddress>,
) -> Option<Unconfirmed> {
    let epoch = Epoch(group.announcement(vip(0)).epoch);
    let checked = Checked {
        vip: vip(0),
        epoch,
        answered_by: mac,
        is_node: false,
    };
    group.unconfirmed.clear();
    group.act(owner.as_str(), |machine, now| {
        let boot = machine.peers.get(member).unwrap().received().boot;
        machine.handle_message(now, member, boot, Message::Checked(checked));
    });
    group.run(millis(10));
    assert!(group.unconfirmed.iter().all(|(node, _)| node == owner));
    group.unconfirmed.first().map(|(_, reason)| *reason)
}

#[test]
fn reports_a_failed_check_to_the_owner() {
    let mut group = Group::settled(&NODES, 1);
    let owner = group.owner(vip(0));
    let member = NodeName::from(NODES.into_iter().find(|node| *node != owner.as_str()).unwrap());
    let burst = |group: &Group| group.announcement(vip(0)).notice.burst;
    let third = mk_interface(member.as_str()).mac;
    for (mac, reason) in [
        (None, Unconfirmed::Unanswered),
        (Some(third), Unconfirmed::OtherNode),
    ] {
        let before = burst(&group);
        assert_eq!(report(&mut group, &owner, &member, mac), Some(reason));
        assert!(burst(&group) > before, "the VIP is announced again");
    }
    let found = report(&mut group, &owner, &member, Some(HOST));
    assert_eq!(found, Some(Unconfirmed::ForeignHost));
    let status = group.machine(owner.as_str()).desired_status(vip(0), None);
    assert!(
        matches!(
            status,
            Some(DesiredStatus::Own {
                stranger: Some(HOST),
                ..
            })
        ),
        "{status:?}"
    );
}
