//! FerroLB beside real Cilium, which replaces kube-proxy. Only `cargo xtask test --cilium` runs these tests.
//!
//! Cilium needs minutes to start, so each of its modes has one cluster. Cilium's own load balancer serves the Services
//! at first, then `setup`'s steps run as printed, and then the mode's steps. A failed step does not stop the others.
//! `FERROLB_ROW` selects the steps whose name contains one of its texts, which semicolons separate.

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::cilium::Mode;
use ferrolb_tests::lab::clock;

use self::site::Site;

mod annotations;
mod bystanders;
mod confinement;
mod conflicts;
mod cut_over;
mod failover;
mod modes;
mod policies;
mod proxy_failures;
mod site;
mod updates;

const DEFAULT: &[Step] = &[
    Step::Confinement,
    Step::CutOver,
    Step::Failover,
    Step::Moves,
    Step::DeniedClients,
    Step::PolicyWithSnat,
    Step::PodsAndNodes,
    Step::Gateways,
    Step::FallbackByClient,
    Step::SharingKey,
    Step::AddressAnnotation,
    Step::AnnouncementPolicy,
    Step::DisabledPool,
    Step::AgentRestart,
    Step::Rollout,
    Step::FlushedRules,
    Step::HungProxies,
    Step::DeadProxies,
    // Nothing works after it.
    Step::Uninstall,
];

const BPF_HOST_ROUTING: &[Step] = &[
    Step::CutOver,
    Step::Failover,
    Step::DeniedClients,
    Step::AgentAway,
];

const LEGACY_HOST_ROUTING: &[Step] = &[
    Step::CutOver,
    Step::Failover,
    Step::Moves,
    Step::DeniedClients,
    Step::PodsAndNodes,
    Step::Xdp,
    Step::HostRoutingChange,
    // It leaves Cilium in another mode.
    Step::UntrackedPods,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    AddressAnnotation,
    AgentAway,
    AgentRestart,
    AnnouncementPolicy,
    Confinement,
    CutOver,
    DeadProxies,
    DeniedClients,
    DisabledPool,
    Failover,
    FallbackByClient,
    FlushedRules,
    Gateways,
    HostRoutingChange,
    HungProxies,
    Moves,
    PodsAndNodes,
    PolicyWithSnat,
    Rollout,
    SharingKey,
    Uninstall,
    UntrackedPods,
    Xdp,
}

#[tokio::test(flavor = "multi_thread")]
async fn default_mode() -> Result<()> {
    run(Mode::Default, DEFAULT).await
}

#[tokio::test(flavor = "multi_thread")]
async fn bpf_host_routing() -> Result<()> {
    run(Mode::BpfHostRouting, BPF_HOST_ROUTING).await
}

#[tokio::test(flavor = "multi_thread")]
async fn legacy_host_routing() -> Result<()> {
    run(Mode::LegacyHostRouting, LEGACY_HOST_ROUTING).await
}

async fn run(mode: Mode, steps: &[Step]) -> Result<()> {
    let steps = select(steps)?;
    if steps.is_empty() {
        println!("FERROLB_ROW selects no step of this mode");
        return Ok(());
    }
    let started = clock::now();
    let machine = confinement::Machine::read()?;
    let site = Site::start(mode).await?;
    println!("Cilium serves after {:.0?}", started.elapsed());
    let cut_over = cut_over::follow_setup(&site).await;
    let cut_over = cut_over.inspect_err(|_| site.save_state("setup"))?;

    let mut failures = Vec::new();
    for step in steps {
        println!("{step:?}, after {:.0?}", started.elapsed());
        let result = async {
            site.restore().await.context("before the step")?;
            Box::pin(step.run(&site, &machine, &cut_over)).await
        };
        if let Err(error) = result.await {
            println!("{step:?} failed: {error:#}");
            site.save_state(&format!("{step:?}"));
            failures.push(format!("{step:?}: {error:#}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
    Ok(())
}

fn select(steps: &[Step]) -> Result<Vec<Step>> {
    let filter = std::env::var("FERROLB_ROW").unwrap_or_default();
    let all = [DEFAULT, BPF_HOST_ROUTING, LEGACY_HOST_ROUTING].concat();
    let matches = |step: &Step, text: &str| format!("{step:?}").contains(text);
    for text in filter.split(';') {
        let is_known = all.iter().any(|step| matches(step, text));
        ensure!(
            is_known,
            "FERROLB_ROW has {text:?}, which matches none of {all:?}"
        );
    }
    let is_selected = |step: &Step| filter.split(';').any(|text| matches(step, text));
    Ok(steps.iter().copied().filter(is_selected).collect())
}

impl Step {
    async fn run(
        self,
        site: &Site,
        machine: &confinement::Machine,
        cut_over: &cut_over::Report,
    ) -> Result<()> {
        match self {
            Self::AddressAnnotation => annotations::an_edit_moves_the_address(site).await,
            Self::AgentAway => updates::an_absent_agent_moves_no_address(site).await,
            Self::AgentRestart => updates::restarting_the_agents_breaks_nothing(site).await,
            Self::AnnouncementPolicy => conflicts::doctor_names_an_announcement_policy(site).await,
            Self::Confinement => machine.is_unchanged(site).await,
            Self::CutOver => cut_over.check(),
            Self::DeadProxies => proxy_failures::cilium_replaces_dead_proxies(site).await,
            Self::DeniedClients => policies::a_denied_client_is_denied_on_every_path(site).await,
            Self::DisabledPool => conflicts::doctor_names_a_disabled_pool(site).await,
            Self::Failover => failover::clients_recover_from_the_owners_death(site).await,
            Self::FallbackByClient => bystanders::only_a_blocked_client_falls_back(site).await,
            Self::FlushedRules => proxy_failures::clients_are_served_without_the_rules(site).await,
            Self::Gateways => bystanders::services_without_pods_stay_with_cilium(site).await,
            Self::HostRoutingChange => modes::the_datapath_follows_the_host_routing(site).await,
            Self::HungProxies => proxy_failures::cilium_replaces_hung_proxies(site).await,
            Self::Moves => failover::moves_break_nothing(site).await,
            Self::PodsAndNodes => bystanders::pods_nodes_and_node_ports_are_served(site).await,
            Self::PolicyWithSnat => policies::doctor_names_a_policy_that_snat_defeats(site).await,
            Self::Rollout => updates::a_rollout_breaks_nothing(site).await,
            Self::SharingKey => annotations::new_services_share_an_address(site).await,
            Self::Uninstall => proxy_failures::cilium_serves_after_the_uninstallation(site).await,
            Self::UntrackedPods => modes::untracked_pods_stay_with_cilium(site).await,
            Self::Xdp => modes::clients_stay_with_cilium_behind_xdp(site).await,
        }
    }
}
