//! Restarts of Cilium and of FerroLB break no connection.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::cilium::{NAMESPACE, NO_AGENT};
use ferrolb_tests::lab::{eventually, throughout};
use ferrolb_tests::survival::Flow;
use ferrolb_tests::timeouts::SETTLING;
use serde_json::json;

use super::policies;
use super::site::{Carrier, Clients, Site, check_unharmed};

/// Longer than the 60 s for which a failed health check is tolerated.
const ABSENCE: Duration = Duration::from_secs(90);

pub(super) async fn restarting_the_agents_breaks_nothing(site: &Site) -> Result<()> {
    let lab = site.lab();
    site.wait_carried_by(Carrier::Datapath).await?;
    let clients = Clients::start(site.flows()?, "restart of all agents").await?;
    lab.kubectl(["-n", NAMESPACE, "rollout", "restart", "daemonset/cilium"])?;
    lab.wait_cilium().await?;
    // The bypass program must still come first.
    site.check_carried_by(&lab.remote_host()?, Carrier::Datapath)
        .await?;
    check_unharmed(&clients.stop().await?)
}

/// The new value asks for masquerading, which would let every client past Cilium's policies.
pub(super) async fn a_rollout_breaks_nothing(site: &Site) -> Result<()> {
    site.wait_carried_by(Carrier::Datapath).await?;
    let clients = Clients::start(site.flows()?, "rollout").await?;
    let (chart, namespace) = (chart::directory(), chart::NAMESPACE);
    site.user.run(&format!(
        "helm upgrade ferrolb {chart:?} -n {namespace} --reuse-values --set datapath.masquerade=true
        kubectl -n {namespace} rollout restart daemonset/ferrolb-speaker deployment/ferrolb-controller
        kubectl -n {namespace} rollout status daemonsets,deployments --timeout=3m"
    ))?;
    site.check_carried_by(&site.lab().remote_host()?, Carrier::Datapath)
        .await?;
    check_unharmed(&clients.stop().await?)?;
    policies::check_new_denied_client(site)
        .await
        .context("with datapath.masquerade")
}

/// Cilium forwards without its agent, although the health check that `setup` configures fails.
pub(super) async fn an_absent_agent_moves_no_address(site: &Site) -> Result<()> {
    let lab = site.lab();
    site.run_one_pod("n1")?;
    site.create_service("one", &json!({"spec": {"selector": {"app": "one"}}}))?;
    let vips = lab.wait_addresses("one", 2).await?;
    let stays_on_n1 = async || {
        for vip in &vips {
            let owner = lab.owner(*vip).await?;
            ensure!(owner.as_deref() == Some("n1"), "{vip} has the owner {owner:?}");
        }
        Ok(())
    };
    eventually(SETTLING, "the addresses are with their pod", stays_on_n1).await?;
    let (host, policy, client) = (lab.remote_host()?, "Cluster with one pod", "routed");
    let flows = vips
        .iter()
        .map(|&vip| (host.clone(), Flow { vip, policy, client }));
    let clients = Clients::start(flows.collect(), "an absent agent").await?;

    lab.label_node("n1", NO_AGENT, Some("")).await?;
    eventually(SETTLING, "the agent is gone", async || {
        ensure!(lab.node("n1")?.pod_process("cilium-agent").is_err());
        Ok(())
    })
    .await?;
    throughout(ABSENCE, "the addresses stay", stays_on_n1).await?;
    check_unharmed(&clients.stop().await?)
}
