//! Starts, stops and inspects a process node's `ferrolb-proxy`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::{Node, NodeKind};
use crate::lab::netns::Netns;
use crate::lab::process::{Launch, Process};
use crate::lab::product;
use crate::lab::{Lab, eventually, http};
use crate::timeouts::{RECONCILE, SETTLING};

const ADMIN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7983);

/// How the node starts its proxy.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    /// Replaces the working tree's binary.
    program: Option<PathBuf>,
    flags: Vec<String>,
}

impl Node {
    /// Sets additional flags for every later start of the proxy.
    pub fn set_datapath_flags(&self, flags: &[&str]) {
        self.state.lock().proxy.flags = flags.iter().map(|&flag| flag.to_owned()).collect();
    }

    /// Sets the binary for every later start of the proxy.
    pub fn set_datapath_program(&self, program: PathBuf) {
        self.state.lock().proxy.program = Some(program);
    }

    /// Starts the proxy, now and at every later boot.
    pub fn start_datapath(&self) -> Result<()> {
        self.state.lock().has_datapath = true;
        let settings = self.state.lock().proxy.clone();
        let mut running = self.running()?;
        ensure!(running.datapath.is_none(), "{} has a proxy already", self.name());
        running.datapath = Some(self.spawn_datapath(&running.machine.netns, &settings)?);
        Ok(())
    }

    /// Kills the proxy with SIGKILL. Its rules stay in the kernel.
    pub fn kill_datapath(&self) -> Result<()> {
        self.take_datapath()?.kill()
    }

    /// Sends the proxy SIGTERM and waits for a clean exit.
    pub async fn term_datapath(&self) -> Result<()> {
        let proxy = self.take_datapath()?;
        proxy.term()?;
        let status = proxy.wait(RECONCILE).await?;
        ensure!(status.success(), "{} ended with {status}", proxy.name());
        Ok(())
    }

    /// Waits until the proxy is ready and has this many peers up in each IP family.
    pub async fn wait_datapath(&self, peers: usize) -> Result<()> {
        self.wait_peers(peers, peers).await
    }

    /// Also accepts as few as `least` peers, if the proxy probes no others.
    async fn wait_peers(&self, least: usize, peers: usize) -> Result<()> {
        let netns = self.netns()?;
        let what = format!("the proxy of {} is ready with {least} peers", self.name());
        eventually(RECONCILE, &what, async || {
            if self.site.kind != NodeKind::Pods {
                self.with_datapath(Process::check_running)?;
            }
            product::check_ready(&netns, ADMIN).await?;
            let page = self.datapath_metrics().await?;
            for family in ["IPv4", "IPv6"] {
                let prefix = format!("ferrolb_proxy_peers{{family=\"{family}\",state=");
                let samples = Vec::from_iter(page.lines().filter_map(|line| line.strip_prefix(&prefix)));
                let up = samples.iter().find_map(|sample| sample.strip_prefix("\"up\"} "));
                let up: usize = up.context("it reports no peers")?.parse()?;
                let are_all_up = samples.iter().filter(|sample| !sample.ends_with(" 0")).count() == 1;
                ensure!(
                    up == peers || (are_all_up && (least..peers).contains(&up)),
                    "{family}: {samples:?}"
                );
            }
            Ok(())
        })
        .await
    }

    /// The proxy's `/metrics` page.
    pub async fn datapath_metrics(&self) -> Result<String> {
        Ok(http::request(&self.netns()?, "GET", ADMIN, "/metrics")
            .await?
            .body)
    }

    /// Inspects the running proxy.
    pub fn with_datapath<T>(&self, work: impl FnOnce(&Process) -> Result<T>) -> Result<T> {
        let running = self.running()?;
        let proxy = running.datapath.as_ref();
        work(proxy.with_context(|| format!("{} has no proxy", self.name()))?)
    }

    pub(super) fn spawn_datapath(&self, netns: &Netns, settings: &Settings) -> Result<Process> {
        let (name, site) = (self.name(), &self.site);
        let program = settings.program.clone().unwrap_or_else(|| site.artifacts.proxy());
        Launch::new(format!("proxy-{name}"), netns, program)
            .args(product::common(&site.home, "admin"))
            .args([format!("--node-name={name}"), format!("--admin-bind={ADMIN}")])
            // An emulated CPU pauses for longer than the default allows.
            .args(site.has_guest.then_some("--probe-interval-ms=500"))
            .args(&settings.flags)
            .start(&site.home)
    }

    fn take_datapath(&self) -> Result<Process> {
        let proxy = self.running()?.datapath.take();
        proxy.with_context(|| format!("{} has no proxy", self.name()))
    }
}

impl Lab {
    /// Starts every node's proxy with flags that restarts and boots keep, and waits until all steer every Service.
    pub async fn start_datapath(&self, proxy_flags: &[&str]) -> Result<()> {
        for node in self.nodes() {
            node.set_datapath_flags(proxy_flags);
            node.start_datapath()?;
        }
        self.wait_datapath().await?;
        eventually(SETTLING, "every proxy steers every Service", async || {
            for node in self.nodes() {
                let page = node.datapath_metrics().await?;
                let mut samples = page
                    .lines()
                    .filter(|line| line.starts_with("ferrolb_proxy_services{"));
                let left = samples.find(|line| line.contains("kube-proxy") && !line.ends_with(" 0"));
                ensure!(left.is_none(), "{} reports {left:?}", node.name());
            }
            Ok(())
        })
        .await
    }

    /// Waits until every proxy has all the peers up that it probes. These are at least its two neighbors, and all nodes
    /// if each has a pod.
    pub async fn wait_datapath(&self) -> Result<()> {
        let peers = self.nodes().len().saturating_sub(1);
        let all_have_pods = self.nodes().iter().all(|node| !node.state.lock().pods.is_empty());
        let least = if all_have_pods { peers } else { peers.min(2) };
        for node in self.nodes() {
            node.wait_peers(least, peers).await?;
        }
        Ok(())
    }
}
