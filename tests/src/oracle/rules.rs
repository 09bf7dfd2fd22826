//! Checks captured frames and ownership timelines against these rules:
//!
//! - A node advertises only its own addresses and the VIPs that it currently owns, and no VIP while stalled. No
//!   fault excuses a violation. Only a unicast reply to another node, as in the address check, needs no ownership.
//! - A VIP has two owners no longer than a handover takes. A fault that isolates a running owner extends the limit
//!   (`overlap`).
//! - A new owner sends both forms of gratuitous ARP, or an unsolicited neighbor advertisement.
//! - A node that advertises an IPv6 VIP is in its solicited-node group. The speaker joins first, but the kernel
//!   sends the MLD report asynchronously, so it may follow the advertisement.
//! - The check is not vacuous: every VIP that a client reached is in the capture and the logs, and no frame was
//!   dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use super::Instant;
use super::capture::Captured;
use super::frame::{Form, Frame, Meaning};
use super::history::{History, Span};
use super::stalls::Stalls;

mod overlap;
mod violation;

use overlap::{overlaps, rejoin_time};
pub use violation::Violation;

/// The allowed skew between a log line and its frame. They share a clock but are stamped separately.
const SLACK: Duration = Duration::from_millis(5);

/// The deadline for a new owner's first announcements, and the extension per concurrently taken VIP. All VIPs share
/// a rate limit of 50 frames per second.
const BURST: (Duration, Duration) = (Duration::from_millis(1500), Duration::from_millis(40));

/// VIPs taken within this window may still have announcements queued.
const BURST_WINDOW: Duration = Duration::from_secs(60);

/// The maximum delay of an MLD report. It is normally two kernel ticks (8 to 20 ms), but can reach 9 s while other
/// namespaces are being removed.
const MLD_DELAY: Duration = Duration::from_secs(10);

/// How much the oracle checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// Frames of any kind.
    pub frames: usize,
    /// The number of frames from each VIP's owners.
    pub answers: BTreeMap<IpAddr, usize>,
    /// The number of times a VIP was taken.
    pub takes: usize,
}

/// The input of a check.
#[derive(Debug)]
pub(super) struct Case<'a> {
    pub(super) seen: &'a Captured,
    pub(super) histories: &'a [History],
    /// VIPs that a client reached.
    pub(super) served: &'a BTreeSet<IpAddr>,
}

/// One port's frames, indexed by address and multicast group.
#[derive(Default)]
struct Traffic<'a> {
    claims: BTreeMap<IpAddr, Vec<(Form, &'a Frame)>>,
    /// Joined or left, in order.
    memberships: BTreeMap<Ipv6Addr, Vec<(Instant, bool)>>,
}

impl Case<'_> {
    /// Returns the statistics and all violations.
    pub(super) fn check(&self) -> (Coverage, Vec<Violation>) {
        let Self {
            seen,
            histories,
            served,
        } = *self;
        let mut violations = Vec::new();
        let mut checked = Coverage {
            frames: seen.frames.len(),
            ..Coverage::default()
        };
        if seen.dropped > 0 {
            let frames = seen.dropped;
            violations.push(Violation::Dropped { frames });
        }
        let of_nodes = seen
            .frames
            .iter()
            .filter(|frame| histories.iter().any(|it| it.watched.port == frame.port));
        let node_macs = of_nodes.filter_map(|frame| frame.bytes.get(6..12)).collect();
        for history in histories {
            let traffic = Traffic::by(&history.watched.port, &seen.frames);
            checked.count(history, &traffic);
            not_owner(history, &traffic, &node_macs, &mut violations);
            not_announced(history, &traffic, seen.until, &mut violations);
            not_member(history, &traffic, seen.until, &mut violations);
        }
        let rejoin_time = rejoin_time(histories.len());
        for (index, one) in histories.iter().enumerate() {
            for other in histories.iter().skip(index + 1) {
                overlaps((one, other), rejoin_time, seen.until, &mut violations);
            }
        }
        let unseen = served.iter().filter(|vip| !checked.answers.contains_key(*vip));
        violations.extend(unseen.map(|&vip| Violation::Unseen { vip }));
        (checked, violations)
    }
}

