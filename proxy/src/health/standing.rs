//! Decides this node's [`Standing`]: whether it should get new flows.
//!
//! A node goes on standby if it cannot route, or if its proxy is *behind*: its watches fail although the API server is
//! up, so it misses changes that its peers know of. An API server outage does not count, because every proxy and
//! kube-proxy is then equally outdated.
//!
//! For example, a proxy whose credentials are revoked goes on standby after 2 s. After 70 s it is *stale*, and its
//! rules leave new flows to kube-proxy.
//!
//! [Glossary](ferrolb_core::glossary): standby, standing.

use std::time::Duration;

use ferrolb_core::net::address::Family;
use tracing::warn;

use crate::steering::Standing;

/// How long a node may be behind, or lack a default route, before it goes on standby. Proxies notice an outage of the
/// API server or the router, and its end, at slightly different times.
const STANDBY_AFTER: Duration = Duration::from_secs(2);

/// How long a node may be behind before it leaves new flows to kube-proxy. A peer with working watches counts as
/// evidence that the API server is up. If that server hangs, the peer may notice only when its watch times out, so
/// this wait must be longer.
const STALE_AFTER: Duration = Duration::from_secs(70);

/// The reason that logs and the readiness check give while the proxy is behind.
pub(crate) const WATCHES_FAIL: &str = "the watches fail, although the API server is up";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RoutingFault {
    ForwardingOff,
    /// The node lacks the default route that a peer has.
    NoDefaultRoute,
}

pub(super) struct OwnStanding {
    family: Family,
    current: Standing,
    behind_since: Option<Duration>,
    no_default_route_since: Option<Duration>,
}

impl OwnStanding {
    pub(super) const fn new(family: Family) -> Self {
        Self {
            family,
            current: Standing::Serving,
            behind_since: None,
            no_default_route_since: None,
        }
    }

    pub(super) const fn current(&self) -> Standing {
        self.current
    }

    /// Records the node's current faults. Returns whether the standing changed.
    pub(super) fn update(&mut self, now: Duration, is_behind: bool, fault: Option<RoutingFault>) -> bool {
        if is_behind {
            self.behind_since.get_or_insert(now);
        } else {
            self.behind_since = None;
        }
        if fault == Some(RoutingFault::NoDefaultRoute) {
            self.no_default_route_since.get_or_insert(now);
        } else {
            self.no_default_route_since = None;
        }
        let (standing, reason) = self.decide(now, fault);
        if standing == self.current {
            return false;
        }
        self.current = standing;
        warn!(
            event = "standing_changed",
            family = self.family.as_str(),
            ?standing,
            reason,
            "This node's priority for new connections changed"
        );
        true
    }

    /// The standing, and the reason if the node does not serve.
    fn decide(&self, now: Duration, fault: Option<RoutingFault>) -> (Standing, Option<&'static str>) {
        let has_lasted = |since: Option<Duration>, limit| since.is_some_and(|since| now >= since + limit);
        if has_lasted(self.behind_since, STALE_AFTER) {
            return (Standing::Stale, Some(WATCHES_FAIL));
        }
        if has_lasted(self.behind_since, STANDBY_AFTER) {
            return (Standing::Standby, Some(WATCHES_FAIL));
        }
        if fault == Some(RoutingFault::ForwardingOff) {
            return (Standing::Standby, Some("IP forwarding is off"));
        }
        if has_lasted(self.no_default_route_since, STANDBY_AFTER) {
            return (
                Standing::Standby,
                Some("the node lacks the default route that its peers have"),
            );
        }
        (Standing::Serving, None)
    }
}

#[cfg(test)]
mod tests {
    use super::Standing::{Serving, Stale, Standby};
    use super::*;

    #[test]
    fn each_fault_has_its_own_delay_and_ends_at_once() {
        for (is_behind, fault, expected) in [
            (true, None, [Serving, Standby, Stale]),
            (
                false,
                Some(RoutingFault::NoDefaultRoute),
                [Serving, Standby, Standby],
            ),
            (false, Some(RoutingFault::ForwardingOff), [Standby; 3]),
        ] {
            let mut standing = OwnStanding::new(Family::V4);
            for (seconds, expected) in [0, 2, 70].into_iter().zip(expected) {
                standing.update(Duration::from_secs(seconds), is_behind, fault);
                assert_eq!(standing.current(), expected);
            }
            assert!(standing.update(Duration::from_secs(71), false, None));
            assert_eq!(standing.current(), Serving);
        }
    }
}
