//! Follows individual flows: which nodes they visit, and what they survive. Unlike in a trial, the pods and the owner
//! may change.

mod clients;
mod conntrack;
mod helpers;
mod hops;
mod leftovers;
mod liveness;
mod resolver;
mod steady;
mod tap;
mod verdicts;

use std::net::IpAddr;

use anyhow::{Result, ensure};
use ferrolb_crds::datapath::ANNOTATION;
use ferrolb_tests::bgp::Router;
use ferrolb_tests::lab::{Lab, VIPS, clock, eventually};
use ferrolb_tests::survival::DATAPATH_SPEAKER_FLAGS;
use ferrolb_tests::timeouts::REACTION;
use futures::future::try_join_all;
use serde_json::{Value, json};

use self::clients::Clients;
pub(in crate::lab) use self::clients::block_on;
use self::helpers::Helper;
use self::leftovers::Gap;
use super::programs::PORT;
use super::swarm;
use super::trial::Twins;
use crate::lab::datapath::forwarding::Forwarding;
use crate::lab::datapath::nftables::Tables;

/// The first owner of the VIPs in layer 2.
const OWNER: &str = "n1";

pub(super) type Row = (&'static str, Case);

#[derive(Clone, Copy)]
pub(super) enum Case {
    /// Pods come and go, and the traffic moves, under this session affinity.
    Hops(&'static str),
    /// The nodes forget the connections to a Service's only pod.
    Forgotten {
        policy: &'static str,
        node: &'static str,
    },
    Download(Helper),
    /// Leaves n3 dead, so it comes last.
    Resolver,
    FullConntrack,
    Gap(Gap),
    ServerResets,
    DepartedClients,
    LoweredClients,
    Tunnel,
    Liveness(Forwarding),
}

pub(super) const HOPS: &[Row] = &[
    ("hops without affinity", Case::Hops("None")),
    ("hops with affinity", Case::Hops("ClientIP")),
];

pub(super) const TRACKING: &[Row] = &[
    (
        "idle connections are forgotten, Local",
        Case::Forgotten {
            policy: "Local",
            node: OWNER,
        },
    ),
    (
        "idle connections are forgotten, Cluster",
        Case::Forgotten {
            policy: "Cluster",
            node: "n2",
        },
    ),
    ("TFTP with a conntrack helper", Case::Download(Helper::Tftp)),
    ("passive FTP with a conntrack helper", Case::Download(Helper::Ftp)),
    ("a node dies under a busy resolver", Case::Resolver),
];

pub(super) const FULL_CONNTRACK: &[Row] = &[("the owner's conntrack table is full", Case::FullConntrack)];

pub(super) const LEFTOVERS: &[Row] = &[
    ("the server resets its connections", Case::ServerResets),
    (
        "a pod is replaced in a proxy restart",
        Case::Gap(Gap::ProxyRestart),
    ),
    (
        "kube-proxy learns of a new pod first",
        Case::Gap(Gap::Replacement),
    ),
    ("the only pod's node is silent for 8 s", Case::Gap(Gap::Silence)),
];

pub(super) const VERDICTS: &[Row] = &[
    ("UDP replies take a VPN route", Case::Tunnel),
    ("lowered clients keep sending", Case::LoweredClients),
    ("denied clients leave", Case::DepartedClients),
];

pub(super) const LIVENESS: &[Row] = &[
    ("answers with dup", Case::Liveness(Forwarding::Dup)),
    ("answers with TEE", Case::Liveness(Forwarding::Tee)),
];

/// One row in progress.
struct Run<'a> {
    lab: &'a Lab,
    /// `None` in layer 2.
    router: Option<&'a Router>,
    /// The name of the row's application and of its steered Service.
    name: String,
    problems: Vec<String>,
}

/// Starts a layer 2 cluster in which every node is a candidate.
pub(super) async fn start_lab(nodes: u8) -> Result<Lab> {
    let lab = Lab::builder()
        .process_nodes(nodes)
        .keep_nodes_ready()
        .controllers(1, &["--datapath"])
        .pool(&["192.0.2.200-192.0.2.249", "2001:db8::200/120"])
        .start()
        .await?;
    lab.start_speakers(&DATAPATH_SPEAKER_FLAGS).await?;
    lab.start_datapath(&[]).await?;
    Ok(lab)
}

/// Waits until no proxy searches all nodes for a new UDP flow, as it does after its start.
pub(super) async fn wait_caught_up(lab: &Lab) -> Result<()> {
    eventually(REACTION, "the proxies have their peers' notices", async || {
        for node in lab.nodes() {
            for vip in VIPS {
                ensure!(
                    Tables::read(node, vip)?.has_caught_up(),
                    "{} still searches",
                    node.name()
                );
            }
        }
        Ok(())
    })
    .await
}

/// Tries the rows, and prints a line for each.
pub(super) async fn check(lab: &Lab, router: Option<&Router>, rows: &[&Row]) -> Result<()> {
    swarm::add_addresses(lab)?;
    wait_caught_up(lab).await?;
    let mut failures = Vec::new();
    for (number, (row, case)) in rows.iter().enumerate() {
        let (name, started) = (format!("row{number}"), clock::now());
        let mut run = Run {
            lab,
            router,
            name,
            problems: Vec::new(),
        };
        let evidence = match *case {
            Case::Hops(affinity) => hops::count(&mut run, affinity).await,
            Case::Forgotten { policy, node } => conntrack::forget(&mut run, policy, node).await,
            Case::Download(helper) => helper.download(&mut run).await,
            Case::Resolver => resolver::lose_node(&mut run).await,
            Case::FullConntrack => conntrack::fill(&mut run).await,
            Case::Gap(gap) => gap.cross(&run).await,
            Case::ServerResets => leftovers::reset_by_server(&run).await,
            Case::DepartedClients => verdicts::depart(&run).await,
            Case::LoweredClients => verdicts::stay(&run).await,
            Case::Tunnel => verdicts::reply_through_tunnel(&run).await,
            Case::Liveness(forwarding) => liveness::count_answers(&run, forwarding).await,
        };
        match evidence {
            Ok(evidence) => println!("{row:<40} {evidence} | {:.0?}", started.elapsed()),
            Err(error) => run.problems.push(format!("{error:#}")),
        }
        failures.extend(run.problems.iter().map(|problem| format!("{row}: {problem}")));
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

impl Run<'_> {
    /// Starts pods behind a steered Service and its twin, and returns the VIPs once they reach every pod.
    async fn create_twins(&self, nodes: &[&str], spec: Value) -> Result<Twins<Vec<IpAddr>>> {
        self.lab.run_app(&self.name, nodes).await?;
        let twin = format!("{}-twin", self.name);
        let vips = tokio::try_join!(self.create(&twin, spec.clone()), self.create(&self.name, spec))?;
        self.wait_reached(&vips.0, nodes, false).await?;
        self.wait_reached(&vips.1, nodes, false).await?;
        Ok(vips.into())
    }

    /// Starts one pod behind a steered Service, and returns the VIPs once it sees its clients' addresses.
    async fn create_with_one_pod(&self, node: &str, spec: Value) -> Result<Vec<IpAddr>> {
        self.lab.run_app(&self.name, &[node]).await?;
        let vips = self.create(&self.name, spec).await?;
        self.wait_reached(&vips, &[node], true).await?;
        Ok(vips)
    }

    /// Creates a Service for the row's pods. Unless it has the row's name, it is left to kube-proxy.
    async fn create(&self, service: &str, mut spec: Value) -> Result<Vec<IpAddr>> {
        spec["selector"] = json!({"app": self.name});
        self.lab.create_load_balancer(service, spec).await?;
        if service != self.name {
            let patch = json!({"metadata": {"annotations": {ANNOTATION: "false"}}});
            self.lab.patch_service(service, &patch).await?;
        }
        let vips = self.lab.wait_addresses(service, 2).await?;
        if self.router.is_none() {
            for vip in &vips {
                self.lab.oracle()?.expect(*vip);
                self.lab.wait_owner(*vip, None).await?;
            }
            self.hand_over(&vips, OWNER).await?;
        }
        Ok(vips)
    }

    async fn hand_over(&self, vips: &[IpAddr], node: &str) -> Result<()> {
        let node = self.lab.node(node)?;
        try_join_all(vips.iter().map(|vip| self.lab.pin(*vip, node)))
            .await
            .map(drop)
    }

    /// Waits until new flows reach the pods on these nodes, and if `is_direct`, with their clients' addresses.
    async fn wait_reached(&self, vips: &[IpAddr], nodes: &[&str], is_direct: bool) -> Result<()> {
        for vip in vips {
            eventually(REACTION, &format!("{vip} reaches {nodes:?}"), async || {
                let clients = Clients::open(self.lab, &[*vip])?;
                for node in nodes {
                    ensure!(
                        clients.answers().any(|answer| answer.node == *node),
                        "{node} got no flow"
                    );
                }
                ensure!(!is_direct || clients.answers().all(|answer| answer.sees_client));
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Records the failures of some flows as one problem.
    fn report(&mut self, what: &str, failures: &[String]) {
        let describe = |first| format!("{what}: {} failures, such as {first}", failures.len());
        self.problems.extend(failures.first().map(describe));
    }
}

/// A Service's spec with a port beside those of the lab's server.
fn with_port(protocol: &str, port: u16, target: u16) -> Value {
    json!({"ports": [
        {"name": "http", "protocol": "TCP", "port": PORT, "targetPort": 8080},
        {"name": "echo", "protocol": "UDP", "port": PORT, "targetPort": 8080},
        {"name": "other", "protocol": protocol, "port": port, "targetPort": target},
    ]})
}
