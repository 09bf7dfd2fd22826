//! Passes each peer's arrivals, restarts and failures to three components:
//!
//! - [`Grace`] finds out whether a peer has left or failed, and whether its kernel still answers.
//! - [`RouteMetric`] chooses this node's BGP metric (MED). A router keeps a failed peer's routes until a timer expires,
//!   so the survivors lower their MED to make it prefer theirs.
//! - [`Advisories`] exchanges each speaker's grace periods and BGP state. A silent peer cannot be asked for these, so
//!   every speaker sends them in advance.
//!
//! For example, n1's advisory says that its MED is 100. Later n1 loses power. `Grace` finds that it has failed rather
//! than left, and `RouteMetric` lowers this node's MED to 99.
//!
//! [Glossary](crate::glossary): advisory, boot, grace period.

use std::time::Duration;

use super::advisories::{Advisories, Advisory};
use super::grace::{Grace, Loss};
use super::route_metric::RouteMetric;
use crate::k8s::node::{Boot, NodeName};
use crate::membership::{Departure, Membership};
use crate::ownership::Ownership;
use crate::time::Time;

#[derive(Debug)]
pub(super) struct PeerMonitor {
    pub(super) grace: Grace,
    pub(super) route_metric: RouteMetric,
    advisories: Advisories,
}

impl PeerMonitor {
    pub(super) fn new(asks_for_grace: bool) -> Self {
        Self {
            grace: Grace::new(asks_for_grace),
            route_metric: RouteMetric::new(),
            advisories: Advisories::default(),
        }
    }

    /// Follows this node's interfaces, and forgets dead peers whose Node was deleted.
    pub(super) fn handle_cluster_state(&mut self, now: Time, ownership: &Ownership) {
        self.grace.handle_cluster_state(now, ownership);
        self.route_metric.retain(|node| self.grace.knows(node));
        self.advisories.retain(|node| self.grace.knows(node));
    }

    /// Records any sign of life from a peer. A higher `boot` shows that its speaker has restarted.
    pub(super) fn note_contact(&mut self, node: &NodeName, boot: Boot) {
        let is_new_boot = self.grace.note_contact(node, boot);
        if is_new_boot {
            self.advisories.handle_boot(node, boot);
            self.route_metric.handle_boot(node);
        }
    }

    pub(super) fn handle_up(&mut self, now: Time, node: &NodeName, boot: Boot) {
        self.note_contact(node, boot);
        // If the peer's whole node was frozen, as for a VM snapshot, its own clock may not show that. Tell the peer,
        // so that it asks to be waited for next time.
        let paused_at = self.grace.handle_up(now, node);
        self.advisories.handle_up(now, node, paused_at);
        self.route_metric.handle_up(node);
    }

    /// Returns how the peer has gone; `None` if the peer is unknown or a newer boot has replaced this one.
    pub(super) fn handle_down(
        &mut self,
        now: Time,
        node: &NodeName,
        boot: Boot,
        departure: Departure,
        membership: &Membership,
    ) -> Option<Loss> {
        let loss = self.grace.handle_down(now, node, boot, departure, membership);
        if let Some(loss) = loss {
            self.route_metric.handle_loss(now, node, loss);
        }
        self.advisories.handle_down(node);
        loss
    }

    pub(super) fn handle_advisory(
        &mut self,
        now: Time,
        from: &NodeName,
        boot: Boot,
        own_boot: Boot,
        advisory: Advisory,
    ) {
        let Some(advisory) = self.advisories.receive(from, boot, own_boot, advisory) else {
            return;
        };
        self.grace.handle_periods(from, advisory.periods);
        self.route_metric.handle_report(from, advisory.report);
        if let Some(millis) = advisory.paused_ms_ago {
            // The sender has seen this node freeze.
            self.grace.handle_pause(now, Duration::from_millis(millis.into()));
        }
    }

    /// Sends the advisories that are due. Also tells `RouteMetric` which peers run a FerroLB version without
    /// advisories.
    pub(super) fn send_advisories(&mut self, now: Time, membership: &mut Membership) {
        self.advisories
            .publish(now, self.grace.periods(), self.route_metric.report());
        // Sending fails while a peer is down, and the delivery starts over when it returns.
        self.advisories
            .transmit(now, |node, bytes| _ = membership.send(node, bytes));
        self.route_metric
            .update_releases(|node| self.advisories.is_legacy(node));
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let deadlines = [
            self.grace.poll_timeout(),
            self.route_metric.poll_timeout(),
            self.advisories.poll_timeout(),
        ];
        deadlines.into_iter().flatten().min()
    }
}
