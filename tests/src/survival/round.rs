//! Sums up what one event did to all flows and BGP sessions.

use std::net::IpAddr;
use std::time::Duration;

use super::{Event, Outcome};

/// It leaves one node, which cannot tell that from its own isolation, and therefore resets no connection.
pub(super) const SECOND_DEATH: &str = "second node dies";

/// What one event did.
#[derive(Clone, Debug)]
pub struct Round {
    /// The event.
    pub event: Event,
    /// One for each flow.
    pub outcomes: Vec<Outcome>,
    /// The nodes whose BGP sessions were closed although the event did not concern them.
    pub closed_sessions: Vec<IpAddr>,
}

impl Round {
    /// The longest time for which new connections to one of the VIPs failed.
    pub fn outage(&self) -> Duration {
        let outages = self.outcomes.iter().map(|outcome| outcome.outage);
        outages.max().unwrap_or_default()
    }

    /// Describes the connections and BGP sessions that should have survived, and did not.
    pub fn damage(&self) -> Vec<String> {
        let closed = self.closed_sessions.iter();
        let closed = closed.map(|node| format!("{}: the session of {node} was closed", self.event.name));
        let connections = self
            .outcomes
            .iter()
            .flat_map(|outcome| match self.event.name.as_str() {
                SECOND_DEATH => outcome.broken.clone(),
                _ => outcome.damage(),
            });
        connections.chain(closed).collect()
    }
}
