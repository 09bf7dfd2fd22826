//! VIP ownership with real kernels and clients: election, failover, handover, withdrawal and API server
//! outages.

use crate::suite::sized;

mod claims;
mod disturbances;
mod failover;
mod handover;
mod health;
mod interruption;
mod large;
mod local;
mod outage;
mod outage_faults;
mod partition;
mod patterns;
mod requested_moves;
mod spread;
pub(crate) mod stage;
mod state_transfer;

/// How often each failover and handover is repeated. Rounds alternate between IPv4 and IPv6.
fn round_count() -> usize {
    sized(2, 10)
}
