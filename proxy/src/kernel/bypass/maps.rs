//! The maps that the proxy shares with the bypass program.
//!
//! They are pinned, so that the next proxy process continues with their contents. Their names and layouts must
//! therefore stay the same across versions. A map with another layout is replaced by an empty one.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use ferrolb_core::net::address::Family;

use super::selection::{MAX_FLOWS, Selection, Treatment};
use super::sys::{self, Layout, Map, MapKind};
use crate::steering::{Frontend, Subject};

const MAX_FRONTENDS: u32 = 65_536;
const MAX_VIPS: u32 = 32_768;
const MAX_FALLBACK_CLIENTS: u32 = 32_768;

/// The offsets in a frontend's value, which is a [`Treatment`].
pub(super) const FRONTEND_STEERS_NEW_FLOWS: i16 = 0;
pub(super) const FRONTEND_ADOPTS_UNTIL: i16 = 8;

/// The offsets in the renewal: its time in nanoseconds since boot, and whether the rules took new flows then.
pub(super) const RENEWAL_TIME: i16 = 0;
pub(super) const RENEWAL_HAS_RULES: i16 = 8;

/// The key of an array's only element.
const ONLY_KEY: [u8; 4] = [0; 4];

/// The value in a map that serves as a set. The kernel allows no empty one.
const PRESENT: [u8; 1] = [1];

/// The program writes this value for a client that has fallen back, whenever that client starts a flow.
pub(super) const ACTIVE: u8 = 2;

pub(super) struct Maps {
    pub(super) vips: Mirror,
    pub(super) frontends: Mirror,
    pub(super) fallback_clients: Mirror,
    /// The way of each TCP connection and fragmented datagram. Only the program uses it.
    pub(super) flows: Map,
    /// How many records the program has written to `flows`.
    pub(super) record_count: Map,
    pub(super) renewal: Map,
}

type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

/// A map whose keys only the proxy changes, with a copy of its contents, so that an update writes only the differences.
pub(super) struct Mirror {
    map: Map,
    entries: Entries,
}

impl Maps {
    /// Opens the maps in one IP family's directory, and creates those that are missing.
    pub(super) fn open(directory: &Path, family: Family) -> io::Result<Self> {
        let open = |name: &str, kind, key_bytes, value_bytes, capacity| {
            let layout = Layout {
                kind,
                key_bytes,
                value_bytes,
                capacity,
            };
            open_or_create(&directory.join(name), layout)
        };
        let mirror = |name, key_bytes, value_bytes, capacity| {
            Mirror::new(open(name, MapKind::Hash, key_bytes, value_bytes, capacity)?)
        };
        let address = address_bytes(family);
        let frontend = address + 4;
        let subject = address + frontend;
        Ok(Self {
            vips: mirror("vips", address, PRESENT.len(), MAX_VIPS)?,
            frontends: mirror("frontends", frontend, 16, MAX_FRONTENDS)?,
            fallback_clients: mirror("fallback-clients", subject, PRESENT.len(), MAX_FALLBACK_CLIENTS)?,
            flows: open("flows", MapKind::LruHash, subject + 4, 4, MAX_FLOWS)?,
            record_count: open("record-count", MapKind::Array, ONLY_KEY.len(), 8, 1)?,
            renewal: open("renewal", MapKind::Array, ONLY_KEY.len(), 16, 1)?,
        })
    }

    pub(super) fn renew(&self, now: Duration, has_rules: bool) -> io::Result<()> {
        let value = encode_pair(now.as_nanos() as u64, u64::from(has_rules));
        self.renewal.insert(&ONLY_KEY, &value)
    }

    pub(super) fn record_count(&self) -> u64 {
        // An array always has its elements.
        let value = self.record_count.get(&ONLY_KEY).unwrap_or_default();
        value.first_chunk().copied().map_or(0, u64::from_ne_bytes)
    }

    pub(super) fn write(&mut self, selection: &Selection) -> io::Result<()> {
        let clients = selection.fallback_clients.keys();
        let clients = clients.map(|subject| (subject_key(*subject), PRESENT.into()));
        self.fallback_clients.replace(clients.collect())?;
        let frontends = selection.frontends.iter();
        let frontends = frontends.map(|(frontend, treatment)| (frontend_key(*frontend), treatment.encode()));
        self.frontends.replace(frontends.collect())?;
        let vips = selection.frontends.keys();
        let vips = vips.map(|frontend| (octets(frontend.vip), PRESENT.into()));
        self.vips.replace(vips.collect())
    }

    /// Whether a client that has fallen back has started a flow since the last call.
    pub(super) fn take_activity(&self, subject: Subject) -> bool {
        let key = subject_key(subject);
        let map = &self.fallback_clients.map;
        map.get(&key).is_ok_and(|value| value == [ACTIVE]) && map.insert(&key, &PRESENT).is_ok()
    }

    pub(super) fn treatment(&self, frontend: Frontend) -> Option<Treatment> {
        let value = self.frontends.entries.get(&frontend_key(frontend))?;
        Some(Treatment {
            steers_new_flows: *value.first_chunk()? != [0; 8],
            adopts_until: u64::from_ne_bytes(*value.last_chunk()?),
        })
    }
}

impl Treatment {
    fn encode(self) -> Vec<u8> {
        encode_pair(u64::from(self.steers_new_flows), self.adopts_until)
    }
}

impl Mirror {
    fn new(map: Map) -> io::Result<Self> {
        let mut entries = Entries::new();
        for key in map.keys()? {
            let value = map.get(&key)?;
            entries.insert(key, value);
        }
        Ok(Self { map, entries })
    }

    pub(super) const fn descriptor(&self) -> &OwnedFd {
        self.map.descriptor()
    }

    fn replace(&mut self, wanted: Entries) -> io::Result<()> {
        let removed = Vec::from_iter(
            self.entries
                .keys()
                .filter(|key| !wanted.contains_key(*key))
                .cloned(),
        );
        for key in removed {
            self.map.remove(&key)?;
            self.entries.remove(&key);
        }
        for (key, value) in wanted {
            if self.entries.get(&key) != Some(&value) {
                self.map.insert(&key, &value)?;
                self.entries.insert(key, value);
            }
        }
        Ok(())
    }
}

fn open_or_create(path: &Path, layout: Layout) -> io::Result<Map> {
    if fs::exists(path)? {
        match Map::from_descriptor(sys::open_pinned(path)?, layout)? {
            Some(map) => return Ok(map),
            None => fs::remove_file(path)?,
        }
    }
    let map = Map::create(layout)?;
    sys::pin(map.descriptor(), path)?;
    Ok(map)
}

fn encode_pair(first: u64, second: u64) -> Vec<u8> {
    [first.to_ne_bytes(), second.to_ne_bytes()].concat()
}

pub(super) const fn address_bytes(family: Family) -> usize {
    match family {
        Family::V4 => 4,
        Family::V6 => 16,
    }
}

pub(super) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

fn frontend_key(frontend: Frontend) -> Vec<u8> {
    let mut key = octets(frontend.vip);
    key.extend(frontend.port.to_be_bytes());
    key.extend((frontend.protocol as u16).to_ne_bytes());
    key
}

fn subject_key(subject: Subject) -> Vec<u8> {
    [octets(subject.client), frontend_key(subject.frontend)].concat()
}
