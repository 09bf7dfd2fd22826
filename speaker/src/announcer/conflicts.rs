//! Reports address conflicts, probe results and client requests to the election, and rate-limits conflict warnings.
//!
//! A [`ForeignClaim`] is an ARP or NDP frame in which another host uses one of this node's VIPs. It is either
//! unsolicited, or the reply to a probe (`is_answer`). An unsolicited frame makes this node probe its sender.
//!
//! For example, a printer sends gratuitous ARP for a VIP. That frame is logged and reported, and the printer is
//! probed. Its reply is reported too, and confirms the conflict. While the printer keeps sending, it is reported
//! once a second and logged every 10 s.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use ferrolb_core::net::interface::{Interface, MacAddress};
use ferrolb_core::responder::ForeignClaim;
use ferrolb_core::time::Time;
use ferrolb_core::wire::dhcp;

use crate::announcer::ObservedHosts;
use crate::mailbox::Mailbox;

/// Minimum time between warnings per VIP and host; the metric counts every frame. Equals `DEFEND_INTERVAL` of RFC
/// 5227.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Minimum time between reports to the election per VIP and host. Probe replies are limited separately.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum time between DHCP warnings per address, since a declined address may be offered again.
const LEASE_INTERVAL: Duration = Duration::from_secs(3600);

/// The number of recent DHCP warnings after which only VIPs get one, since one overlapping range affects many pool
/// addresses.
const MAX_LEASES: usize = 10;

/// Maximum hosts tracked per VIP, so that spoofed MAC addresses cannot exhaust memory.
const MAX_HOSTS: usize = 8;

/// Reports one interface's observations. Memory is bounded by the announced VIPs plus a few leases.
#[derive(Debug)]
pub(super) struct ConflictReporter {
    observed_hosts: Mailbox<ObservedHosts>,
    /// The hosts that have recently used each VIP.
    recent_hosts: BTreeMap<IpAddr, BTreeMap<MacAddress, RecentHost>>,
    /// The time of the last DHCP warning per address.
    leased: BTreeMap<Ipv4Addr, Time>,
}

/// The rate limiting state for one host that uses one VIP.
#[derive(Clone, Copy, Debug)]
struct RecentHost {
    /// When the log interval began.
    since: Time,
    /// A warning was logged in this interval. In a handover, the peer is expected to use the VIP too, so its frames
    /// reach the election without a warning.
    is_logged: bool,
    /// When an unsolicited frame of the host was last reported.
    unsolicited_at: Option<Time>,
    /// When the host's reply to a probe was last reported.
    replied_at: Option<Time>,
}

/// How to react to a conflicting frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Ignore,
    Report,
    ReportAndWarn,
}

impl ConflictReporter {
    pub(super) const fn new(observed_hosts: Mailbox<ObservedHosts>) -> Self {
        Self {
            observed_hosts,
            recent_hosts: BTreeMap::new(),
            leased: BTreeMap::new(),
        }
    }

    /// Reports a host that uses a VIP. Returns whether to probe it, since the election waits for its reply.
    pub(super) fn report(
        &mut self,
        now: Time,
        interface: &Interface,
        claim: ForeignClaim,
        is_handover: bool,
    ) -> bool {
        let action = self.classify(now, claim, is_handover);
        let ForeignClaim { vip, mac, is_answer } = claim;
        if action == Action::ReportAndWarn {
            tracing::warn!(
                event = "address_conflict",
                %vip,
                interface = interface.name,
                %mac,
                "Address conflict: another host uses a VIP of this node"
            );
        }
        if action != Action::Ignore {
            self.observed_hosts.merge(|observed_hosts| {
                let seen = observed_hosts.entry((vip, interface.index)).or_default();
                // Each host's value says whether it has replied to a probe.
                *seen.hosts.entry(mac).or_default() |= is_answer;
            });
        }
        action != Action::Ignore && !is_answer
    }

    /// Warns that a DHCP server leased a pool address.
    pub(super) fn report_lease(
        &mut self,
        now: Time,
        interface: &Interface,
        lease: dhcp::Lease,
        is_vip: bool,
    ) {
        let dhcp::Lease { address, server } = lease;
        self.leased.retain(|_, reported| now - *reported < LEASE_INTERVAL);
        let is_within_limit = is_vip || self.leased.len() < MAX_LEASES;
        if is_within_limit && !self.leased.contains_key(&address) {
            self.leased.insert(address, now);
            let interface = &interface.name;
            tracing::warn!(
                event = "dhcp_conflict",
                %address,
                interface,
                %server,
                "A DHCP server leased a pool address; exclude it from the DHCP range or from the pool"
            );
        }
    }

    /// Reports a reply to a probe.
    pub(super) fn report_answer(&self, interface: &Interface, claim: ForeignClaim) {
        self.observed_hosts.merge(|observed_hosts| {
            let seen = observed_hosts.entry((claim.vip, interface.index)).or_default();
            if seen.hosts.len() < MAX_HOSTS {
                seen.hosts.insert(claim.mac, true);
            }
        });
    }

