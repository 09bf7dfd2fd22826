//! The default routers of one link, and their prefixes.
//!
//! Many routers never deprecate a prefix that they have lost (RFC 8978), yet an advertisement may omit valid ones (RFC 4861,
//! section 6.2.3). A prefix that may have been replaced is therefore *unconfirmed*, and ends only if soliciting does not
//! bring it back.
//!
//! For example, a router that has advertised prefix A starts to advertise only B. A becomes unconfirmed, and the
//! link sends a solicitation. If the answer lists A, it stays current. If the answer omits A, or three
//! solicitations go unanswered, A becomes a former prefix.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;
use std::time::Duration;

use ferrolb_core::net::prefix::Prefix;
use ferrolb_core::time::Time;

use super::wire::Advertisement;

/// The time between solicitations (RFC 4861, section 10). A router answers within 3.5 s.
pub(super) const SOLICITATION_INTERVAL: Duration = Duration::from_secs(4);
pub(super) const MAX_SOLICITATIONS: u32 = 3;

/// A router may split its prefixes over several advertisements. One that omits a prefix within this time of the
/// prefix's last mention casts no doubt on it.
const SPLIT_WINDOW: Duration = Duration::from_secs(10);

/// The longest time between a router's advertisements (RFC 4861, section 6.2.1).
const MAX_INTERVAL: Duration = Duration::from_secs(1800);

/// How long a silent router without a current prefix keeps its place in a full table.
const REBOOT_TIME: Duration = Duration::from_secs(600);

const MAX_ROUTERS: usize = 8;
const MAX_PREFIXES_PER_ROUTER: usize = 8;
pub(super) const MAX_REPORTED: usize = 16;

/// The prefixes of one link, each list in ascending order.
#[derive(Clone, Debug, Default)]
pub(crate) struct LinkPrefixes {
    /// The prefixes that at least one router still advertises as preferred.
    pub(crate) current: Vec<Prefix>,
    /// The prefixes that were deprecated, have expired or stayed unconfirmed.
    pub(crate) former: Vec<Prefix>,
}

/// The routers, oldest first. A new router gets only an unused place, so a flood cannot displace a working one.
#[derive(Debug, Default)]
pub(super) struct Routers(Vec<Router>);

#[derive(Debug)]
struct Router {
    address: Ipv6Addr,
    heard_at: Time,
    /// When the router stops counting as a default router: after its advertised lifetime or [`REBOOT_TIME`],
    /// whichever is longer.
    expires_at: Time,
    entries: Vec<Entry>,
}

/// One prefix of one router.
#[derive(Debug)]
struct Entry {
    prefix: Prefix,
    heard_at: Time,
    preferred_until: Time,
    unconfirmed: Option<Unconfirmed>,
}

#[derive(Debug)]
struct Unconfirmed {
    since: Time,
    solicitations: u32,
    /// The prefix's router has answered a solicitation without the prefix.
    is_omitted: bool,
}

impl Routers {
    /// Records an advertisement, and marks the prefixes that it may have replaced as unconfirmed.
    pub(super) fn receive(&mut self, now: Time, advertisement: &Advertisement) {
        let sender = self.find_or_add_sender(now, advertisement);
        // A default router is missing from the table only if the table is full.
        let is_full = sender.is_none();
        let has_new_prefix = match sender {
            Some(router) => router.update(now, advertisement),
            None => false,
        };
        if !advertisement.is_default_router() {
            return;
        }
        for router in &mut self.0 {
            let is_sender = router.address == advertisement.router;
            for entry in router.entries.iter_mut().filter(|entry| entry.is_current(now)) {
                if is_sender
                    && advertisement
                        .prefixes
                        .iter()
                        .any(|(prefix, _)| *prefix == entry.prefix)
                {
                    continue;
                }
                // The advertisement has not renewed this prefix. That matters if the prefix is the sender's own. It also
                // matters if the sender found no room in the table, because it may have replaced this prefix's router.
                let is_overdue = (is_sender || is_full) && entry.heard_at + SPLIT_WINDOW <= now;
                if let Some(unconfirmed) = &mut entry.unconfirmed {
                    // The prefix's router was solicited, and has answered without the prefix.
                    if is_sender && unconfirmed.solicitations > 0 {
                        unconfirmed.is_omitted = true;
                    }
                } else if is_overdue || router.expires_at <= now || has_new_prefix {
                    // Each of these suggests a replacement: the prefix is no longer mentioned, its router has
                    // expired, or a new prefix has appeared on the link.
                    entry.unconfirmed = Some(Unconfirmed {
                        since: now,
                        solicitations: 0,
                        is_omitted: false,
                    });
                }
            }
        }
    }

