//! One VIP on this node: connects its link, its previous owner and the firewall to its rules and its candidacy.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::Context as _;
use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::net::interface::MacAddress;
use ferrolb_core::responder::plan::Announcement;
use ferrolb_core::time::Time;
use ferrolb_crds::control_plane::Fault;
use ferrolb_runtime::netfilter::Family;

use super::cluster::Candidacy;
use super::firewall::Firewall;
use super::health::Phase;
use super::links::{self, Link};
use super::nftables::Table;
use super::previous::{Presence, Previous};
use super::readyz::Server;
use super::rules::{Delivery, Ports, Relay};
use super::status::Faults;
use super::{Args, listeners};
use crate::netlink::Interfaces;
use crate::source::Members;

pub(super) struct Vip {
    address: IpAddr,
    table: Table,
    firewall: Firewall,
    link: Option<Link>,
    previous: Previous,
    /// The live peers, and whether each owns any VIP.
    live: BTreeMap<NodeName, bool>,
    /// The last known address of each peer on the link.
    peers: BTreeMap<NodeName, IpAddr>,
    /// The peers that had it on an interface when they were last heard. It stays there while their program is down.
    holders: BTreeSet<NodeName>,
    unmapped: BTreeSet<u16>,
    /// Another host that the election found using it.
    conflicting_host: Option<MacAddress>,
    is_missing_from_certificate: bool,
    is_refused: bool,
}

/// What all VIPs of the node share.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) now: Time,
    pub(super) node: &'a NodeName,
    pub(super) args: &'a Args,
    pub(super) members: &'a Members,
    pub(super) phase: Phase,
}

impl Vip {
    pub(super) fn open(address: IpAddr, ports: &Ports) -> anyhow::Result<Self> {
        Ok(Self {
            address,
            table: Table::create(address, ports)?,
            firewall: Firewall::open(Family::of(address)).context("opening a netfilter socket")?,
            link: None,
            previous: Previous::default(),
            live: BTreeMap::new(),
            peers: BTreeMap::new(),
            holders: BTreeSet::new(),
            unmapped: BTreeSet::new(),
            conflicting_host: None,
            is_missing_from_certificate: false,
            is_refused: false,
        })
    }

    pub(super) fn node_address(&self) -> Option<IpAddr> {
        self.link.as_ref().map(|link| link.node_address)
    }

    pub(super) const fn is_owner(&self) -> bool {
        self.previous.is_owner()
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.previous.poll_timeout()
    }

    pub(super) const fn set_conflicting_host(&mut self, host: Option<MacAddress>) {
        self.conflicting_host = host;
    }

    pub(super) fn set_server(&mut self, server: &Server) {
        self.is_missing_from_certificate = server.missing_from_certificate.contains(&self.address);
        self.is_refused = self
            .node_address()
            .is_some_and(|own| server.refusing.contains(&own));
    }

    pub(super) fn set_interfaces(
        &mut self,
        patterns: &[String],
        interfaces: &Interfaces,
    ) -> Vec<(Fault, String)> {
        self.link = links::locate(self.address, patterns, interfaces, self.link.as_ref());
        links::faults(self.address, patterns, interfaces, self.link.as_ref())
    }

    /// Records this node's announcement, if it answers for the VIP.
    pub(super) fn set_announcement(
        &mut self,
        now: Time,
        node: &NodeName,
        announcement: Option<&Announcement>,
    ) {
        self.previous.set_announcement(now, node, announcement);
    }

