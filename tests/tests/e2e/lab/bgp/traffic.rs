//! A client behind the router keeps its connections through planned changes and a node's death.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_crds::{BGPAdvertisement, BGPPeer};
use ferrolb_tests::bgp::{self, Failover, NAME, NEXT_HOPS, Router, Software, Speakers};
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::survival::{Event, Load, Loss, Round, Scenario, Stage, outcomes};
use ferrolb_tests::timeouts::{FAILOVER, SETTLING};
use serde_json::json;

use super::{wait_announced_condition, wait_error};
use crate::plugin::{Plugin, errors};
use crate::suite::sized;

/// Light enough for a busy machine.
pub(super) const LOAD: Load = Load {
    interval: Duration::from_millis(200),
    held: 8,
    pause: Duration::from_millis(500),
};

#[tokio::test(flavor = "multi_thread")]
async fn connections_survive_behind_frr() -> Result<()> {
    survive(Software::Frr).await
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn connections_survive_behind_bird() -> Result<()> {
        survive(Software::Bird).await
    }
}

async fn survive(software: Software) -> Result<()> {
    let stage = Stage::start_routed(&[]).await?;
    stage.start_speakers().await?;
    let router = stage.start_router(software, Failover::NextHops).await?;
    stage.wait_next_hops(&router).await?;
    check_steady_state(&stage, &router).await?;

    let lab = stage.lab();
    let mut scenario = Scenario::behind(&router, &stage, Speakers::FerroLb, LOAD).await?;
    restart_the_only_node_of_a_service(&stage, &mut scenario).await?;
    scenario.drain(lab.node("n2")?).await?;
    scenario.reconfigure().await?;
    change_peers(lab, &mut scenario).await?;
    scenario.restart(lab.nodes()).await?;
    let node = scenario.busiest_node(0).await?;
    scenario.fail(node, Loss::Power, false).await?;
    scenario.restore().await?;
    // In the full suite, the outage is longer than the hold time.
    scenario
        .lose_api_server(Duration::from_secs(sized(1, 12)))
        .await?;
    check(&scenario.finish_rounds().await?)?;
    report_a_service_without_a_route(&stage).await
}

/// The sessions are up, but the advertisement does not select the node of the Service's only pod.
async fn report_a_service_without_a_route(stage: &Stage) -> Result<()> {
    let others = json!({"key": "kubernetes.io/hostname", "operator": "NotIn", "values": ["n1"]});
    let without_n1 = json!({"nodeSelectors": [{"matchExpressions": [others]}]});
    for (spec, expected) in [(without_n1, Some("NoLocalEndpoint")), (json!({}), None)] {
        stage.lab().put::<BGPAdvertisement>(NAME, spec).await?;
        wait_announced_condition(stage.lab(), "solo", expected).await?;
    }
    Ok(())
}

async fn check_steady_state(stage: &Stage, router: &Router) -> Result<()> {
    let (lab, n1) = (stage.lab(), BTreeSet::from(["n1".to_owned()]));
    router.wait_advertisers(lab, &stage.solo_vips(), &n1).await?;
    for vip in stage.vips() {
        let owner = lab.owner(vip).await?;
        ensure!(owner.is_none(), "{vip} is not in layer 2, but {owner:?} owns it");
    }
    for next_hop in NEXT_HOPS {
        lab.oracle()?.expect(next_hop.parse()?);
    }
    eventually(SETTLING, "doctor finds no error", async || {
        let report = Plugin::of(lab).json("doctor")?;
        ensure!(errors(&report).is_empty(), "{report:#}");
        Ok(())
    })
    .await
}

/// No other node advertises the Service, so the router must keep the stopped speaker's routes.
async fn restart_the_only_node_of_a_service(stage: &Stage, scenario: &mut Scenario<'_>) -> Result<()> {
    let restart = scenario.restart_speaker(stage.lab().node("n1")?);
    check_lossless(stage, &stage.solo_vips(), "restart of the only node", restart).await
}

/// No connection to these VIPs fails during a change.
pub(super) async fn check_lossless(
    stage: &Stage,
    vips: &[IpAddr],
    name: &str,
    change: impl Future<Output = Result<()>>,
) -> Result<()> {
    let traffic = stage.traffic(vips, LOAD).await?;
    let event = Event::planned(name);
    change.await?;
    traffic.settle().await?;
    for outcome in outcomes(&[event], &traffic.stop().await?) {
        ensure!(
            outcome.attempts > 0 && outcome.damage().is_empty(),
            "{outcome:#?}"
        );
    }
    Ok(())
}

/// Adds a next hop and a peer that refuses. Neither concerns the existing sessions.
async fn change_peers(lab: &Lab, scenario: &mut Scenario<'_>) -> Result<()> {
    const SPARE: &str = "192.0.2.54";
    scenario.begin("change of peers");
    let (mut router, mut other) = (bgp::peer(), bgp::peer());
    router["nextHops"] = json!([&NEXT_HOPS[..], &[SPARE]].concat());
    other["address"] = json!(LanHost::CLIENT.ipv4());
    lab.put::<BGPPeer>(NAME, router).await?;
    lab.put::<BGPPeer>("other", other).await?;
    for node in lab.nodes() {
        wait_error(lab, &node.name(), "other", "ConnectionRefused").await?;
    }
    let client = lab.client_host()?;
    eventually(SETTLING, "a node answers for the new next hop", async || {
        client.ask_for(SPARE.parse()?)?;
        ensure!(client.neighbor(SPARE.parse()?)?.is_some(), "no reply");
        Ok(())
    })
    .await?;
    lab.remove::<BGPPeer>("other").await?;
    scenario.end(&[]).await
}

pub(super) fn check(rounds: &[Round]) -> Result<()> {
    let damage: Vec<_> = rounds.iter().flat_map(Round::damage).collect();
    ensure!(damage.is_empty(), "{damage:#?}");
    for round in rounds {
        let name = &round.event.name;
        ensure!(
            round.outcomes.iter().any(|outcome| outcome.kept > 0),
            "{name}: no connection was held"
        );
        // The router's hold timer cannot end sooner than 6 s after a death.
        let outage = round.outage();
        ensure!(outage < FAILOVER, "{name}: new connections failed for {outage:?}");
    }
    Ok(())
}