    /// Finds the sender, or adds it if it is a default router and there is room.
    fn find_or_add_sender(&mut self, now: Time, advertisement: &Advertisement) -> Option<&mut Router> {
        let address = advertisement.router;
        if advertisement.is_default_router() && self.0.iter().all(|router| router.address != address) {
            let router = Router {
                address,
                heard_at: now,
                expires_at: now,
                entries: Vec::new(),
            };
            push_bounded(&mut self.0, MAX_ROUTERS, router, |router| {
                router.heard_at + REBOOT_TIME <= now
                    && !router.entries.iter().any(|entry| entry.is_current(now))
            });
        }
        self.0.iter_mut().find(|router| router.address == address)
    }

    /// Ends the prefixes that stayed unconfirmed. The routers must have had time to answer the last solicitation.
    pub(super) fn expire(&mut self, now: Time) {
        for entry in self.0.iter_mut().flat_map(|router| &mut router.entries) {
            let has_ended = |unconfirmed: &mut Unconfirmed| {
                unconfirmed.is_omitted
                    || unconfirmed.solicitations >= MAX_SOLICITATIONS
                    || unconfirmed.since + MAX_INTERVAL <= now
            };
            if entry.unconfirmed.take_if(has_ended).is_some() {
                entry.preferred_until = now;
            }
        }
    }

    pub(super) fn count_solicitation(&mut self) {
        let entries = self.0.iter_mut().flat_map(|router| &mut router.entries);
        for unconfirmed in entries.filter_map(|entry| entry.unconfirmed.as_mut()) {
            unconfirmed.solicitations += 1;
        }
    }

    pub(super) fn has_unconfirmed(&self) -> bool {
        self.entries().any(|entry| entry.unconfirmed.is_some())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a router has advertised or deprecated the prefix.
    pub(super) fn knows(&self, prefix: Prefix) -> bool {
        self.entries().any(|entry| entry.prefix == prefix)
    }

    /// Up to [`MAX_REPORTED`] current and former prefixes each. The oldest routers' prefixes take precedence.
    pub(super) fn prefixes(&self, now: Time) -> LinkPrefixes {
        let mut seen = BTreeSet::new();
        let mut prefixes = LinkPrefixes::default();
        for entry in self.entries().filter(|entry| entry.is_current(now)) {
            if seen.insert(entry.prefix) {
                prefixes.current.push(entry.prefix);
            }
        }
        // The remaining prefixes are current at no router.
        for entry in self.entries().filter(|entry| !entry.is_current(now)) {
            if seen.insert(entry.prefix) {
                prefixes.former.push(entry.prefix);
            }
        }
        for list in [&mut prefixes.current, &mut prefixes.former] {
            list.truncate(MAX_REPORTED);
            list.sort_unstable();
        }
        prefixes
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter().flat_map(|router| &router.entries)
    }
}

impl Router {
    /// Applies an advertisement of this router. Returns whether a prefix became current.
    ///
    /// While it reconnects to its ISP, a router may stop being a default router (RFC 7084, G-5). It can then add no
    /// prefix, but can still deprecate its current ones, and renew them until it expires.
    fn update(&mut self, now: Time, advertisement: &Advertisement) -> bool {
        self.heard_at = now;
        if advertisement.is_default_router() {
            self.expires_at = now + advertisement.router_lifetime.max(REBOOT_TIME);
        }
        let mut has_new_prefix = false;
        for &(prefix, lifetime) in &advertisement.prefixes {
            let entry = Entry {
                prefix,
                heard_at: now,
                preferred_until: now + lifetime,
                unconfirmed: None,
            };
            match self.entries.iter_mut().find(|known| known.prefix == prefix) {
                // Renew or deprecate a current prefix.
                Some(known) if known.is_current(now) && (now < self.expires_at || lifetime.is_zero()) => {
                    *known = entry;
                }
                // Add a new prefix, or bring a former one back.
                _ if advertisement.is_default_router() => {
                    self.entries.retain(|known| known.prefix != prefix);
                    let is_added = push_bounded(&mut self.entries, MAX_PREFIXES_PER_ROUTER, entry, |known| {
                        !known.is_current(now)
                    });
                    has_new_prefix |= is_added && !lifetime.is_zero();
                }
                _ => {}
            }
        }
        has_new_prefix
    }
}

impl Entry {
    fn is_current(&self, now: Time) -> bool {
        now < self.preferred_until
    }
}

/// Returns whether the item was added. A full list drops its first unused item for it.
fn push_bounded<T>(list: &mut Vec<T>, limit: usize, item: T, is_unused: impl Fn(&T) -> bool) -> bool {
    if list.len() >= limit {
        let Some(unused) = list.iter().position(is_unused) else {
            return false;
        };
        list.remove(unused);
    }
    list.push(item);
    true
}
