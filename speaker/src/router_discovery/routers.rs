//! The default routers of one link, and their prefixes.
//!
//! Many routers never deprecate a prefix that they have lost (RFC 8978), yet an advertisement may omit valid ones (RFC 4861,
//! section 6.2.3). A prefix that may have been replaced is therefore *unconfirmed*, and ends only if soliciting does not
//! bring it back.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;
use std::time::Duration;

use ferrolb_core::net::prefix::Prefix;
use ferrolb_core::time::Time;

use super::wire::Advertisement;

/// RFC 4861, section 10. A router answers within 3.5 s.
pub(super) const SOLICITATION_INTERVAL: Duration = Duration::from_secs(4);
pub(super) const MAX_SOLICITATIONS: u32 = 3;

/// Advertisements this close together may be parts of one.
const SPLIT_WINDOW: Duration = Duration::from_secs(10);

/// The longest time between a router's advertisements (RFC 4861, section 6.2.1).
const MAX_INTERVAL: Duration = Duration::from_secs(1800);

/// How long a silent router without a current prefix keeps its place in a full table.
const REBOOT_TIME: Duration = Duration::from_secs(600);

const MAX_ROUTERS: usize = 8;
const MAX_PREFIXES_PER_ROUTER: usize = 8;
pub(super) const MAX_REPORTED: usize = 16;

/// Oldest first. Newcomers get only unused places, so a flood cannot displace a working router.
#[derive(Debug, Default)]
pub(super) struct Routers(Vec<Router>);

#[derive(Debug)]
struct Router {
    address: Ipv6Addr,
    heard_at: Time,
    /// When it stops counting as a default router, with time for a reboot.
    expires_at: Time,
    entries: Vec<Entry>,
}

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
    /// Its router has answered a solicitation without it.
    is_omitted: bool,
}

impl Routers {
    pub(super) fn receive(&mut self, now: Time, advertisement: &Advertisement) {
        let has_new_prefix = self
            .sender(now, advertisement)
            .map(|it| it.update(now, advertisement));
        if !advertisement.is_default_router() {
            return;
        }
        let is_full = has_new_prefix.is_none();
        for router in &mut self.0 {
            let is_sender = router.address == advertisement.router;
            for entry in router.entries.iter_mut().filter(|it| it.is_current(now)) {
                if is_sender && advertisement.prefixes.iter().any(|(it, _)| *it == entry.prefix) {
                    continue;
                }
                let is_overdue = (is_sender || is_full) && entry.heard_at + SPLIT_WINDOW <= now;
                if let Some(unconfirmed) = &mut entry.unconfirmed {
                    unconfirmed.is_omitted |= is_sender && unconfirmed.solicitations > 0;
                } else if is_overdue || router.expires_at <= now || has_new_prefix == Some(true) {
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
    fn sender(&mut self, now: Time, advertisement: &Advertisement) -> Option<&mut Router> {
        let address = advertisement.router;
        if advertisement.is_default_router() && self.0.iter().all(|it| it.address != address) {
            let router = Router {
                address,
                heard_at: now,
                expires_at: now,
                entries: Vec::new(),
            };
            push_bounded(&mut self.0, MAX_ROUTERS, router, |it| {
                it.heard_at + REBOOT_TIME <= now && !it.entries.iter().any(|entry| entry.is_current(now))
            });
        }
        self.0.iter_mut().find(|it| it.address == address)
    }

    /// Ends the prefixes that stayed unconfirmed. The routers must have had time to answer the last solicitation.
    pub(super) fn expire(&mut self, now: Time) {
        for entry in self.0.iter_mut().flat_map(|it| &mut it.entries) {
            let has_ended = |it: &mut Unconfirmed| {
                it.is_omitted || it.solicitations >= MAX_SOLICITATIONS || it.since + MAX_INTERVAL <= now
            };
            if entry.unconfirmed.take_if(has_ended).is_some() {
                entry.preferred_until = now;
            }
        }
    }

    pub(super) fn count_solicitation(&mut self) {
        let entries = self.0.iter_mut().flat_map(|it| &mut it.entries);
        for unconfirmed in entries.filter_map(|it| it.unconfirmed.as_mut()) {
            unconfirmed.solicitations += 1;
        }
    }

    pub(super) fn has_unconfirmed(&self) -> bool {
        self.entries().any(|it| it.unconfirmed.is_some())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a router has advertised or deprecated the prefix.
    pub(super) fn knows(&self, prefix: Prefix) -> bool {
        self.entries().any(|it| it.prefix == prefix)
    }

    /// The prefixes that are current at any router, and the others. Truncation keeps those of the oldest routers.
    pub(super) fn prefixes(&self, now: Time) -> [Vec<Prefix>; 2] {
        let mut seen = BTreeSet::new();
        [true, false].map(|is_current| {
            let entries = self.entries().filter(|it| it.is_current(now) == is_current);
            let mut prefixes = Vec::from_iter(entries.map(|it| it.prefix).filter(|it| seen.insert(*it)));
            prefixes.truncate(MAX_REPORTED);
            prefixes.sort_unstable();
            prefixes
        })
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter().flat_map(|it| &it.entries)
    }
}

impl Router {
    /// Returns whether a prefix became current. While it reconnects, a router may stop being a default router (RFC 7084,
    /// G-5). It can then still deprecate its current prefixes, and renew them until it expires.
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
            match self.entries.iter_mut().find(|it| it.prefix == prefix) {
                Some(known) if known.is_current(now) && (now < self.expires_at || lifetime.is_zero()) => {
                    *known = entry;
                }
                _ if advertisement.is_default_router() => {
                    self.entries.retain(|it| it.prefix != prefix);
                    let is_added = push_bounded(&mut self.entries, MAX_PREFIXES_PER_ROUTER, entry, |it| {
                        !it.is_current(now)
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
