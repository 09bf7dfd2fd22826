//! Creates the cluster, and brings it into the state in which a row begins.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::control_plane::Fault;
use ferrolb_tests::lab::ha::{
    ApiClient, HaLab, HaNode, HeldConnection, Mark, Requests, Services, VIP4, VIP6, VIPS,
};
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::lab::{clock, eventually};
use ferrolb_tests::timeouts::{REACTION, RECONCILE};

const SHUTDOWN_DELAY: &str = "--shutdown-delay-duration=1s";

/// How the program on `n1` gets to see `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Token,
    /// kubeadm's defaults, which also have no shutdown delay.
    Anonymous,
    Refused,
}

/// The bridge between each node and the switch.
#[derive(Clone, Copy, Debug)]
pub(super) enum Hypervisor {
    Plain,
    /// Like Proxmox's firewall.
    DropsInvalid,
    /// Like its IP filter, which lets no node send with the client's address.
    FiltersSources,
}

pub(super) struct Site<'a> {
    pub(super) lab: &'a HaLab,
    pub(super) first: &'a HaNode,
    pub(super) others: [&'a HaNode; 2],
    /// In the order of the nodes.
    pub(super) services: Vec<Services>,
    /// The flag that gives a program the token.
    pub(super) token: String,
    hypervisors: Vec<Netns>,
    /// The flags of the API server on `n1`.
    api_flags: Vec<String>,
    /// The flags of the programs, if [`Site::settle`] started them.
    flags: Option<Vec<String>>,
}

impl<'a> Site<'a> {
    /// The VIPs are announced without any API server, and move to the node that starts the first one.
    pub(super) async fn bootstrap(lab: &'a HaLab) -> Result<Self> {
        let hypervisors = (1..=3).map(|number| add_hypervisor(lab, number));
        let hypervisors = hypervisors.collect::<Result<_>>()?;
        lab.start_etcd()?;
        lab.start_programs(&[])?;
        let mut services = Vec::new();
        for node in lab.nodes() {
            services.push(node.install_services().await?);
        }
        lab.wait_owner(VIP6, None).await?;
        let [founder, _] = lab.others(lab.wait_owner(VIP4, None).await?)?;
        lab.wait_etcd_leader().await?;
        let api_flags = vec![SHUTDOWN_DELAY.to_owned()];
        founder.start_api_server(&api_flags)?;
        lab.wait_api_server(founder).await?;
        let first = &lab.nodes()[0];
        let site = Self {
            lab,
            first,
            others: lab.others(first)?,
            services,
            token: lab.create_token()?,
            hypervisors,
            api_flags,
            flags: None,
        };
        site.check_sole_server(founder).await.context("bootstrap")?;
        for node in lab.others(founder)? {
            node.start_api_server(&site.api_flags)?;
        }
        Ok(site)
    }

    /// The other nodes have no API server, so they and their pods can only be served by the founder's.
    async fn check_sole_server(&self, founder: &HaNode) -> Result<()> {
        self.wait_owns(founder).await?;
        for node in self.lab.nodes() {
            for family in ["IPv4", "IPv6"] {
                let is_owner = node.gauge(&format!("owner{{family={family:?}}}")).await?;
                ensure!(is_owner == (node == founder), "wrong metric on {}", node.name());
            }
            ensure!(node.vips_on_interfaces()?.is_empty());
            ensure!(!node.has_fault(Fault::CertificateMismatch).await?);
        }
        self.hold(self.lab.nodes()).await.map(drop)
    }

    /// Makes `n1` the owner of both VIPs among three healthy nodes. Restarts only what it must.
    pub(super) async fn settle(&mut self, access: Access, flags: &[&str]) -> Result<()> {
        let api_flags = [match access {
            Access::Anonymous => "--anonymous-auth=true".to_owned(),
            Access::Token | Access::Refused => SHUTDOWN_DELAY.to_owned(),
        }];
        let token = self.token.clone();
        let flags = [
            flags,
            (access == Access::Token).then_some(token.as_str()).as_slice(),
        ]
        .concat();
        let is_running = self.flags.as_ref().is_some_and(|running| *running == flags);
        if !is_running || self.api_flags != api_flags || self.check_owns(self.first).await.is_err() {
            self.start_alone(&api_flags, &flags)?;
            self.wait_owns(self.first).await?;
            self.lab.wait_api_server(self.first).await?;
            wait_health(self.first, true).await?;
            self.others
                .iter()
                .try_for_each(|node| node.start_program(&flags))?;
            self.flags = Some(flags.into_iter().map(str::to_owned).collect());
        }
        for node in self.lab.nodes() {
            self.lab.wait_api_server(node).await?;
            wait_health(node, true).await?;
        }
        self.wait_owns(self.first).await
    }

    /// Runs the program only on `n1`.
    pub(super) fn start_alone(&mut self, api_flags: &[String], flags: &[&str]) -> Result<()> {
        self.reset(api_flags)?;
        self.first.start_program(flags)
    }

    /// Leaves three ready API servers without a VIP.
    pub(super) async fn start_without_programs(&mut self) -> Result<()> {
        self.reset(&[SHUTDOWN_DELAY.to_owned()])?;
        VIPS.into_iter()
            .try_for_each(|vip| self.lab.client_host().forget_neighbor(vip))?;
        for node in self.lab.nodes() {
            self.lab.wait_api_server(node).await?;
        }
        Ok(())
    }