impl Coverage {
    fn count(&mut self, history: &History, traffic: &Traffic<'_>) {
        self.takes += history.owned.values().map(Vec::len).sum::<usize>();
        for vip in history.owned.keys() {
            if let Some(claims) = traffic.claims.get(vip) {
                *self.answers.entry(*vip).or_default() += claims.len();
            }
        }
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let answers: usize = self.answers.values().sum();
        write!(
            f,
            "the packet oracle checked {} frames: {answers} for {} VIPs, which were taken {} times",
            self.frames,
            self.answers.len(),
            self.takes
        )
    }
}

impl<'a> Traffic<'a> {
    fn by(port: &str, frames: &'a [Frame]) -> Self {
        let mut traffic = Self::default();
        for frame in frames.iter().filter(|frame| frame.port == port) {
            for meaning in frame.meanings() {
                match meaning {
                    Meaning::Claim(address, form) => {
                        traffic.claims.entry(address).or_default().push((form, frame));
                    }
                    Meaning::Join(group) => traffic
                        .memberships
                        .entry(group)
                        .or_default()
                        .push((frame.at, true)),
                    Meaning::Leave(group) => {
                        traffic
                            .memberships
                            .entry(group)
                            .or_default()
                            .push((frame.at, false));
                    }
                }
            }
        }
        traffic
    }

    /// Whether the VIP was advertised in this form during the interval.
    fn has_used(&self, vip: IpAddr, form: Form, from: Instant, to: Instant) -> bool {
        let claims = self.claims.get(&vip).map(Vec::as_slice).unwrap_or_default();
        let in_time = |frame: &Frame| frame.at >= from && frame.at <= to;
        claims.iter().any(|(used, frame)| *used == form && in_time(frame))
    }

    /// Whether the port was in the group at `at`. Any report up to `MLD_DELAY` later proves membership, even a leave.
    fn is_member(&self, group: Ipv6Addr, at: Instant) -> bool {
        let memberships = self
            .memberships
            .get(&group)
            .map(Vec::as_slice)
            .unwrap_or_default();
        let (before, after) = memberships.split_at(memberships.partition_point(|change| change.0 <= at));
        before.last().is_some_and(|change| change.1)
            || after.first().is_some_and(|change| change.0 <= at + MLD_DELAY)
    }
}

fn not_owner(
    history: &History,
    traffic: &Traffic<'_>,
    node_macs: &BTreeSet<&[u8]>,
    violations: &mut Vec<Violation>,
) {
    for (&address, claims) in &traffic.claims {
        if history.is_own(address) {
            continue;
        }
        let spans = history.owned.get(&address).map(Vec::as_slice).unwrap_or_default();
        for (_, frame) in claims {
            let is_owned = spans.iter().any(|span| span.contains(frame.at, SLACK));
            let is_silent = history.stalls.contain(frame.at, SLACK);
            let is_for_node = frame.bytes.get(..6).is_some_and(|to| node_macs.contains(to));
            if !is_owned && !is_for_node || is_silent {
                let mut owned = describe(spans);
                if is_silent {
                    owned += &format!(", but stalled {}", describe(&history.stalls.spans()));
                }
                violations.push(Violation::NotOwner {
                    node: history.watched.node.clone(),
                    address,
                    frame: frame.to_string(),
                    owned,
                });
            }
        }
    }
}

