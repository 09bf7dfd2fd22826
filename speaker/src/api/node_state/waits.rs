//! Converts the deadlines of the election's waits to wall clock times, for the NodeState.
//!
//! For example, a VIP may wait out a grace period for its silent owner.
//!
//! [Glossary](ferrolb_core::glossary): grace period, wait.

use std::net::IpAddr;

use ferrolb_core::ownership::Wait;
use ferrolb_core::time::Time;
use ferrolb_crds::node_state::AddressWait;
use k8s_openapi::jiff::Timestamp;

#[derive(Debug, Default)]
pub(super) struct Waits {
    /// The wall clock time at which the monotonic clock was zero. Corrections of under a second are ignored,
    /// because each would shift the deadlines and cause a write.
    origin: Timestamp,
    current: Vec<AddressWait>,
}

impl Waits {
    pub(super) fn update(&mut self, now: Time, wall: Timestamp, waits: &[(IpAddr, Wait)]) {
        let origin = wall.checked_sub(now.since_origin()).unwrap_or_default();
        if origin.duration_since(self.origin).as_secs() != 0 {
            self.origin = origin;
        }
        self.current = waits
            .iter()
            .map(|(vip, wait)| AddressWait::new(*vip, wait, self.origin))
            .collect();
    }

    pub(super) fn current(&self) -> &[AddressWait] {
        &self.current
    }
}
