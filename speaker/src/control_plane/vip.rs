//! One VIP in this node's kernel: observes its link and listeners, and installs its rules.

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
    firewall: Firewall,
    link: Option<Link>,
    unmapped: BTreeSet<u16>,
    holder_probe: Option<listeners::Probe>,
    /// Another host that the election found using the VIP.
    conflicting_host: Option<MacAddress>,
    is_missing_from_certificate: bool,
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
            holder_probe: None,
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

    pub(super) fn set_interfaces(
        &mut self,
        patterns: &[String],
        interfaces: &Interfaces,
    ) -> Vec<(Fault, String)> {
        self.link = links::locate(self.address, patterns, interfaces, self.link.as_ref());
        links::faults(self.address, patterns, interfaces, self.link.as_ref())
    }

    pub(super) fn observe(&mut self, now: Time, args: &Args, announcement: Option<&Announcement>) -> Local {
        let (own, ports) = (self.node_address().filter(|_| args.take_over), args.ports());
        self.unmapped = own
            .map(|own| listeners::only_on(self.address, own))
            .unwrap_or_default();
        self.unmapped
            .retain(|port| ports.of_api_server().all(|mapped| mapped != *port));
        let probe = self.holder_probe.as_mut();
        let has_reached_holder = probe.is_some_and(|it| it.poll(now, self.address, &self.unmapped));
        Local {
            announcement: announcement.cloned(),
            node_address: self.node_address(),
            is_refused: self.is_refused,
            is_on_interface: self.link.as_ref().is_some_and(|link| link.has_vip),
            has_unmapped_ports: !self.unmapped.is_empty(),
            has_reached_holder,
        }
    }

    /// Brings the rules up to date, and returns the faults that do not concern the link.
    pub(super) fn deliver(&mut self, ports: Ports, handling: &Handling) -> Faults {
        let vip = self.address;
        self.holder_probe = handling
            .probes_holder
            .then(|| self.holder_probe.take().unwrap_or_default());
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
}
