//! The lab that the rows of a test share.

use anyhow::{Context, Result};
use ferrolb_tests::lab::Lab;
use ferrolb_tests::lab::host::Host;
use ferrolb_tests::lab::kube_proxy::ProxyMode;
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::product::NAMESPACE;
use ferrolb_tests::survival::APP;

use super::row::{Change, Client};

pub(in crate::lab) const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The only node that may announce the VIPs, so that no move breaks kube-proxy's connections.
pub(super) const OWNER: &str = "n1";

/// How the nodes are connected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::lab) enum Wiring {
    Plain,
    /// The pod network is an overlay, as in k3s.
    Overlay,
    /// Each node is behind a bridge in a namespace of its own.
    Hypervisors,
    /// Each node's LAN interface is a bridge.
    Bridges,
    /// The VIPs are on a second segment, which the nodes, the client and the router have a leg on.
    SecondSegment,
}

pub(in crate::lab) struct Site {
    hypervisors: Vec<Netns>,
    pub(super) wiring: Wiring,
    pub(in crate::lab) lab: Lab,
}

impl Site {
    /// Starts everything but the proxies.
    pub(in crate::lab) async fn start(wiring: Wiring, kube_proxy: ProxyMode) -> Result<Self> {
        let addresses = match wiring {
            Wiring::SecondSegment => ["203.0.113.200-203.0.113.249", "2001:db8:2::200/120"],
            _ => ["192.0.2.200-192.0.2.249", "2001:db8::200/120"],
        };
        let lab = Lab::builder()
            .process_nodes(3)
            .keep_nodes_ready()
            .proxy(kube_proxy)
            .controllers(1, &["--datapath"])
            .pool(&addresses)
            .candidates(&[OWNER])
            .start()
            .await?;
        let mut hypervisors = Vec::new();
        match wiring {
            Wiring::Plain => {}
            Wiring::Overlay => run_on_nodes(&lab, include_str!("scripts/overlay.sh"))?,
            Wiring::Hypervisors => hypervisors = add_hypervisors(&lab)?,
            Wiring::Bridges => bridge_lan_interfaces(&lab)?,
            Wiring::SecondSegment => add_second_segment(&lab)?,
        }
        lab.start_speakers(&["--failover-profile=relaxed"]).await?;
        for (node, zone) in NODES.into_iter().zip(["a", "a", "b"]) {
            lab.label_node(node, "topology.kubernetes.io/zone", Some(zone))
                .await?;
        }
        lab.run_app(APP, &NODES).await?;
        Ok(Self {
            hypervisors,
            wiring,
            lab,
        })
    }

    pub(super) fn client(&self, client: Client) -> Result<Host> {
        match client {
            Client::OnLink => self.lab.client_host(),
            Client::Routed => self.lab.remote_host(),
        }
    }

    /// Applies changes. `services` names the steered Service and its twin.
    pub(in crate::lab) async fn change(
        &self,
        changes: &[Change],
        client: Client,
        services: [&str; 2],
    ) -> Result<()> {
        let lab = &self.lab;
        for change in changes {
            match change {
                Change::Nodes(names, script) => {
                    for (node, number) in lab.nodes().iter().zip(1..) {
                        if names.contains(&node.name().as_str()) {
                            run(lab, &node.netns()?, number, script)?;
                        }
                    }
                }
                Change::Pods(script) => {
                    for (node, number) in lab.nodes().iter().zip(1..) {
                        run(lab, &node.app_network(APP)?.0, number, script)?;
                    }
                }
                Change::Hypervisors(script) => {
                    self.hypervisors.first().context("the lab has no hypervisors")?;
                    for (netns, number) in self.hypervisors.iter().zip(1..) {
                        run(lab, netns, number, script)?;
                    }
                }
                Change::Switch(script) => run(lab, lab.bridge()?, 0, script)?,
                Change::Client(script) => run(lab, self.client(client)?.netns(), 0, script)?,
                Change::Service(patch) => {
                    lab.patch_service(services[0], &serde_json::from_str(patch)?)
                        .await?;
                }
                Change::BothServices(patch) => {
                    for service in services {
                        lab.patch_service(service, &serde_json::from_str(patch)?).await?;
                    }
                }
            }
        }
        Ok(())
    }

    pub(in crate::lab) fn start_proxies(&self) -> Result<()> {
        self.lab.nodes().iter().try_for_each(Node::start_datapath)
    }

    /// Stops the proxies and removes their rules and Leases, so that the next row finds no trace of this one.
    pub(in crate::lab) fn remove_proxies(&self) -> Result<()> {
        let script = "nft list tables | grep ' ferrolb' | while read -r table; do nft delete $table; done";
        for node in self.lab.nodes() {
            if node.with_datapath(|_| Ok(())).is_ok() {
                node.kill_datapath()?;
            }
            node.exec("sh", &["-ec", script])?;
        }
        let selector = ferrolb_crds::datapath::LEASE_LABEL;
        self.lab
            .kubectl(["delete", "leases", "-n", NAMESPACE, "-l", selector])
            .map(drop)
    }
}

/// Replaces each node's LAN interface with a bridge that has `br_netfilter` on.
pub(in crate::lab) fn bridge_lan_interfaces(lab: &Lab) -> Result<()> {
    run_on_nodes(lab, include_str!("scripts/bridge.sh"))?;
    // kube-proxy needs the overlay: after DNAT, br_netfilter sends no frame back out of the port that it came from.
    run_on_nodes(lab, include_str!("scripts/overlay.sh"))
}

fn add_hypervisors(lab: &Lab) -> Result<Vec<Netns>> {
    let add = |number| {
        let netns = lab
            .bridge()?
            .create_sibling(lab.home().id(), &format!("host{number}"))?;
        run(lab, &netns, number, include_str!("scripts/hypervisor.sh"))?;
        Ok(netns)
    };
    (1..=3).map(add).collect()
}

fn add_second_segment(lab: &Lab) -> Result<()> {
    let switch = lab.bridge()?;
    switch.ip(&["link add lan1 type bridge"])?;
    switch.sysctl(&[("net/ipv6/conf/lan1/disable_ipv6", "1")])?;
    switch.ip(&["link set lan1 up"])?;
    let mut hosts = vec![(lab.router()?, 1), (lab.client_host()?, 100)];
    for (node, number) in lab.nodes().iter().zip(11..) {
        hosts.push((node.as_host()?, number));
    }
    for (host, number) in hosts {
        run(lab, host.netns(), number, include_str!("scripts/second_leg.sh"))?;
    }
    Ok(())
}

fn run_on_nodes(lab: &Lab, script: &str) -> Result<()> {
    let mut nodes = lab.nodes().iter().zip(1..);
    nodes.try_for_each(|(node, number)| run(lab, &node.netns()?, number, script))
}

fn run(lab: &Lab, netns: &Netns, number: u8, script: &str) -> Result<()> {
    let (own, switch) = (netns.name(), lab.bridge()?.name());
    let script = format!("n={number} netns={own} switch={switch}\n{script}");
    netns.exec("sh", &["-ec", &script]).map(drop)
}