    /// Brings the rules up to date, and returns the faults that do not concern the link.
    pub(super) fn deliver(&mut self, context: Context<'_>) -> Faults {
        let (vip, ports) = (self.address, context.args.ports());
        self.follow_peers(context);
        let own = self.node_address().filter(|_| context.args.take_over);
        self.unmapped = own.map(|own| listeners::only_on(vip, own)).unwrap_or_default();
        self.unmapped
            .retain(|port| ports.of_api_server().all(|mapped| mapped != *port));
        let relay = self.previous.relay().map(|(node, is_in_doubt)| Relay {
            to: self.peers.get(node).copied(),
            is_in_doubt,
        });
        let relay = relay.or(self.previous.is_contested(context.now).then_some(Relay {
            to: None,
            is_in_doubt: true,
        }));
        let delivery = self.link.clone().map(|link| Delivery {
            vip,
            link,
            ports,
            is_owner: self.is_owner(),
            phase: context.phase,
            unmapped: self.unmapped.clone(),
            firewall: self.firewall.fingerprint(),
            relay,
        });
        let error = self
            .table
            .apply(delivery)
            .and_then(|()| self.table.keep_nat())
            .err();
        let faults = [
            error.map(|error| (Fault::DeliveryFailed, format!("{vip}: {error}"))),
            self.conflicting_host
                .map(|mac| (Fault::AddressConflict, format!("{vip} is used by {mac}"))),
            self.is_missing_from_certificate
                .then(|| (Fault::CertificateMismatch, vip.to_string())),
            self.is_refused
                .then(|| (Fault::ApiServerNotListening, vip.to_string())),
        ];
        let unmapped = self
            .unmapped
            .iter()
            .map(|port| (Fault::PortNotMapped, format!("{vip} port {port}")));
        faults.into_iter().flatten().chain(unmapped).collect()
    }

    /// What the election should know. A node whose kernel answers for the VIP is preferred, because clients would
    /// otherwise alternate between it and the owner.
    pub(super) fn candidacy(&self, context: Context<'_>) -> Candidacy {
        let has_vip = self.link.as_ref().is_some_and(|link| link.has_vip);
        let is_live = |node: &&NodeName| context.members.interfaces.contains_key(*node);
        let holders = self
            .holders
            .iter()
            .filter(is_live)
            .chain(has_vip.then_some(context.node));
        // A failover does not probe for other hosts, and would cut the unmapped ports off.
        let would_cut_off = !has_vip && !self.unmapped.is_empty() && !self.holders.is_empty();
        Candidacy {
            node_address: self.node_address(),
            is_served: !self.is_refused && !would_cut_off,
            is_on_interface: has_vip,
            has_unmapped_ports: !self.unmapped.is_empty(),
            move_to: holders.min().or(self.previous.claimant()).cloned(),
            is_owner: self.is_owner(),
            is_owed: self.previous.is_owed(),
        }
    }

    fn follow_peers(&mut self, context: Context<'_>) {
        let Members {
            speakers,
            interfaces,
            owners,
            ..
        } = context.members;
        // A starting peer has not listed its interfaces yet.
        for (node, interfaces) in interfaces.iter().filter(|(_, all)| !all.is_empty()) {
            let address = self
                .node_address()
                .and_then(|own| links::neighbor(interfaces, own, self.address));
            self.peers.extend(address.map(|address| (node.clone(), address)));
            match links::has_address(interfaces, self.address) {
                true => self.holders.insert(node.clone()),
                false => self.holders.remove(node),
            };
        }
        let live = interfaces
            .keys()
            .map(|node| (node.clone(), owners.contains(node)));
        for (node, was_owner) in std::mem::replace(&mut self.live, live.collect()) {
            if !interfaces.contains_key(&node) {
                self.previous.note_lost_peer(context.now, &node, was_owner);
            }
        }
        if self.link.as_ref().is_some_and(|link| link.has_vip) {
            self.previous.keep_vip();
        }
        let presence = |node: &NodeName| match speakers.get(node) {
            Some(true) => Presence::Healthy,
            _ if interfaces.contains_key(node) => Presence::Unready,
            _ => Presence::Absent,
        };
        if let Some(node) = self.previous.update(context.now, presence) {
            tracing::warn!(
                event = "previous_owner_gone",
                vip = %self.address,
                %node,
                "The previous owner has not recovered; resetting its connections"
            );
        }
    }
}
