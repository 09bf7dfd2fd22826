//! Defends an announced VIP against another host with a gratuitous ARP or unsolicited NA, at most once every 10 s.
//!
//! RFC 5227 section 2.4 lets a host that must keep its address defend it indefinitely.

use std::net::IpAddr;
use std::time::Duration;

use crate::net::interface::MacAddress;
use crate::ownership::timers::Timers;
use crate::time::Time;

/// The defense of one VIP.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Defense {
    /// The earliest time for the next defense.
    not_before: Time,
    is_pending: bool,
    host: Option<ForeignHost>,
}

#[derive(Clone, Debug, PartialEq)]
struct ForeignHost {
    mac: MacAddress,
    seen_at: Time,
    /// When to check whether the host has gone quiet. This lags behind `seen_at`, so that not every packet adds a timer.
    review_at: Time,
}

impl Defense {
    /// The conflicting host outside the cluster. If there are several, the first is kept until it expires.
    pub(crate) fn host(&self) -> Option<MacAddress> {
        self.host.as_ref().map(|host| host.mac)
    }

    /// Records a conflicting packet.
    pub(crate) fn note_host(&mut self, now: Time, mac: MacAddress, lifetime: Duration) {
        let host = self.host.get_or_insert(ForeignHost {
            mac,
            seen_at: now,
            review_at: now + lifetime,
        });
        if host.mac == mac {
            host.seen_at = now;
        }
    }

    /// Forgets a host that has been quiet for `lifetime`.
    pub(crate) fn expire_host(&mut self, now: Time, vip: IpAddr, lifetime: Duration, timers: &mut Timers) {
        let Some(host) = &mut self.host else {
            return;
        };
        if host.review_at <= now {
            host.review_at = host.seen_at + lifetime;
        }
        if timers.has_passed_else_requeue(now, host.review_at, vip) {
            self.host = None;
        }
    }

    /// Requests a defense. One that comes too soon is postponed rather than dropped, because the other host has
    /// redirected clients and may send nothing more.
    pub(crate) const fn request(&mut self) {
        self.is_pending = true;
    }

    /// Returns whether to send a defense now.
    pub(crate) fn poll(&mut self, now: Time, vip: IpAddr, timers: &mut Timers) -> bool {
        let is_due = self.is_pending && timers.has_passed_else_requeue(now, self.not_before, vip);
        if is_due {
            self.is_pending = false;
            self.not_before = now + timers.timing().defense;
        }
        is_due
    }
}