    /// Reports that a client resolved a VIP.
    pub(super) fn report_request(&self, interface: &Interface, vip: IpAddr, by: MacAddress) {
        self.observed_hosts.merge(|observed_hosts| {
            let seen = observed_hosts.entry((vip, interface.index)).or_default();
            seen.asked_by = Some(by);
        });
    }

    /// Reports that a probe finished, or that a competing owner stopped replying.
    pub(super) fn report_probe_end(&self, interface: &Interface, vip: IpAddr) {
        self.observed_hosts.merge(|observed_hosts| {
            let seen = observed_hosts.entry((vip, interface.index)).or_default();
            seen.is_over = true;
        });
    }

    /// Forgets VIPs that are not announced any more.
    pub(super) fn retain(&mut self, is_announced: impl Fn(&IpAddr) -> bool) {
        self.recent_hosts.retain(|vip, _| is_announced(vip));
    }

    /// Applies the rate limits to a conflicting frame, and records it.
    fn classify(&mut self, now: Time, claim: ForeignClaim, is_handover: bool) -> Action {
        let hosts = self.recent_hosts.entry(claim.vip).or_default();
        hosts.retain(|_, host| now - host.since < LOG_INTERVAL);
        if hosts.len() >= MAX_HOSTS && !hosts.contains_key(&claim.mac) {
            return Action::Ignore;
        }
        let new_interval = RecentHost {
            since: now,
            is_logged: !is_handover,
            unsolicited_at: None,
            replied_at: None,
        };
        let is_logged = hosts.get(&claim.mac).is_some_and(|host| host.is_logged);
        let should_warn = !is_handover && !is_logged;
        // A warning starts a new interval, even if an unlogged frame of a handover has already started one.
        if should_warn {
            hosts.insert(claim.mac, new_interval);
        }

        let host = hosts.entry(claim.mac).or_insert(new_interval);
        let reported_at = if claim.is_answer {
            &mut host.replied_at
        } else {
            &mut host.unsolicited_at
        };
        if reported_at.is_some_and(|at| now - at < REPORT_INTERVAL) {
            return Action::Ignore;
        }
        *reported_at = Some(now);
        if !claim.is_answer {
            // A new probe is about to be sent, and its reply must be reported.
            host.replied_at = None;
        }
        if should_warn {
            Action::ReportAndWarn
        } else {
            Action::Report
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mk_claim(last: u8) -> ForeignClaim {
        ForeignClaim {
            vip: "192.0.2.200".parse().expect("a literal address"),
            mac: MacAddress([2, 0, 0, 0, 0, last]),
            is_answer: false,
        }
    }

    /// The actions for frames given as (milliseconds, host).
    fn classify<const N: usize>(claims: [(u64, u8); N]) -> [Action; N] {
        let mut reports = ConflictReporter::new(Mailbox::new());
        claims.map(|(at, host)| reports.classify(Time::from_millis(at), mk_claim(host), false))
    }

    #[test]
    fn conflict_is_logged_every_ten_seconds_and_reported_every_second() {
        let claims = [(0, 1), (999, 1), (1_000, 1), (9_000, 1), (10_000, 1), (10_001, 1)];
        let expected = [
            Action::ReportAndWarn,
            Action::Ignore,
            Action::Report,
            Action::Report,
            Action::ReportAndWarn,
            Action::Ignore,
        ];
        assert_eq!(classify(claims), expected);
    }

    #[test]
    fn handover_is_not_logged_and_does_not_hide_a_later_conflict() {
        let mut reports = ConflictReporter::new(Mailbox::new());
        let action = [(0, true), (1, true), (2, false), (3, false)]
            .map(|(at, is_handover)| reports.classify(Time::from_millis(at), mk_claim(1), is_handover));
        assert_eq!(
            action,
            [
                Action::Report,
                Action::Ignore,
                Action::ReportAndWarn,
                Action::Ignore
            ]
        );
    }

    #[test]
    fn second_host_is_reported_immediately() {
        let expected = [
            Action::ReportAndWarn,
            Action::ReportAndWarn,
            Action::Ignore,
            Action::Report,
        ];
        assert_eq!(classify([(0, 1), (1, 2), (999, 1), (1_000, 1)]), expected);
    }

    #[test]
    fn probe_reply_is_limited_separately() {
        let mut reports = ConflictReporter::new(Mailbox::new());
        let claim = mk_claim(1);
        let answer = ForeignClaim {
            is_answer: true,
            ..claim
        };
        for (at, claim, expected) in [
            (0, claim, Action::ReportAndWarn),
            (300, answer, Action::Report),
            (301, answer, Action::Ignore),
            (999, claim, Action::Ignore),
            (1_000, claim, Action::Report),
            (1_001, answer, Action::Report),
        ] {
            assert_eq!(
                reports.classify(Time::from_millis(at), claim, false),
                expected,
                "at {at}"
            );
        }
    }

    #[test]
    fn tracks_at_most_eight_hosts_per_vip() {
        let action = classify(std::array::from_fn::<_, 100, _>(|host| {
            (0, u8::try_from(host).expect("a small number"))
        }));
        let reported = action.iter().filter(|action| **action != Action::Ignore).count();
        assert_eq!(reported, MAX_HOSTS);
    }
}
