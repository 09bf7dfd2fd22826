//! Applies the plan to one interface's sockets, multicast groups and responder.
//!
//! The order matters. Lost VIPs are withdrawn first. A new VIP is added to the socket filters, its group is joined,
//! and it is logged, all before its first frame is sent.
//!
//! "Group" here is the solicited-node multicast group of an IPv6 VIP, to which clients send their solicitations.
//!
//! For example, the plan replaces 2001:db8::1 with 2001:db8::2. The responder stops answering for the first
//! address, the filters switch to the second, the interface joins ff02::1:ff00:2 and leaves ff02::1:ff00:1, and the
//! responder schedules its advertisements. If the join fails, the new VIP stays unannounced, and is retried after 1
//! s.
//!
//! [Glossary](ferrolb_core::glossary): announcement plan, responder.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::net::address_set::AddressSet;
use ferrolb_core::net::interface::Interface;
use ferrolb_core::responder::Responder;
use ferrolb_core::responder::plan::{AnnounceTrigger, Plan, ProbePurpose};
use ferrolb_core::time::Time;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Stop;
use super::sockets::Sockets;
use crate::announcer::answering::TableHandle;
use crate::announcer::conflicts::ConflictReporter;
use crate::announcer::metrics::FrameMetrics;
use crate::announcer::{RecentHandovers, Shared, Unresolved};
use crate::mailbox::Mailbox;
use crate::netlink::Interfaces;
use crate::observations::Observations;
use crate::socket::Listen;
use crate::socket::groups::SolicitedNodeGroups;
use crate::watchdog::Watchdog;

mod answer;

/// Delay before retrying a failed multicast join.
const JOIN_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delays after link-up at which all groups are rejoined, latest first. A switch port may forward nothing until
/// edge port detection ends (3 s in IEEE 802.1D-2004, 17.20).
const REJOIN_DELAYS: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(1)];
/// How often all groups are rejoined on a link that may lose MLD queries. This is the default query interval, and a
/// membership lasts for two (RFC 3810, 9.2 and 9.4).
const REJOIN_INTERVAL: Duration = Duration::from_secs(125);
/// Delay between batches of joins, which lets other tasks run.
const JOIN_PAUSE: Duration = Duration::from_millis(5);

/// The resources of a served interface. Fields drop in order: `handle` logs the withdrawal, so it must come after
/// everything that can answer.
#[derive(Debug)]
pub(super) struct Installed<'a> {
    sockets: Sockets,
    groups: SolicitedNodeGroups,
    /// Forbids sending after this process has stalled.
    watchdog: Watchdog,
    pool_addresses: watch::Receiver<Arc<AddressSet>>,
    responder: &'a mut Responder,
    /// The origin of the responder's clock.
    origin: Instant,
    /// Tells the election of other hosts that use a VIP.
    reports: ConflictReporter,
    /// Receives the pool addresses that a DHCP server leased, for the NodeState.
    observations: Mailbox<Observations>,
    /// Tells the frames of a planned handover from a conflict.
    handovers: RecentHandovers,
    metrics: FrameMetrics,
    /// The last known state of the interface.
    interface: Interface,
    /// How often the link had gained its carrier at the last update. A change reveals a flap.
    carrier_ups: Option<u32>,
    /// An interface loses its memberships when it loses IPv6, for example with an MTU below 1280.
    has_ipv6: bool,
    /// How many VIPs are not announced because their group could not be joined.
    failed_joins: usize,
    /// When to retry the joins that failed or did not fit in the last batch.
    retry_joins_at: Option<Instant>,
    /// When to rejoin all groups, latest first.
    rejoin_all_at: Vec<Instant>,
    /// Whether to rejoin all groups every [`REJOIN_INTERVAL`].
    keeps_rejoining: bool,
    /// Publishes and logs which VIPs this interface answers for.
    handle: TableHandle,
}

impl<'a> Installed<'a> {
    /// Acquires the sockets. Nothing is answered before [`Self::converge`].
    pub(super) fn new(
        shared: &Shared,
        interface: Interface,
        responder: &'a mut Responder,
        origin: Instant,
    ) -> Result<Self, Stop> {
        let Shared {
            settings,
            plan,
            sockets,
            table,
            observed_hosts,
            watchdog,
            pool_addresses,
            metrics,
            ..
        } = shared;
        let index = interface.index;
        // The kinds of traffic to receive. Pings and DHCP are optional.
        let listens = Listen::needed(settings.answers_pings, shared.dhcp.is_some());
        Ok(Self {
            sockets: Sockets::take(sockets, index, listens).map_err(Stop::of_take)?,
            groups: SolicitedNodeGroups::new(index),
            watchdog: watchdog.clone(),
            pool_addresses: pool_addresses.clone(),
            responder,
            origin,
            reports: ConflictReporter::new(observed_hosts.clone()),
            observations: shared.observations.clone(),
            handovers: shared.handovers.clone(),
            metrics: metrics.clone(),
            interface,
            carrier_ups: None,
            has_ipv6: true,
            failed_joins: 0,
            retry_joins_at: None,
            // The link may have only just come up.
            rejoin_all_at: REJOIN_DELAYS.map(|after| Instant::now() + after).into(),
            keeps_rejoining: false,
            handle: table.handle(index, plan.clone()),
        })
    }

