//! Converts MetalLB's BGP configuration, from its resources and from the ConfigMap.
//!
//! An object with a setting that FerroLB lacks gets an error and is left out, because without the setting it could
//! send routes where MetalLB does not.

mod advertisements;
mod entry;
mod formats;
mod peers;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use ferrolb_core::net::range::AddressRange;
use serde_json::{Value, json};

use self::entry::Entry;
use super::pool_index::PoolIndex;
use crate::commands::migrate::config::{Config, Definitions};
use crate::commands::migrate::convert::Names;
use crate::commands::migrate::fields::Rest;
use crate::commands::migrate::source::Source;
use crate::finding::{Finding, Reason};
use crate::manifests::{Manifest, text};

pub(super) const FRR_GROUP: &str = "frrk8s.metallb.io";

/// The pools that BGP advertises, by their index in `Config::pools`. The value says whether a peer gets their routes.
pub(super) type Routed = BTreeMap<usize, bool>;

/// MetalLB's BGP objects. They are parsed only if a pool is advertised, so that leftovers do not hold up a layer 2
/// migration.
#[derive(Default)]
pub(super) struct Entries<'a> {
    peers: Vec<Entry<'a>>,
    profiles: Vec<Entry<'a>>,
    communities: Vec<Entry<'a>>,
    /// The advertisements. In the older formats, an advertisement is part of a pool, and has that pool's position.
    advertisements: Vec<(Entry<'a>, Option<usize>)>,
    names: Names,
    definitions: Definitions,
}

impl<'a> Entries<'a> {
    /// Takes a BGPPeer, BFDProfile, Community or BGPAdvertisement. Resources come first, so that they keep their names.
    pub(super) fn add_resource(&mut self, object: &'a Manifest) -> Result<()> {
        let key = format!("{} {}", object.kind(), object.name());
        // Fail on a duplicate, with the message "it is already defined in ...".
        self.definitions.add(&key, &object.describe(), "it")?;
        self.names.reserve(object.name());
        let entry = Entry::of_resource(object);
        match object.kind() {
            "BGPPeer" => self.peers.push(entry),
            "BFDProfile" => self.profiles.push(entry),
            "Community" => self.communities.push(entry),
            _ => self.advertisements.push((entry, None)),
        }
        Ok(())
    }

    /// Takes the BGP sections out of a configuration file's fields.
    pub(super) fn add_file(&mut self, object: &'a Manifest, fields: &mut Rest) {
        for (path, value) in take_list(fields, "peers") {
            let name = self
                .names
                .unique_label(&format!("peer-{}", text(&value, "/peer-address")));
            self.peers.push(Entry::nested(object, path, name, value));
        }
        for (path, value) in take_list(fields, "bfd-profiles") {
            let name = text(&value, "/name").to_owned();
            self.profiles.push(Entry::nested(object, path, name, value));
        }
        for (path, value) in take_list(fields, "bgp-communities") {
            self.communities
                .push(Entry::nested(object, path, String::new(), value));
        }
    }

    /// Takes the advertisements out of the fields of a pool with `protocol: bgp`. Without any, it has a default one.
    pub(super) fn add_pool(&mut self, object: &'a Manifest, name: &str, position: usize, fields: &mut Rest) {
        let mut listed = take_list(fields, "bgp-advertisements");
        listed.extend(take_list(fields, "bgpAdvertisements"));
        if listed.is_empty() {
            listed.push(("protocol".to_owned(), json!({})));
        }
        for (path, value) in listed {
            let path = format!("{path} of the pool {name:?}");
            let entry = Entry::nested(object, path, self.names.unique_label(name), value);
            self.advertisements.push((entry, Some(position)));
        }
    }

    pub(super) fn convert(&self, source: &Source, index: &PoolIndex<'_>, config: &mut Config) -> Routed {
        if self.advertisements.is_empty() {
            config.findings.extend(self.peers.iter().map(|peer| {
                let message = "It is left out, because no pool is advertised by BGP.";
                Finding::new(Reason::NotCarriedOver, peer.origin(""), message)
                    .with_fix("If there is a BGPAdvertisement, add it to the input.")
            }));
            return Routed::new();
        }
        config.findings.extend(source.objects.iter().filter_map(raw_frr));
        let routed = advertisements::convert(self, index, config);
        let pools = routed.keys().filter_map(|position| config.pools.get(*position));
        let ranges = pools
            .flat_map(|pool| &pool.addresses)
            .flat_map(|entry| entry.parse::<AddressRange>());
        let families: BTreeSet<_> = ranges.map(AddressRange::family).collect();
        peers::convert(self, source, &families, config);
        routed
    }
}

/// The items of a field, each with its path. A value that is not a list is the only item.
fn take_list(fields: &mut Rest, key: &str) -> Vec<(String, Value)> {
    match fields.remove(key) {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::Array(items)) => {
            let items = items.into_iter().enumerate();
            items
                .map(|(index, item)| (format!("{key}[{index}]"), item))
                .collect()
        }
        Some(other) => vec![(key.to_owned(), other)],
    }
}

/// FRR configuration that the user wrote. It is not quoted, because it can have passwords.
fn raw_frr(object: &Manifest) -> Option<Finding> {
    let is_raw = if object.is(FRR_GROUP, "FRRConfiguration") {
        // MetalLB's speakers generate one named `metallb-NODE` for each node. Any other is the user's.
        let node = text(
            &object.value,
            "/spec/nodeSelector/matchLabels/kubernetes.io~1hostname",
        );
        object.name().strip_prefix("metallb-") != Some(node)
    } else {
        object.is("", "ConfigMap")
            && object.name() == "bgpextras"
            && !text(&object.value, "/data/extras").trim().is_empty()
    };
    if !is_raw {
        return None;
    }
    let message = "Raw FRR configuration cannot be carried over: FerroLB does not run FRR, and installs no received routes.";
    Some(
        Finding::new(Reason::NotCarriedOver, object.describe(), message)
            .into_error()
            .with_fix("Replace it with BGPPeers and BGPAdvertisements, or delete it."),
    )
}
