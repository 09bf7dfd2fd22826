//! The metric (MED) that all speakers give their BGP routes.
//!
//! A router keeps a failed node's routes until its hold or restart timer ends. The survivors therefore lower the metric
//! below that node's, so that the router prefers theirs, and every speaker adopts the lowest metric that it hears of.
//! The metric never rises while any speaker runs: routers see the nodes change it one by one, and rehash flows each time.

/// Leaves room for ten failures a second over three years.
const FIRST_METRIC: u32 = 1_000_000_000;

/// The state of a speaker's BGP sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Routing {
    /// Any session is established.
    pub has_session: bool,
    /// A router has routes to this node.
    pub has_routes: bool,
    /// The datapath steers every routed address, so that a change of the routes breaks no connection.
    pub is_protected: bool,
}

/// What a speaker with BGP tells its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) metric: u32,
    pub(super) has_session: bool,
    pub(super) has_routes: bool,
}

/// This speaker's metric and sessions.
#[derive(Debug)]
pub(super) struct Own {
    pub(super) metric: u32,
    pub(super) routing: Option<Routing>,
}

/// What is known of a peer's routes. It outlasts the peer's boot, as the routes do.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PeerRoutes {
    /// The metric of the routes that a router may still have.
    pub(super) metric: Option<u32>,
    /// The peer sends no notices, so it is of a release whose routes have no metric and would beat any.
    pub(super) is_legacy: bool,
}

impl Default for Own {
    fn default() -> Self {
        Self {
            metric: FIRST_METRIC,
            routing: None,
        }
    }
}

impl Own {
    pub(super) fn report(&self) -> Option<Report> {
        self.routing.map(|routing| Report {
            metric: self.metric,
            has_session: routing.has_session,
            has_routes: routing.has_routes,
        })
    }

    /// Returns whether the metric changed.
    pub(super) fn lower_to(&mut self, metric: u32) -> bool {
        let before = self.metric;
        self.metric = before.min(metric);
        self.metric != before
    }
}

impl PeerRoutes {
    /// The state after a peer has failed or restarted with this last report.
    pub(super) fn after(self, report: Option<Report>) -> Self {
        let report = report.filter(|it| it.has_session);
        Self {
            metric: report.map_or(self.metric, |it| it.has_routes.then_some(it.metric)),
            ..self
        }
    }
}