    /// Applies the plan and the current interface state.
    pub(super) fn converge(&mut self, plan: &Plan, interfaces: &Interfaces) -> Result<(), Stop> {
        let index = self.interface.index;
        interfaces
            .get(index)
            .ok_or(Stop::Gone)?
            .clone_into(&mut self.interface);
        let macs = interfaces.usable.iter().flat_map(Interface::macs);
        self.responder.set_node_macs(macs.collect());
        let has_flapped = self.detect_flap(interfaces);

        let mut wanted = plan.announced_on(index);
        // The plan has two kinds of VIPs that are probed instead of announced. A new VIP is probed to find out
        // whether another host already uses it.
        let mut conflict_probes = plan.asked_on(index);
        // A yielded VIP is one that another node also acts as the owner of, as in a gossip partition. This node
        // leaves the VIP to that node, and probes it to notice when the replies stop.
        let yielded = plan.probed_on(index);

        // Stop answering for the lost VIPs, and only then log their withdrawal.
        if self.responder.announced().any(|vip| !wanted.contains_key(&vip)) {
            self.responder.retain(|vip| wanted.contains_key(vip));
            self.reports.retain(|vip| wanted.contains_key(vip));
            self.handle.withdraw_all_but(plan, |vip| wanted.contains_key(vip));
        }

        // Prepare to receive frames. The filters must also pass the replies to probes.
        let arp_and_ndp = wanted
            .keys()
            .chain(conflict_probes.keys())
            .chain(&yielded)
            .copied();
        let pinged = wanted.keys().copied();
        self.sockets
            .set_filters(&arp_and_ndp, &pinged)
            .map_err(Stop::of)?;

        self.rejoin_all_if_due(has_flapped);
        let retry_delay = self.join_groups(&mut wanted, &mut conflict_probes);
        // Log the new VIPs before their first frame, and leave the groups that are no longer needed.
        self.handle.mark_announced(plan, wanted.keys().copied());
        let joined = only_v6(wanted.keys().chain(awaiting_first_use(&conflict_probes)));
        self.groups.leave_all_but(joined);

        let now = self.now();
        // Start announcing and answering.
        self.responder.converge(now, self.interface.mac, wanted);
        // A failed rejoin may have removed a VIP that was announced until now. Log that withdrawal too.
        if self.failed_joins > 0 {
            let announced: BTreeSet<_> = self.responder.announced().collect();
            self.handle.withdraw_all_but(plan, |vip| announced.contains(vip));
        }
        // Schedule both kinds of probes. Each call replaces the previous set of VIPs.
        self.responder.inquire(now, &conflict_probes);
        self.responder.watch(now, &yielded);
        if has_flapped {
            self.responder.announce_again(now);
        }
        // Measured from now: with many VIPs the work above outlasts the delay, and other tasks must get to run.
        self.retry_joins_at = retry_delay.map(|retry_delay| Instant::now() + retry_delay);
        Ok(())
    }

    /// Returns whether the link has regained its carrier or IPv6 since the last call.
    fn detect_flap(&mut self, interfaces: &Interfaces) -> bool {
        let carrier_ups = interfaces.carrier_ups.get(&self.interface.index).copied();
        let has_regained_carrier = self.carrier_ups.is_some() && self.carrier_ups != carrier_ups;
        self.carrier_ups = carrier_ups;

        let has_ipv6 = self.interface.has_ipv6();
        let has_regained_ipv6 = has_ipv6 && !self.has_ipv6;
        self.has_ipv6 = has_ipv6;

        has_regained_carrier || has_regained_ipv6
    }

    /// Starts rejoining all groups after a flap, and again after each of the [`REJOIN_DELAYS`]. A switch forgets
    /// memberships when the link drops, and rejoining sends new MLD reports.
    fn rejoin_all_if_due(&mut self, has_flapped: bool) {
        if has_flapped {
            self.rejoin_all_at = REJOIN_DELAYS.map(|after| Instant::now() + after).into();
        }
        // Restarting a rejoin in progress could starve the last of thousands of groups.
        let is_due = !self.groups.is_joining_again()
            && self.rejoin_all_at.last().is_some_and(|at| *at <= Instant::now());
        if is_due {
            self.rejoin_all_at.pop();
        }
        if self.keeps_rejoining && self.rejoin_all_at.is_empty() {
            self.rejoin_all_at.push(Instant::now() + REJOIN_INTERVAL);
        }
        if has_flapped || is_due {
            self.groups.join_again();
        }
    }