    fn reset(&mut self, api_flags: &[String]) -> Result<()> {
        self.stop_programs()?;
        if self.api_flags != api_flags {
            self.api_flags = api_flags.to_vec();
            self.first.start_api_server(api_flags)?;
        }
        self.lab
            .nodes()
            .iter()
            .try_for_each(|node| node.api_server().revive())
    }

    /// Kills the programs, and undoes what any row may have done to the network and to etcd.
    pub(super) fn stop_programs(&mut self) -> Result<()> {
        self.flags = None;
        self.lab.drop_frames(&[])?;
        for node in self.lab.nodes() {
            if node.program().is_started() {
                node.program().kill()?;
            }
            node.restore_link()?;
            node.etcd().revive()?;
            node.netns().exec("nft", &["flush ruleset"])?;
            remove_vips(node)?;
        }
        // Without any rules, two former owners route segments to each other, and send their pods redirects.
        for node in self.lab.nodes() {
            node.netns().ip(&[&format!("neigh flush to {VIP6}")])?;
            node.pod()?.exec("ip", &["-6", "route", "flush", "cache"])?;
        }
        Ok(())
    }

    pub(super) fn set_hypervisors(&self, hypervisor: Hypervisor) -> Result<()> {
        let rules = match hypervisor {
            Hypervisor::Plain => "flush ruleset",
            Hypervisor::DropsInvalid => {
                "flush ruleset; table inet firewall { chain forward { type filter hook forward priority 0; \
                 ct state invalid drop; }; }"
            }
            Hypervisor::FiltersSources => {
                "flush ruleset; table bridge filter { chain forward { type filter hook forward priority 0; \
                 oifname uplink ip saddr 192.0.2.100 drop; oifname uplink ip6 saddr 2001:db8::100 drop; }; }"
            }
        };
        let mut hypervisors = self.hypervisors.iter();
        hypervisors.try_for_each(|netns| netns.exec("nft", &[rules]).map(drop))
    }

    /// Fails unless only this node answers for the VIPs, and all programs agree.
    pub(super) async fn check_owns(&self, node: &HaNode) -> Result<()> {
        for vip in VIPS {
            let owner = self.lab.owner(vip).await?;
            ensure!(owner == node, "{} owns {vip}", owner.name());
        }
        Ok(())
    }

    pub(super) async fn wait_owns(&self, node: &HaNode) -> Result<()> {
        let what = format!("{} owns both VIPs", node.name());
        eventually(RECONCILE, &what, async || self.check_owns(node).await).await
    }

    pub(super) fn client(&self) -> Result<ApiClient> {
        let client = self.lab.api_client(self.lab.client_host().netns())?;
        Ok(client.with_interval(Duration::from_millis(50)))
    }

    /// Opens a connection to each VIP from the LAN client, and from these nodes and their pods.
    pub(super) async fn hold(
        &self,
        nodes: impl IntoIterator<Item = &'a HaNode>,
    ) -> Result<Vec<HeldConnection>> {
        let (mut clients, now) = (vec![self.client()?], clock::now());
        for node in nodes {
            clients.extend([
                self.lab.api_client(node.netns())?,
                self.lab.api_client(&node.pod()?)?,
            ]);
        }
        let open = |client| VIPS.map(|vip| HeldConnection::open(client, vip));
        let connections = Vec::from_iter(clients.iter().flat_map(open));
        for connection in &connections {
            connection.wait_served(now).await?;
        }
        Ok(connections)
    }
}

/// Starts new requests to each VIP.
pub(super) async fn start_requests(client: &ApiClient) -> Result<[Requests; 2]> {
    Ok(tokio::try_join!(client.start(VIP4), client.start(VIP6))?.into())
}

/// Waits until the requests are served, and fails if any has failed since the mark.
pub(super) async fn check_none_failed(requests: [Requests; 2], mark: Mark) -> Result<()> {
    for (requests, vip) in requests.into_iter().zip(VIPS) {
        let steady = requests.wait_steady().await;
        let report = requests.stop(mark).await?;
        ensure!(steady.is_ok() && report.failed() == 0, "{vip}: {report}");
    }
    Ok(())
}

pub(super) async fn wait_health(node: &HaNode, is_healthy: bool) -> Result<()> {
    let what = format!("the health of {} is {is_healthy}", node.name());
    eventually(REACTION, &what, async || {
        ensure!(
            node.is_healthy().await? == is_healthy,
            "it reports {}",
            node.state().await?
        );
        Ok(())
    })
    .await
}

pub(super) async fn wait_fault(node: &HaNode, fault: Fault) -> Result<()> {
    let check = async || super::super::check_fault(node, fault).await;
    eventually(REACTION, "the fault is reported", check).await
}

pub(super) fn remove_vips(node: &HaNode) -> Result<()> {
    let remove = |vip| node.netns().ip(&[&format!("addr flush dev eth0 to {vip}")]);
    node.vips_on_interfaces()?.into_iter().try_for_each(remove)
}

fn add_hypervisor(lab: &HaLab, number: u8) -> Result<Netns> {
    let netns = lab
        .bridge()
        .create_sibling(lab.home().id(), &format!("host{number}"))?;
    let (own, switch) = (netns.name(), lab.bridge().name());
    let script = include_str!("../../datapath/networks/scripts/hypervisor.sh");
    netns.exec(
        "sh",
        &[
            "-ec",
            &format!("n={number} netns={own} switch={switch}\n{script}"),
        ],
    )?;
    Ok(netns)
}
