//! Counts the router's routes, and measures an upload to three rate-limited nodes over IPv4.
//!
//! Three links add up only if each node delivers to its own pod, as kube-proxy and the datapath do under policy Local.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde_json::json;

use super::{Run, Subject};
use crate::bench::datapath::limit_links;
use crate::bench::datapath::tcp::{self, Connection, Direction};
use crate::bench::table::Table;
use crate::bgp::Router;
use crate::lab::netns::Netns;
use crate::lab::{Lab, eventually};
use crate::survival::{APP, Stage};
use crate::timeouts::SETTLING;

const PORT: u16 = 5201;

/// Chance leaves one of three nodes without a connection once in 60,000 times.
const CONNECTIONS: usize = 30;

const DURATION: Duration = Duration::from_millis(2100);
const TIMEOUT: Duration = Duration::from_secs(2);

/// The minimum ratio to one link.
const MIN_RATIO: f64 = 2.5;

/// The VIPs of two Services with policy Local, whose servers this process runs in the pods' namespaces.
pub(super) struct Upload {
    kube_proxy: IpAddr,
    datapath: IpAddr,
}

impl Upload {
    pub(super) async fn create(lab: &Lab) -> Result<Self> {
        Ok(Self {
            kube_proxy: create_service(lab, "upload-kube-proxy", false).await?,
            datapath: create_service(lab, "upload-datapath", true).await?,
        })
    }

    pub(super) fn delete(lab: &Lab) -> Result<()> {
        lab.kubectl(["delete", "service", "upload-kube-proxy", "upload-datapath"])
            .map(drop)
    }

    pub(super) fn vips(&self) -> Vec<IpAddr> {
        vec![self.kube_proxy, self.datapath]
    }
}

async fn create_service(lab: &Lab, name: &str, has_datapath: bool) -> Result<IpAddr> {
    let service = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name, "annotations": {"ferrolb.io/datapath": has_datapath.to_string()}},
        "spec": {
            "type": "LoadBalancer",
            "externalTrafficPolicy": "Local",
            "selector": {"app": APP},
            "ports": [{"port": PORT}],
        },
    });
    lab.apply(&service.to_string())?;
    lab.wait_addresses(name, 1).await?.pop().context("no address")
}

pub(super) async fn measure(
    table: &mut Table,
    stage: &Stage,
    router: &Router,
    upload: &Upload,
    run: &Run,
) -> Result<()> {
    let (lab, name) = (stage.lab(), run.subject.with_router(run.router));
    let vips = [stage.vips(), upload.vips()].concat();
    router.wait_entry_nodes(lab, &vips, &stage.node_names()).await?;
    if run.subject == Subject::FerroLb {
        count_routes(table, stage, router, &name).await?;
    }

    let (first, mut pods) = (lab.node("n1")?, Vec::new());
    for node in lab.nodes() {
        pods.push(node.app_network(APP)?.0);
    }
    limit_links(lab)?;
    let link = rate(lab, first.lan().ipv4().into(), &[first.netns()?]).await?;
    let kube_proxy = rate(lab, upload.kube_proxy, &pods).await?;
    let datapath = rate(lab, upload.datapath, &pods).await?;
    for node in lab.nodes() {
        node.exec("tc", &["qdisc", "del", "dev", "eth0", "root"])?;
        lab.bridge()?
            .exec("tc", &["qdisc", "del", "dev", &node.name(), "root"])?;
    }
    lab.wait_datapath().await?;

    table.row(format!("{name}: upload over one link"), link, "Mbit/s", None);
    let what = format!("{name}: upload to three nodes vs. one link, policy Local");
    for (what, rate) in [
        (what.clone(), kube_proxy),
        (format!("{what} with the datapath"), datapath),
    ] {
        match run.subject.budget(MIN_RATIO) {
            Some(minimum) => table.row_at_least(&what, rate / link, "x", minimum),
            None => table.row(&what, rate / link, "x", None),
        }
    }
    Ok(())
}

async fn count_routes(table: &mut Table, stage: &Stage, router: &Router, name: &str) -> Result<()> {
    let (lab, mut fewest, mut advertisers) = (stage.lab(), usize::MAX, BTreeSet::new());
    for vip in stage.vips() {
        fewest = fewest.min(router.entry_nodes(lab, vip)?.len());
    }
    let what = format!("{name}: nodes in the route to a Service with a pod on each");
    table.row_at_least(&what, fewest as f64, "nodes", lab.nodes().len() as f64);
    for vip in stage.solo_vips() {
        let is_served = async || lab.remote_host()?.http_get(vip, 80).await;
        eventually(SETTLING, "the single pod serves the client", is_served).await?;
        advertisers.extend(router.advertisers(lab, vip)?);
    }
    let what = format!("{name}: nodes that advertise a Service with policy Local and one pod");
    table.row(what, advertisers.len() as f64, "nodes", Some(1.0));
    Ok(())
}

/// The total Mbit/s from behind the router to an address that leads to these namespaces.
async fn rate(lab: &Lab, address: IpAddr, servers: &[Netns]) -> Result<f64> {
    let (client, target) = (lab.remote_host()?, SocketAddr::new(address, PORT));
    let connections = eventually(SETTLING, &format!("{target} is reachable"), async || {
        // New listeners have no connections of a failed attempt in their queues.
        let listen = |netns: &Netns| netns.run(|| Ok(TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT))?));
        let listeners = servers.iter().map(listen).collect::<Result<Vec<_>>>()?;
        client.netns().run(|| {
            let connections = (0..CONNECTIONS).map(|_| connect(target, &listeners));
            connections.collect::<Result<Vec<_>>>()
        })
    })
    .await?;
    tcp::rate(&connections, Direction::Upload, DURATION)
}

fn connect(target: SocketAddr, listeners: &[TcpListener]) -> Result<Connection> {
    let client = TcpStream::connect_timeout(&target, TIMEOUT)?;
    let mut events: Vec<_> = listeners
        .iter()
        .map(|listener| PollFd::new(listener.as_fd(), PollFlags::POLLIN))
        .collect();
    poll(&mut events, PollTimeout::try_from(TIMEOUT)?)?;
    let mut listeners = listeners.iter().zip(&events);
    let ready = listeners.find(|(_, event)| event.any() == Some(true));
    let (listener, _) = ready.context("no server received the connection")?;
    Connection::new(client, listener.accept()?.0)
}