    /// Rejoins all groups, now and periodically, if one of these VIPs is announced here.
    ///
    /// A snooping switch expires the memberships of a node that gets no MLD queries. Moving the VIP would break its
    /// connections, and help only until the next owner's membership expires too.
    pub(super) fn handle_unresolved(&mut self, unresolved: &Unresolved) {
        let Some(vip) = self.responder.announced().find(|vip| unresolved.contains(vip)) else {
            return;
        };
        if !self.keeps_rejoining {
            self.keeps_rejoining = true;
            tracing::info!(
                event = "mld_reports_repeated",
                interface = self.interface.name,
                %vip,
                "A peer could not resolve the VIP; repeating MLD reports in case the switch expires memberships"
            );
        }
        let now = Instant::now();
        self.rejoin_all_at.retain(|at| *at > now);
        self.rejoin_all_at.push(now);
    }

    /// Joins the groups of announced VIPs and of VIPs probed before first use. Removes VIPs whose join failed,
    /// because solicitations would not reach them. Returns the delay before the next attempt, if one is needed.
    fn join_groups(
        &mut self,
        wanted: &mut BTreeMap<IpAddr, AnnounceTrigger>,
        conflict_probes: &mut BTreeMap<IpAddr, ProbePurpose>,
    ) -> Option<Duration> {
        let mut refused = self.groups.join(only_v6(
            in_demand_first(wanted).chain(awaiting_first_use(conflict_probes)),
        ));
        let announced: BTreeSet<_> = self.responder.announced().collect();
        let is_joined = |vip: &IpAddr| match vip {
            IpAddr::V4(_) => true,
            IpAddr::V6(v6) => refused.get(v6).is_none_or(|error| {
                // Groups are joined in batches, and `WouldBlock` means that this join was put off to a later one. A
                // VIP that is already announced stays so meanwhile.
                error.kind() == io::ErrorKind::WouldBlock && announced.contains(vip)
            }),
        };
        wanted.retain(|vip, _| is_joined(vip));
        conflict_probes.retain(|vip, _| is_joined(vip));
        // `WouldBlock` is no failure: the join only did not fit in this batch.
        let deferred = refused
            .extract_if(.., |_, error| error.kind() == io::ErrorKind::WouldBlock)
            .count();
        let retry_delay = if deferred > 0 {
            Some(JOIN_PAUSE)
        } else if !refused.is_empty() {
            Some(JOIN_RETRY_DELAY)
        } else {
            None
        };
        if let Some((vip, error)) = refused.first_key_value()
            && self.failed_joins != refused.len()
        {
            let interface = &self.interface.name;
            tracing::warn!(
                event = "multicast_join_failed",
                interface,
                vips = refused.len(),
                first = %vip,
                %error,
                "Failed to join solicited-node multicast groups"
            );
        }
        self.failed_joins = refused.len();
        retry_delay
    }

    /// When to call [`Self::converge`] to retry or repeat joins.
    pub(super) fn rejoin_at(&self) -> Option<Instant> {
        self.retry_joins_at.or_else(|| self.rejoin_all_at.last().copied())
    }

    fn now(&self) -> Time {
        Time::from_origin(self.origin.elapsed())
    }
}

/// Orders recently resolved VIPs first, since thousands of groups are joined and announced in batches.
fn in_demand_first(wanted: &BTreeMap<IpAddr, AnnounceTrigger>) -> impl Iterator<Item = &IpAddr> {
    let in_demand = wanted.iter().filter(|(_, trigger)| trigger.is_in_demand);
    let others = wanted.iter().filter(|(_, trigger)| !trigger.is_in_demand);
    in_demand.chain(others).map(|(vip, _)| vip)
}

/// The probed VIPs that this node will announce unless another host replies.
fn awaiting_first_use(conflict_probes: &BTreeMap<IpAddr, ProbePurpose>) -> impl Iterator<Item = &IpAddr> {
    conflict_probes
        .iter()
        .filter(|(_, purpose)| **purpose == ProbePurpose::FirstUse)
        .map(|(vip, _)| vip)
}

fn only_v6<'a>(vips: impl Iterator<Item = &'a IpAddr>) -> impl Iterator<Item = Ipv6Addr> {
    vips.filter_map(|vip| match vip {
        IpAddr::V4(_) => None,
        IpAddr::V6(vip) => Some(*vip),
    })
}

#[cfg(test)]
mod tests;
