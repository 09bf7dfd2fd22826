//! Sets up a node's network namespace, its LAN and management links, and routes to other nodes' pods.

use anyhow::Result;

use super::guest::{Arch, Guest};
use super::node::Site;
use crate::lab::home::LabId;
use crate::lab::netns::Netns;
use crate::lab::network::{FORWARDING, Lan, NodeAddresses, default_routes};

/// A node's namespace and links. Each boot recreates them, so that no rules, conntrack entries or neighbors survive
/// a power loss.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) netns: Netns,
    pub(crate) guest: Option<Guest>,
    addresses: NodeAddresses,
}

impl Machine {
    /// Creates the namespace, on the host or in a guest, and both links.
    pub(crate) fn create(site: &Site, addresses: NodeAddresses, guest: Option<Arch>) -> Result<Self> {
        let guest = guest.map(|arch| Guest::boot(site, addresses, arch)).transpose()?;
        let netns = match &guest {
            Some(guest) => guest.netns.clone(),
            None => Netns::create(site.home.id(), &addresses.name())?,
        };
        let machine = Self::new(netns, guest, addresses)?;
        match machine.guest {
            Some(_) => machine.configure_guest()?,
            None => machine.add_links(site)?,
        }
        // The API server calls kubelets by their LAN address and webhooks by their pod's.
        site.control_plane.ip(&[
            &format!(
                "route replace {}/32 via {}",
                addresses.lan().ipv4(),
                addresses.management()
            ),
            &format!(
                "route replace {} via {}",
                addresses.pod_network_v4(),
                addresses.management()
            ),
        ])?;
        add_routes(&machine.netns, addresses, site.routed_nodes())?;
        Ok(machine)
    }

    /// Creates a namespace with the LAN link only.
    pub(crate) fn on_lan(lab: &LabId, lan: &Lan, addresses: NodeAddresses, nodes: u8) -> Result<Self> {
        let machine = Self::new(Netns::create(lab, &addresses.name())?, None, addresses)?;
        lan.plug(&machine.netns, &addresses.name(), addresses.lan())?;
        add_routes(&machine.netns, addresses, nodes)?;
        Ok(machine)
    }

    fn new(netns: Netns, guest: Option<Guest>, addresses: NodeAddresses) -> Result<Self> {
        set_sysctls(&netns)?;
        Ok(Self {
            netns,
            guest,
            addresses,
        })
    }

    fn add_links(&self, site: &Site) -> Result<()> {
        let name = self.addresses.name();
        site.lan.plug(&self.netns, &name, self.addresses.lan())?;
        site.control_plane.ip(&[
            &format!(
                "link add {name} type veth peer name mgmt netns {}",
                self.netns.name()
            ),
            &format!("link set {name} master mgmt0 up"),
        ])?;
        self.netns.ip(&[
            &format!("addr add {}/24 dev mgmt", self.addresses.management()),
            "link set mgmt up",
        ])
    }

    fn configure_guest(&self) -> Result<()> {
        let lan = self.addresses.lan();
        self.netns.initialize()?;
        self.netns.sysctl(&[("net/ipv6/conf/eth0/accept_dad", "0")])?;
        self.netns.ip(&[
            "link set eth0 up",
            &format!("addr add {}/24 dev eth0", lan.ipv4()),
            &format!("addr add {}/64 dev eth0", lan.ipv6()),
        ])
    }

    /// Adds permanent neighbor entries for the other nodes. All namespaces share one limit on dynamic entries,
    /// which a large cluster would exceed.
    pub(crate) fn add_static_neighbors(&self, nodes: u8) -> Result<()> {
        let peers = (1..=nodes).map(|index| NodeAddresses { index }.lan());
        let entries: Vec<_> = peers
            .filter(|lan| *lan != self.addresses.lan())
            .map(|lan| {
                format!(
                    "neigh replace {} lladdr {} dev eth0 nud permanent",
                    lan.ipv4(),
                    lan.mac()
                )
            })
            .collect();
        self.netns
            .ip(&entries.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Removes both links and the namespace, which must have no processes.
    pub(crate) fn remove(&self, lan: &Lan, control_plane: &Netns) -> Result<()> {
        let name = self.addresses.name();
        // Delete the bridge ports explicitly, because namespace removal is asynchronous.
        lan.unplug(&name)?;
        control_plane.ip(&[&format!("link del {name}")])?;
        self.netns.delete()
    }
}

/// Configures a namespace as a Kubernetes node.
pub(crate) fn set_sysctls(netns: &Netns) -> Result<()> {
    netns.sysctl(&FORWARDING)?;
    netns.sysctl(&[
        ("net/ipv4/conf/all/rp_filter", "0"),
        ("net/ipv4/conf/default/rp_filter", "0"),
        ("net/ipv6/conf/all/keep_addr_on_down", "1"),
        ("net/ipv6/conf/default/keep_addr_on_down", "1"),
    ])
}

/// Adds the default routes, and routes to the pods of the other nodes.
pub(crate) fn add_routes(netns: &Netns, own: NodeAddresses, nodes: u8) -> Result<()> {
    let mut routes: Vec<String> = default_routes().map(str::to_owned).into();
    for peer in (1..=nodes).map(|index| NodeAddresses { index }) {
        if peer != own {
            let lan = peer.lan();
            routes.push(format!("route add {} via {}", peer.pod_network_v4(), lan.ipv4()));
            routes.push(format!("route add {} via {}", peer.pod_network_v6(), lan.ipv6()));
        }
    }
    netns.ip(&routes.iter().map(String::as_str).collect::<Vec<_>>())
}
