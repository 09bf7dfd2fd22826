//! Runs complete speakers, with real encryption, membership and election, through faults in virtual time.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

mod failover;
mod group;
mod histories;
mod interruptions;

/// The advertised limit on the time that a VIP is unanswered after its owner fails.
const FAILOVER: Duration = Duration::from_millis(300);
