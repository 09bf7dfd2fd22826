//! Tracks the VIPs that are being answered. Logs `vip_announced` before the first frame of a VIP and
//! `vip_withdrawn` after the last.
//!
//! This table shows which VIPs of the announcement plan the interfaces' tasks actually answer ARP or NDP for.
//!
//! [Glossary](ferrolb_core::glossary): announcement plan.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ferrolb_core::net::interface::IfIndex;
use ferrolb_core::reason::Reason;
use ferrolb_core::responder::plan::Plan;
use ferrolb_core::util::small::SmallSet;
use tokio::sync::watch;

/// The answered VIPs, by address.
pub type Answering = BTreeMap<IpAddr, Answered>;

/// One VIP that is answered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Answered {
    /// The epoch at which this node owns the VIP. Each change of owner raises it.
    pub epoch: u64,
    /// The answering interfaces; never empty.
    pub interfaces: SmallSet<IfIndex>,
}

/// The answered VIPs of all interfaces.
#[derive(Clone, Debug, Default)]
pub(super) struct AnsweringTable {
    /// The channel's lock also serializes the tasks' updates. It is never held across an await.
    answering: Arc<watch::Sender<Answering>>,
}

/// One interface's handle to the table. Dropping it withdraws the interface's VIPs.
#[derive(Debug)]
pub(super) struct TableHandle {
    index: IfIndex,
    table: AnsweringTable,
    plan: watch::Receiver<Arc<Plan>>,
}

impl AnsweringTable {
    pub(super) fn subscribe(&self) -> watch::Receiver<Answering> {
        self.answering.subscribe()
    }

    pub(super) fn handle(&self, index: IfIndex, plan: watch::Receiver<Arc<Plan>>) -> TableHandle {
        TableHandle {
            index,
            table: self.clone(),
            plan,
        }
    }
}

impl TableHandle {
    /// Adds VIPs to this interface. Call it before the responder can answer for them.
    pub(super) fn mark_announced(&self, plan: &Plan, vips: impl IntoIterator<Item = IpAddr>) {
        self.table.answering.send_if_modified(|answering| {
            let mut has_changed = false;
            for vip in vips {
                let Some(announcement) = plan.announcements.get(&vip) else {
                    continue;
                };
                let epoch = announcement.epoch;
                let answered = answering.entry(vip).or_insert_with(|| {
                    has_changed = true;
                    let from = announcement.from.as_ref().map(tracing::field::display);
                    let reason = announcement.reason.as_str();
                    tracing::info!(event = "vip_announced", %vip, epoch, reason, from, "Announcing VIP");
                    Answered {
                        epoch,
                        interfaces: SmallSet::default(),
                    }
                });
                let is_new_interface = answered.interfaces.insert(self.index);
                has_changed |= is_new_interface || answered.epoch != epoch;
                answered.epoch = epoch;
            }
            has_changed
        });
    }

    /// Removes the VIPs that fail `is_kept` from this interface. Call it after the responder has stopped answering
    /// for them.
    pub(super) fn withdraw_all_but(&self, plan: &Plan, is_kept: impl Fn(&IpAddr) -> bool) {
        self.table.answering.send_if_modified(|answering| {
            let mut has_changed = false;
            answering.retain(|vip, answered| {
                if is_kept(vip) || !answered.interfaces.remove(&self.index) {
                    return true;
                }
                has_changed = true;
                if answered.interfaces.is_empty() {
                    let epoch = answered.epoch;
                    let reason = withdrawal_reason(plan, vip);
                    tracing::info!(event = "vip_withdrawn", %vip, epoch, reason, "Withdrew VIP");
                }
                !answered.interfaces.is_empty()
            });
            has_changed
        });
    }
}

impl Drop for TableHandle {
    fn drop(&mut self) {
        let plan = self.plan.borrow().clone();
        self.withdraw_all_but(&plan, |_| false);
    }
}

/// The reason code for withdrawing a VIP.
fn withdrawal_reason(plan: &Plan, vip: &IpAddr) -> &'static str {
    // `silenced` has the election's reason for each VIP that this node stopped announcing.
    match plan.silenced.get(vip) {
        Some(withheld) => withheld.as_str(),
        // The VIP is still planned, so its interface must have gone.
        None if plan.announcements.contains_key(vip) => Reason::NoInterface.as_str(),
        None => Reason::NoClaim.as_str(),
    }
}

#[cfg(test)]
mod tests;
