//! `setup`'s steps take the Services over from Cilium's load balancer, without an edit or a broken connection.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Result, ensure};
use ferrolb_tests::lab::cilium::Mode;
use ferrolb_tests::survival::{Answer, Flow, Outcome, Protocol, Session};
use serde_json::json;
use tokio::time::timeout;

use super::site::{Clients, PATIENCE, SERVICES, Site, check_unharmed, request};
use crate::plugin::printed_steps;

const IDLE_PER_VIP: usize = 8;

/// What the cut-over did.
pub(super) struct Report {
    outcomes: Vec<Outcome>,
    problems: Vec<String>,
}

/// Fails only if FerroLB does not serve afterward. [`Report::check`] judges the rest.
pub(super) async fn follow_setup(site: &Site) -> Result<Report> {
    let lab = site.lab();
    let services = announce_with_cilium(site).await?;
    let client = lab.remote_host()?;
    let mut flows = site.flows()?;
    for vip in lab.wait_addresses("one", 2).await? {
        let flow = Flow {
            vip,
            policy: "Cluster with one pod",
            client: "routed",
        };
        flows.push((client.clone(), flow));
    }
    let vips = Vec::from_iter(flows.iter().map(|(_, flow)| flow.vip));
    let clients = Clients::start(flows, "cut-over").await?;
    let mut idle = Vec::new();
    for vip in vips.repeat(IDLE_PER_VIP) {
        idle.push(request(&client, SocketAddr::new(vip, 80), Protocol::Tcp).await?);
    }

    let printed = site.user.run("kubectl ferrolb setup 2>&1 > values.yaml")?;
    let values = site.user.run("cat values.yaml")?;
    println!("{printed}\n{values}");
    for step in printed_steps(&printed) {
        site.user.run(&step.replace("USER", "admin"))?;
    }
    site.wait_carried_by(site.usual_carrier()).await?;

    let outcomes = clients.stop().await?;
    let mut problems = resume(idle).await;
    for (name, before) in services {
        let after = lab.wait_addresses(name, 2).await?;
        if after != before {
            problems.push(format!("{name} had {before:?}, and now has {after:?}"));
        }
    }
    let setting = "bpf.hostLegacyRouting=true";
    if site.mode == Mode::BpfHostRouting && !format!("{printed}{values}").contains(setting) {
        problems.push(format!("setup does not name {setting}"));
    }
    Ok(Report { outcomes, problems })
}

/// Adds two Services that share an address, and one whose only pod is not on the node that announces it. Returns the
/// addresses of all Services.
async fn announce_with_cilium(site: &Site) -> Result<Vec<(&'static str, Vec<IpAddr>)>> {
    let lab = site.lab();
    site.create_service("one", &json!({"spec": {"selector": {"app": "one"}}}))?;
    for (name, port) in [("shared-a", 80), ("shared-b", 81)] {
        let patch = json!({
            "metadata": {"annotations": {"lbipam.cilium.io/sharing-key": "old"}},
            "spec": {"ports": [{"port": port, "targetPort": 8080}]},
        });
        site.create_service(name, &patch)?;
    }
    let mut services = Vec::new();
    for name in SERVICES
        .map(|(name, _)| name)
        .into_iter()
        .chain(["one", "shared-a", "shared-b"])
    {
        services.push((name, lab.wait_cilium_addresses(name).await?));
    }
    let shared = lab.wait_addresses("shared-a", 2).await?;
    ensure!(
        shared == lab.wait_addresses("shared-b", 2).await?,
        "Cilium did not share {shared:?}"
    );
    lab.create_cilium_announcements("lan")?;
    let holder = lab.cilium_lease_holder("one").await?;
    site.run_one_pod(if holder == "n1" { "n2" } else { "n1" })?;
    site.wait_served().await?;
    Ok(services)
}

/// Describes the connections that no longer reach their pod.
async fn resume(idle: Vec<(Session, Answer)>) -> Vec<String> {
    let count = idle.len();
    let requests = idle.into_iter().map(async |(mut session, before)| {
        match timeout(PATIENCE, session.exchange(1)).await {
            Ok(Ok(after)) if after == before => None,
            after => Some(format!(
                "an idle connection had {before:?}, and then {after:?}: {session:?}"
            )),
        }
    });
    let broken = Vec::from_iter(futures::future::join_all(requests).await.into_iter().flatten());
    println!("  {} of {count} idle connections broke", broken.len());
    broken
}

impl Report {
    pub(super) fn check(&self) -> Result<()> {
        ensure!(self.problems.is_empty(), "{}", self.problems.join("\n"));
        check_unharmed(&self.outcomes)
    }
}