fn not_announced(history: &History, traffic: &Traffic<'_>, until: Instant, violations: &mut Vec<Violation>) {
    let mut starts: Vec<_> = history.owned.values().flatten().map(|span| span.from).collect();
    starts.sort();
    for (&vip, spans) in history.owned.iter().filter(|(vip, _)| !history.is_own(**vip)) {
        for span in spans {
            let deadline = burst_deadline(span.from, &starts, &history.stalls, until);
            let mut isolated = history.isolated.values().flatten();
            let is_reachable =
                !isolated.any(|fault| fault.from <= deadline && fault.to.is_none_or(|to| to >= span.from));
            // Skip ownership that ended before the deadline, and isolated nodes.
            if !is_reachable || deadline >= span.end(until) {
                continue;
            }
            let from = span.from.saturating_sub(SLACK);
            for missing in missing(vip, traffic, from, deadline) {
                violations.push(Violation::NotAnnounced {
                    vip,
                    node: history.watched.node.clone(),
                    missing,
                    from: seconds(span.from),
                });
            }
        }
    }
}

/// The deadline for a VIP's first announcements, given the node's sorted takeover times. Stalls extend it, and so
/// do VIPs taken meanwhile, because every VIP's first frame precedes any second frame.
fn burst_deadline(taken: Instant, starts: &[Instant], stalls: &Stalls, until: Instant) -> Instant {
    let before = starts.partition_point(|at| *at + BURST_WINDOW < taken);
    let mut deadline = taken + BURST.0;
    loop {
        let sharing = starts.partition_point(|at| *at <= deadline) - before;
        let sharing = BURST.1 * u32::try_from(sharing).unwrap_or(u32::MAX);
        let later = taken + BURST.0 + sharing + stalls.within(taken, deadline);
        // A stall that has not ended would extend it forever.
        if later <= deadline || deadline >= until {
            return deadline;
        }
        deadline = later;
    }
}

/// The required announcements that were not sent in time.
fn missing(vip: IpAddr, traffic: &Traffic<'_>, from: Instant, deadline: Instant) -> Vec<&'static str> {
    let wanted: &[_] = match vip {
        IpAddr::V4(_) => &[
            (Form::GratuitousRequest, "a gratuitous ARP request"),
            (Form::GratuitousReply, "a gratuitous ARP reply"),
        ],
        IpAddr::V6(_) => &[(Form::Unsolicited, "an unsolicited neighbor advertisement")],
    };
    let is_missing = |form| !traffic.has_used(vip, form, from, deadline);
    let missing = wanted.iter().filter(|(form, _)| is_missing(*form));
    missing.map(|(_, what)| *what).collect()
}

/// Finds the first frame of each ownership period that was sent without group membership. Skips frames whose MLD
/// report may still arrive.
fn not_member(history: &History, traffic: &Traffic<'_>, until: Instant, violations: &mut Vec<Violation>) {
    for (&vip, spans) in &history.owned {
        let (IpAddr::V6(address), Some(claims)) = (vip, traffic.claims.get(&vip)) else {
            continue;
        };
        let group = solicited_node_group(address);
        for span in spans {
            let mut checked = claims
                .iter()
                .map(|(_, frame)| *frame)
                .filter(|frame| span.contains(frame.at, SLACK) && frame.at + MLD_DELAY <= until);
            if let Some(frame) = checked.find(|frame| !traffic.is_member(group, frame.at)) {
                violations.push(Violation::NotMember {
                    vip,
                    node: history.watched.node.clone(),
                    frame: frame.to_string(),
                });
            }
        }
    }
}

fn solicited_node_group(address: Ipv6Addr) -> Ipv6Addr {
    let [.., a, b, c] = address.octets();
    Ipv6Addr::from([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, a, b, c])
}

fn describe(spans: &[Span]) -> String {
    if spans.is_empty() {
        return "never".to_owned();
    }
    let spans: Vec<_> = spans
        .iter()
        .map(|span| {
            format!(
                "{} to {}",
                seconds(span.from),
                span.to.map_or("now".to_owned(), seconds)
            )
        })
        .collect();
    format!("from {}", spans.join(", "))
}

fn seconds(at: Instant) -> String {
    format!("{:.6}", at.as_secs_f64())
}

#[cfg(test)]
mod tests;
