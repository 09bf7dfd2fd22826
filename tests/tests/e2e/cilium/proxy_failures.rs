//! There is no kube-proxy behind the bypass program, so every failure of the proxy must leave clients to Cilium.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::{clock, eventually};
use ferrolb_tests::manual;
use ferrolb_tests::survival::{Protocol, RECOVERY};
use ferrolb_tests::timeouts::SETTLING;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::failover::check_outage;
use super::site::{Carrier, Clients, EVERY_POD, Site, answers, check_unharmed};

/// When the manual promises new connections to kube-proxy.
const EXPIRY: Duration = Duration::from_secs(32);

/// When the manual promises that a proxy has restored its rules.
const REPAIR: Duration = Duration::from_secs(2);

const DELETE_TABLES: &str = r#"nft list tables | grep ' ferrolb' | sed 's/^/delete /' | nft -f -"#;

/// Suspended processes. Dropping it resumes them.
struct Frozen(Vec<Pid>);

pub(super) async fn cilium_replaces_hung_proxies(site: &Site) -> Result<()> {
    site.wait_carried_by(Carrier::Datapath).await?;
    let clients = Clients::start(site.flows()?, "hung proxies").await?;
    let frozen = Frozen::new(proxies(site)?)?;
    wait_expiry(site).await?;
    drop(frozen);
    site.wait_carried_by(Carrier::Datapath).await?;
    check_unharmed(&clients.stop().await?)
}

/// The API server is down as well.
pub(super) async fn cilium_replaces_dead_proxies(site: &Site) -> Result<()> {
    site.wait_carried_by(Carrier::Datapath).await?;
    let clients = Clients::start(site.flows()?, "dead proxies").await?;
    // The kubelet restarts a container only once its parent, containerd's shim, has reported the exit.
    let proxies = proxies(site)?;
    let shims = Frozen::new(proxies.iter().map(parent).collect::<Result<_>>()?)?;
    for proxy in proxies {
        kill(proxy, Signal::SIGKILL)?;
    }
    site.lab().api_server().freeze()?;
    let expired = wait_expiry(site).await;
    site.lab().api_server().thaw()?;
    drop(shims);
    expired?;
    site.wait_carried_by(Carrier::Datapath).await?;
    check_unharmed(&clients.stop().await?)
}

/// Open connections may break.
pub(super) async fn clients_are_served_without_the_rules(site: &Site) -> Result<()> {
    let lab = site.lab();
    let delete_tables = || {
        let mut nodes = lab.nodes().iter();
        nodes.try_for_each(|node| node.exec("sh", &["-ec", DELETE_TABLES]).map(drop))
    };
    site.wait_carried_by(Carrier::Datapath).await?;
    let clients = Clients::start(site.flows()?, "flushed rules").await?;
    delete_tables()?;
    site.wait_carried_by(Carrier::Datapath).await?;
    check_outage(&clients.stop().await?, REPAIR + RECOVERY)?;

    // A hung proxy can neither restore its rules nor tell the bypass program that they are gone.
    let frozen = Frozen::new(proxies(site)?)?;
    delete_tables()?;
    let sources = ["198.51.100.100".parse()?, "2001:db8:1::100".parse()?];
    for (vip, _) in &site.vips {
        let served = answers(
            &lab.remote_host()?,
            sources,
            SocketAddr::new(*vip, 80),
            Protocol::Tcp,
        )
        .await?;
        ensure!(
            served.len() == EVERY_POD,
            "with hung proxies, {vip} answered {} requests",
            served.len()
        );
    }
    drop(frozen);
    site.wait_carried_by(Carrier::Datapath).await
}

/// Nothing announces the VIPs afterward, so the client gets permanent neighbor entries.
pub(super) async fn cilium_serves_after_the_uninstallation(site: &Site) -> Result<()> {
    let (lab, router) = (site.lab(), site.lab().router()?);
    site.move_to("n1").await?;
    site.wait_carried_by(Carrier::Datapath).await?;
    for (vip, _) in &site.vips {
        router.set_neighbor(*vip, &lab.node("n1")?.lan().mac())?;
    }
    let clients = Clients::start(site.flows()?, "uninstallation").await?;
    let [uninstall, _, _] = manual::commands("installation.md", "Uninstall")?;
    site.user.run(&uninstall)?;
    eventually(SETTLING, "the proxies are gone", async || {
        let mut nodes = lab.nodes().iter();
        ensure!(nodes.all(|node| node.pod_process("ferrolb-proxy").is_err()));
        Ok(())
    })
    .await?;
    wait_expiry(site).await?;
    check_unharmed(&clients.stop().await?)
}

async fn wait_expiry(site: &Site) -> Result<()> {
    let (started, client) = (clock::now(), site.lab().remote_host()?);
    eventually(EXPIRY, "Cilium gets the new connections", async || {
        site.check_carried_by(&client, Carrier::Cilium).await
    })
    .await?;
    println!(
        "  Cilium gets the new connections after {:.0?}",
        started.elapsed()
    );
    Ok(())
}

fn proxies(site: &Site) -> Result<Vec<Pid>> {
    let nodes = site.lab().nodes().iter();
    nodes.map(|node| node.pod_process("ferrolb-proxy")).collect()
}

fn parent(process: &Pid) -> Result<Pid> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"));
    Ok(Pid::from_raw(parent.context("no parent")?.trim().parse()?))
}

impl Frozen {
    fn new(processes: Vec<Pid>) -> Result<Self> {
        let frozen = Self(processes);
        for process in &frozen.0 {
            kill(*process, Signal::SIGSTOP)?;
        }
        Ok(frozen)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        for process in &self.0 {
            // The kubelet may have killed it.
            let _ = kill(*process, Signal::SIGCONT);
        }
    }
}
