//! Takes a cluster with a pod on every node through failures and planned changes while clients hold TCP
//! connections. The layer 2 and BGP tests, their benchmarks and the demo share it.

use std::time::Duration;

mod disturbance;
mod fault;
mod flows;
mod held;
mod log;
mod outcome;
mod round;
mod scenario;
mod session;
mod stage;

pub use self::disturbance::Disturbance;
pub use self::fault::{EVERYTHING, Fault, SWITCH_RESTART};
pub use self::flows::{Flows, Load};
pub use self::held::Held;
pub use self::log::{Flow, FlowLog};
pub use self::outcome::{Event, Failure, Outcome, outcomes};
pub use self::round::Round;
pub use self::scenario::{Loss, Scenario};
pub use self::session::{Answer, Protocol, Session};
pub use self::stage::Stage;

/// The application behind both Services.
pub const APP: &str = "web";

/// The speakers' settings in the chart when the datapath is enabled.
pub const DATAPATH_SPEAKER_FLAGS: [&str; 2] = [
    "--failover-profile=auto",
    "--proxy-health-url=http://127.0.0.1:7983/readyz",
];

/// The proxy's default for `--reset-grace-ms`.
pub const GRACE: Duration = Duration::from_secs(5);

/// How long new connections may fail after a fault: the benchmark's p99 budget of 300 ms twice, and 200 ms until a
/// client's next attempt shows the recovery.
pub const RECOVERY: Duration = Duration::from_millis(800);
