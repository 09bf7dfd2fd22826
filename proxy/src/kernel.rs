//! The Linux back end: nftables and conntrack over netlink, a raw socket, and the node's interfaces.

mod command;
mod conntrack;
mod field;
mod host;
mod packet;
mod set;
mod socket;
mod statement;
mod table;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use ferrolb_core::net::address::Family;
use tracing::info;

use self::command::Scope;
use self::conntrack::Conntrack;
use self::packet::Sender;
use self::table::Table;
use crate::backend::{Backend, FlowState, Network, SendError, Stale, Traffic};
use crate::plan;
use crate::probe::{Probe, Results};
use crate::ruleset::{Forwarding, Key, Role, Set, Value};
use crate::steering::{Flow, Host, Protocol, Steering};

pub(crate) struct Kernel {
    family: Family,
    /// This node's address and how its kernel forwards, once it listens for probes.
    node: Option<(IpAddr, Forwarding)>,
    steering: Table,
    probes: Table,
    ingress: Table,
    conntrack: Conntrack,
    sender: Sender,
}

impl Kernel {
    pub(crate) fn open(family: Family) -> io::Result<Self> {
        let table = |role| Table::open(Scope::new(family, role));
        Ok(Self {
            family,
            node: None,
            steering: table(Role::Steering)?,
            probes: table(Role::Probes)?,
            ingress: table(Role::Ingress)?,
            conntrack: Conntrack::open(family)?,
            sender: Sender::open(family),
        })
    }

    fn listen_with(&mut self, host: &Host, forwarding: Forwarding) -> Result<()> {
        self.probes.scope.forwarding = forwarding;
        self.probes.apply(plan::probes::ruleset(host))?;
        self.steering.scope.forwarding = forwarding;
        self.node = Some((host.address, forwarding));
        Ok(())
    }

    /// Only IPv4 has the Don't Fragment bit, and only a datagram can be too large for a pod.
    fn apply_ingress(&mut self, steering: Steering<'_>) -> Result<()> {
        let has_udp = steering
            .ports
            .iter()
            .any(|port| port.frontend.protocol == Protocol::Udp);
        if self.family == Family::V6 || !(has_udp || self.ingress.is_applied()) {
            return Ok(());
        }
        let device = Some(steering.host.primary.name.clone());
        if self.ingress.scope.device != device {
            self.ingress.scope.device = device;
            self.ingress.delete()?;
        }
        self.ingress.apply(plan::ingress()).map(drop)
    }

    /// Those that have been in the set for a second.
    fn flows(&self, set: Set) -> BTreeSet<Flow> {
        let keys = self
            .steering
            .keys_expiring(set, set::SAMPLE_TIMEOUT - Duration::from_secs(1));
        keys.iter()
            .filter_map(|key| set::flow(self.family, key))
            .collect()
    }
}

impl Backend for Kernel {
    fn discover(&mut self) -> io::Result<Network> {
        host::discover(self.family)
    }

    fn was_steering(&mut self) -> bool {
        !self.steering.keys(Set::Vips).is_empty()
    }

    fn listen(&mut self, host: &Host) -> Result<()> {
        if let Some((_, forwarding)) = self.node {
            return self.listen_with(host, forwarding);
        }
        self.listen_with(host, Forwarding::Dup).or_else(|error| {
            self.listen_with(host, Forwarding::Tee).map_err(|_| error)?;
            info!(
                event = "using_tee",
                family = self.family.as_str(),
                "The kernel lacks nft_dup; forwarding with xt_TEE"
            );
            Ok(())
        })
    }

    fn apply(&mut self, steering: Steering<'_>) -> Result<bool> {
        if let Err(error) = self.apply_ingress(steering) {
            self.steering.abandon();
            return Err(error);
        }
        self.steering
            .apply(plan::plan(steering, self.steering.scope.forwarding))
    }

    fn renew(&mut self) -> Result<()> {
        self.steering.renew()
    }

    fn verify(&mut self) -> bool {
        let tables = [&mut self.steering, &mut self.probes, &mut self.ingress];
        !tables.map(Table::detect_damage).contains(&true)
    }

    fn remove(&mut self) -> Result<()> {
        self.steering.delete()?;
        self.probes.delete()?;
        match self.family {
            Family::V4 => self.ingress.delete(),
            Family::V6 => Ok(()),
        }
    }

    fn send(&mut self, probe: &Probe) -> Result<(), SendError> {
        let (node, _) = self.node.ok_or(SendError::Other)?;
        if let Some(endpoint) = probe.endpoint {
            let key = Key::Probe(probe.protocol, probe.source.port());
            let added = self.probes.add(Set::Targets, &key, &Value::Endpoint(endpoint));
            added.map_err(|_| SendError::Other)?;
        }
        self.sender.send(probe, node)
    }

    fn results(&mut self) -> Results {
        let keys = self.probes.keys(Set::Results);
        keys.iter().filter_map(|key| set::result(key)).collect()
    }

    fn traffic(&mut self) -> Traffic {
        Traffic {
            unanswered: self.flows(Set::Attempts),
            retried: self.flows(Set::Retries),
        }
    }

    fn has_strays(&mut self) -> bool {
        !self.steering.keys(Set::Strays).is_empty()
    }

    fn flow_state(&mut self, flow: Flow) -> FlowState {
        self.conntrack.state(flow)
    }

    fn forget(&mut self, flows: Vec<Stale>) {
        self.conntrack.forget(flows);
    }
}
