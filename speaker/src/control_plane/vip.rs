//! One VIP in this node's kernel: observes its link and listeners, and installs its rules.
//!
//! Each update has three steps. [`Vip::observe`] collects the facts, the `policy` module decides on a [`Handling`],
//! and [`Vip::deliver`] turns that into nftables rules that translate the control plane VIP to the node's address.
//!
//! A migration from kube-vip or keepalived (`--take-over`) needs more care. Those programs put the VIP on an interface
//! of one node, the legacy owner. A program such as HAProxy may listen there on the VIP itself. Translation would cut
//! its ports off, so they stay *unmapped*, and work only on the legacy owner.
//!
//! [Glossary](ferrolb_core::glossary): legacy owner.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::Context as _;
use ferrolb_core::net::interface::MacAddress;
use ferrolb_core::responder::plan::Announcement;
use ferrolb_core::time::Time;
use ferrolb_crds::control_plane::Fault;
use ferrolb_runtime::netfilter::Family;

use super::firewall::Firewall;
use super::links::{self, Link};
use super::nftables::Table;
use super::policy::{Handling, Local};
use super::readyz::Server;
use super::rules::{Delivery, Ports};
use super::status::Faults;
use super::{Args, listeners};
use crate::netlink::Interfaces;

pub(super) struct Vip {
    address: IpAddr,
    table: Table,
    /// Detects a host firewall that accepts every translated connection, as firewalld does. That would expose all the
    /// node's ports at the VIP, so the rules then let the firewall judge each client before they translate.
    firewall: Firewall,
    link: Option<Link>,
    /// The ports on which another program listens on the VIP itself, and which the rules do not map to the API
    /// server.
    unmapped: BTreeSet<u16>,
    /// Connects to the unmapped ports while the legacy owner's speaker is gone. HAProxy may still run there, and this
    /// node must not take the VIP from it.
    legacy_owner_probe: Option<listeners::Probe>,
    /// Another host that the election found using the VIP.
    conflicting_host: Option<MacAddress>,
    /// The API server's certificate is not valid for the VIP.
    is_missing_from_certificate: bool,
    /// The API server listens, but not on this node's address on the VIP's link.
    is_refused: bool,
}

impl Vip {
    pub(super) fn open(address: IpAddr, ports: &Ports) -> anyhow::Result<Self> {
        Ok(Self {
            address,
            table: Table::create(address, ports)?,
            firewall: Firewall::open(Family::of(address)).context("opening a netfilter socket")?,
            link: None,
            unmapped: BTreeSet::new(),
            legacy_owner_probe: None,
            conflicting_host: None,
            is_missing_from_certificate: false,
            is_refused: false,
        })
    }

    pub(super) fn node_address(&self) -> Option<IpAddr> {
        self.link.as_ref().map(|link| link.node_address)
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

    /// Finds the VIP's link among the interfaces, and returns the faults that concern the link.
    pub(super) fn set_interfaces(
        &mut self,
        patterns: &[String],
        interfaces: &Interfaces,
    ) -> Vec<(Fault, String)> {
        self.link = links::locate(self.address, patterns, interfaces, self.link.as_ref());
        links::faults(self.address, patterns, interfaces, self.link.as_ref())
    }

    /// Collects the policy's input for this VIP. Only `--take-over` looks for unmapped ports.
    pub(super) fn observe(&mut self, now: Time, args: &Args, announcement: Option<&Announcement>) -> Local {
        let ports = args.ports();
        // Find the ports with a listener on the VIP but none on the node's address, except the API server's ports.
        self.unmapped = match self.node_address() {
            Some(own) if args.take_over => listeners::only_on(self.address, own),
            _ => BTreeSet::new(),
        };
        self.unmapped
            .retain(|port| ports.of_api_server().all(|mapped| mapped != *port));
        let has_reached_legacy_owner = match &mut self.legacy_owner_probe {
            Some(probe) => probe.poll(now, self.address, &self.unmapped),
            None => false,
        };
        Local {
            announcement: announcement.cloned(),
            node_address: self.node_address(),
            is_refused: self.is_refused,
            is_on_interface: self.link.as_ref().is_some_and(|link| link.has_vip),
            has_unmapped_ports: !self.unmapped.is_empty(),
            has_reached_legacy_owner,
        }
    }

    /// Brings the rules up to date, and returns the faults that do not concern the link.
    pub(super) fn deliver(&mut self, ports: Ports, handling: &Handling) -> Faults {
        let vip = self.address;
        if handling.probes_legacy_owner {
            self.legacy_owner_probe.get_or_insert_default();
        } else {
            self.legacy_owner_probe = None;
        }
        // After a takeover, this node relays the previous owner's connections to it, in case it has only paused.
        // `abandoned` is set once, when the policy gives up on that node.
        if let Some(node) = &handling.abandoned {
            tracing::warn!(
                event = "previous_owner_gone",
                %vip,
                %node,
                "The previous owner has not recovered; resetting its connections"
            );
        }
        let delivery = self.link.clone().map(|link| Delivery {
            vip,
            link,
            ports,
            is_owner: handling.is_owner,
            phase: handling.phase,
            unmapped: self.unmapped.clone(),
            firewall: self.firewall.fingerprint(),
            relay: handling.relay,
        });
        // `keep_nat` adds a table that keeps established connections translated while this process restarts.
        let installed = self.table.apply(delivery).and_then(|()| self.table.keep_nat());

        let mut faults = Faults::new();
        if let Err(error) = installed {
            faults.insert((Fault::DeliveryFailed, format!("{vip}: {error}")));
        }
        if let Some(mac) = self.conflicting_host {
            faults.insert((Fault::AddressConflict, format!("{vip} is used by {mac}")));
        }
        if self.is_missing_from_certificate {
            faults.insert((Fault::CertificateMismatch, vip.to_string()));
        }
        if self.is_refused {
            faults.insert((Fault::ApiServerNotListening, vip.to_string()));
        }
        for port in &self.unmapped {
            faults.insert((Fault::PortNotMapped, format!("{vip} port {port}")));
        }
        faults
    }
}
