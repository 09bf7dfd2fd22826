//! Tests of the table of answered VIPs.

use ferrolb_core::reason::{MoveReason, Withheld};
use ferrolb_core::responder::plan::{AnnounceTrigger, Announcement};

use super::*;

const ETH0: IfIndex = IfIndex(2);
const ETH1: IfIndex = IfIndex(3);

fn vip() -> IpAddr {
    "192.0.2.200".parse().expect("a literal address")
}

fn mk_plan(epoch: u64) -> Arc<Plan> {
    let announcement = Announcement {
        interfaces: [ETH0, ETH1].into_iter().collect(),
        notice: AnnounceTrigger::default(),
        epoch,
        reason: MoveReason::NodeDown,
        from: Some("n1".into()),
    };
    Arc::new(Plan {
        announcements: BTreeMap::from([(vip(), announcement)]),
        ..Plan::default()
    })
}

fn answered(table: &AnsweringTable) -> Option<(u64, Vec<IfIndex>)> {
    let answering = table.subscribe().borrow().clone();
    let answered = answering.get(&vip())?;
    Some((answered.epoch, answered.interfaces.iter().copied().collect()))
}

#[test]
fn vip_is_answered_while_any_interface_answers() {
    let table = AnsweringTable::default();
    let (_plan, watch) = watch::channel(mk_plan(7));
    let (eth0, eth1) = (table.handle(ETH0, watch.clone()), table.handle(ETH1, watch));
    eth0.mark_announced(&mk_plan(7), [vip()]);
    assert_eq!(answered(&table), Some((7, vec![ETH0])));
    eth1.mark_announced(&mk_plan(7), [vip()]);
    assert_eq!(answered(&table), Some((7, vec![ETH0, ETH1])));
    eth0.withdraw_all_but(&mk_plan(7), |_| false);
    assert_eq!(answered(&table), Some((7, vec![ETH1])));
    drop(eth1);
    assert_eq!(
        answered(&table),
        None,
        "an interface that is gone answers nothing"
    );
}

#[test]
fn notifies_on_a_new_epoch_but_not_on_unchanged_state() {
    let table = AnsweringTable::default();
    let (_plan, watch) = watch::channel(mk_plan(7));
    let handle = table.handle(ETH0, watch);
    let mut woken = table.subscribe();
    handle.mark_announced(&mk_plan(7), [vip()]);
    assert!(woken.has_changed().expect("the sender is alive"));
    woken.mark_unchanged();
    handle.mark_announced(&mk_plan(7), [vip()]);
    handle.withdraw_all_but(&mk_plan(7), |_| true);
    assert!(!woken.has_changed().expect("the sender is alive"));
    handle.mark_announced(&mk_plan(8), [vip()]);
    assert_eq!(answered(&table), Some((8, vec![ETH0])));
}

#[test]
fn withdrawal_reason_comes_from_the_plan() {
    let mut plan = Plan::default();
    assert_eq!(withdrawal_reason(&plan, &vip()), "NoClaim");
    plan.silenced.insert(vip(), Withheld::OtherOwner);
    assert_eq!(withdrawal_reason(&plan, &vip()), "OtherOwner");
    assert_eq!(withdrawal_reason(&mk_plan(7), &vip()), "NoInterface");
}
