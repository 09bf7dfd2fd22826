//! Learns each link's global IPv6 prefixes from router advertisements (RFC 4861, section 6.3), without I/O.
//!
//! An ISP may change a site's prefix at any time, and a pool with `followPrefix` must then move its VIPs. For
//! example, a router reboots and advertises 2001:db8:b::/64 without deprecating 2001:db8:a::/64. The speaker
//! solicits the routers, and lists the old prefix as former once the answer omits it too.
//!
//! `wire` has the messages, `routers` a link's prefixes, and `link` the timing of solicitations.

use std::collections::BTreeMap;

use ferrolb_core::net::interface::{IfIndex, Interface};
use ferrolb_core::net::prefix::Prefix;
use ferrolb_core::time::Time;

use self::link::Link;
use self::routers::MAX_SOLICITATIONS;
use self::wire::Advertisement;

#[cfg(any(test, feature = "fuzz"))]
#[allow(dead_code, reason = "`tests/fuzz` compiles this module by its path")]
pub(crate) mod fuzz;
mod link;
mod routers;
#[cfg(any(test, feature = "fuzz"))]
mod samples;
mod wire;

/// The current and the former prefixes of each link.
pub(crate) type Prefixes = BTreeMap<IfIndex, routers::LinkPrefixes>;

/// The routers of all links. Solicitations are sent only while a pool has `followPrefix`.
#[derive(Debug, Default)]
pub(crate) struct RouterDiscovery {
    links: BTreeMap<IfIndex, Link>,
    is_soliciting: bool,
}

impl RouterDiscovery {
    /// Handles a frame. Ignores anything but a valid advertisement on a link of the last [`Self::poll`].
    pub(crate) fn receive(&mut self, now: Time, index: IfIndex, frame: &[u8]) {
        if let Some(link) = self.links.get_mut(&index)
            && let Some(advertisement) = Advertisement::parse(frame)
        {
            link.receive(now, &advertisement);
        }
    }

    /// Returns the solicitations to send. Call it once a second. The wait for the next call serves as the random
    /// initial delay of RFC 4861, section 6.3.7.
    ///
    /// `followed` has one entry per pool with `followPrefix`: its prefix, or `None` if the pool has yet to choose
    /// one.
    pub(crate) fn poll(
        &mut self,
        now: Time,
        interfaces: &[&Interface],
        followed: &[Option<Prefix>],
    ) -> Vec<(IfIndex, Vec<u8>)> {
        let was_soliciting = self.is_soliciting;
        self.is_soliciting = !followed.is_empty();
        if self.is_soliciting && !was_soliciting {
            // Listening alone may have missed a router or a replacement.
            self.links.clear();
        }
        self.links
            .retain(|index, _| interfaces.iter().any(|interface| interface.index == *index));
        // How many solicitations a link must send before its list of prefixes counts as complete. A pool whose prefix
        // has been heard needs none. Declaring its prefix missing takes the maximum. A pool without a prefix needs
        // one.
        let needed = followed.iter().map(|prefix| match prefix {
            Some(prefix) if self.links.values().any(|link| link.knows(*prefix)) => 0,
            Some(_) => MAX_SOLICITATIONS,
            None => 1,
        });
        // `None` if no pool follows a prefix. The links then only listen.
        let needed = needed.max();
        let mut frames = Vec::new();
        for interface in interfaces {
            let link = self.links.entry(interface.index).or_default();
            let should_solicit = link.poll(now, needed);
            if should_solicit {
                frames.push((interface.index, wire::solicitation(interface)));
            }
        }
        frames
    }

    /// Whether the routers of every link have had time to answer.
    pub(crate) fn is_settled(&self) -> bool {
        self.links.values().all(Link::is_settled)
    }

    /// The prefixes of each link. Omits the links whose routers may still answer, because a partial list would look
    /// as if a prefix had been replaced.
    pub(crate) fn prefixes(&self, now: Time) -> Prefixes {
        let settled = self.links.iter().filter(|(_, link)| link.is_settled());
        settled
            .map(|(index, link)| (*index, link.prefixes(now)))
            .collect()
    }
}

#[cfg(test)]
mod tests;
