//! Learns each link's global IPv6 prefixes from router advertisements (RFC 4861, section 6.3), without I/O.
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
pub(crate) type Prefixes = BTreeMap<IfIndex, [Vec<Prefix>; 2]>;

/// Only listens unless a pool follows the prefix.
#[derive(Debug, Default)]
pub(crate) struct RouterDiscovery {
    links: BTreeMap<IfIndex, Link>,
    is_soliciting: bool,
}

impl RouterDiscovery {
    /// Ignores anything but a valid advertisement on a link of the last [`Self::poll`].
    pub(crate) fn receive(&mut self, now: Time, index: IfIndex, frame: &[u8]) {
        if let Some(link) = self.links.get_mut(&index)
            && let Some(advertisement) = Advertisement::parse(frame)
        {
            link.receive(now, &advertisement);
        }
    }

    /// Returns the solicitations to send. Call it once a second; the phase of those calls is the random delay of section
    /// 6.3.7. `followed` has the prefix of each pool with `followPrefix`, or `None` if it has yet to choose one.
    pub(crate) fn poll(
        &mut self,
        now: Time,
        interfaces: &[&Interface],
        followed: &[Option<Prefix>],
    ) -> Vec<(IfIndex, Vec<u8>)> {
        let was_soliciting = std::mem::replace(&mut self.is_soliciting, !followed.is_empty());
        if self.is_soliciting && !was_soliciting {
            // Listening alone may have missed a router or a replacement.
            self.links.clear();
        }
        self.links
            .retain(|index, _| interfaces.iter().any(|it| it.index == *index));
        let needed = followed.iter().map(|prefix| match prefix {
            Some(prefix) if self.links.values().any(|link| link.knows(*prefix)) => 0,
            Some(_) => MAX_SOLICITATIONS,
            None => 1,
        });
        let needed = needed.max();
        let mut frames = Vec::new();
        for interface in interfaces {
            if self.links.entry(interface.index).or_default().poll(now, needed) {
                frames.push((interface.index, wire::solicitation(interface)));
            }
        }
        frames
    }

    /// Whether the routers of every link have had time to answer.
    pub(crate) fn is_settled(&self) -> bool {
        self.links.values().all(Link::is_settled)
    }

    /// Omits the links that are not settled, because a partial list would look like a replacement.
    pub(crate) fn prefixes(&self, now: Time) -> Prefixes {
        let settled = self.links.iter().filter(|(_, link)| link.is_settled());
        settled
            .map(|(index, link)| (*index, link.prefixes(now)))
            .collect()
    }
}

#[cfg(test)]
mod tests;
