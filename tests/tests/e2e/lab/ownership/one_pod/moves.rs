//! Events in which a needless move would break connections, or a needless wait would delay new ones.

use anyhow::{Result, ensure};
use ferrolb_tests::lab::{Lab, VIPS, WEB, as_soon_as, eventually};
use ferrolb_tests::one_pod::{Client, start_lab};
use ferrolb_tests::timeouts::{FAILOVER, REACTION, SETTLING};
use futures::future::try_join_all;
use serde_json::json;

use crate::plugin::Plugin;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The only pod and both addresses are on `n1`.
async fn start(nodes: &[&str], has_datapath: bool) -> Result<Lab> {
    let lab = start_lab(nodes, has_datapath, None).await?;
    lab.run_app(WEB, &["n1"]).await?;
    lab.create_load_balancer(WEB, json!({})).await?;
    for vip in VIPS {
        eventually(REACTION, "the address is with its pod", async || {
            let owned = lab.owned(vip).await?;
            ensure!(owned.node == "n1", "{owned:?}");
            Ok(())
        })
        .await?;
    }
    if has_datapath {
        lab.kubectl(["wait", "service", WEB, "--for=condition=ferrolb.io/Datapath"])?;
    }
    Ok(lab)
}

async fn connect<'a>(lab: &'a Lab, node: &str) -> Result<Client<'a>> {
    Client::connect(lab, lab.remote_host()?, &VIPS, node).await
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_readiness_blip_keeps_connections_without_the_datapath() -> Result<()> {
        fail_readiness_after_a_rolling_update(false).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_readiness_blip_keeps_connections_with_the_datapath() -> Result<()> {
        fail_readiness_after_a_rolling_update(true).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_graceful_shutdown_keeps_connections_without_the_datapath() -> Result<()> {
        shut_down_gracefully(false).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_graceful_shutdown_keeps_connections_with_the_datapath() -> Result<()> {
        shut_down_gracefully(true).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_selector_switch_keeps_connections_without_the_datapath() -> Result<()> {
        switch_selector(false).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_selector_switch_keeps_connections_with_the_datapath() -> Result<()> {
        switch_selector(true).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn explain_says_why_an_address_waits() -> Result<()> {
        let lab = start(&NODES, false).await?;
        let shows = async |node: &str, reason: &str, has_deadline: bool| {
            eventually(SETTLING, reason, async || {
                let report = tokio::task::block_in_place(|| Plugin::of(&lab).json("explain web"))?;
                let wait = &report["addresses"][0]["wait"];
                ensure!(wait["node"] == node && wait["reason"] == reason, "{report}");
                ensure!(wait["until"].is_string() == has_deadline, "{wait}");
                Ok(())
            })
            .await
        };
        lab.node("n1")?.cut_management()?;
        lab.block_port("n1")?;
        shows("n1", "PodsNodeSilent", true).await?;
        lab.heal_lan()?;
        lab.node("n1")?.restore_management()?;
        lab.run_app(WEB, &["n2"]).await?;
        lab.terminate_app(WEB, "n1").await?;
        shows("n2", "OpenConnections", false).await
    }

    /// As in a rollout with `maxUnavailable: 2`. The speaker of the pod's node returns last.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_restart_of_two_speakers_keeps_connections() -> Result<()> {
        let lab = start(&NODES, false).await?;
        let client = connect(&lab, "n1").await?;
        let (n1, n2) = (lab.node("n1")?, lab.node("n2")?);
        tokio::try_join!(n1.term_speaker(), n2.term_speaker())?;
        n2.start_speaker()?;
        client.stays_connected(4).await?;
        n1.start_speaker()?;
        n1.wait_speaker_ready().await?;
        client.finish("n1").await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_router_restart_moves_no_address() -> Result<()> {
        restart_router(&NODES, &[&["n3"], &["n1", "n2"]]).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_router_restart_moves_no_address_to_a_static_route() -> Result<()> {
        restart_router(&["n1", "n2"], &[&[], &["n1"]]).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn starting_speakers_do_not_wait_for_a_node_without_the_interface() -> Result<()> {
        let lab = start(&NODES, false).await?;
        let patch = r#"[{"op": "add", "path": "/spec/layer2/0/interfaces", "value": ["eth0"]}]"#;
        lab.kubectl(["patch", "addresspool", "lan", "--type=json", "--patch", patch])?;
        lab.node("n1")?.netns()?.ip(&["link set eth0 name eth9"])?;
        for vip in VIPS {
            lab.wait_moved_from(vip, "n1").await?;
            lab.wait_served(vip).await?;
        }
        for node in lab.nodes() {
            node.term_speaker().await?;
        }
        let client = lab.client_host()?;
        client.netns().ip(&["neigh flush dev eth0"])?;
        for node in lab.nodes() {
            node.start_speaker()?;
        }
        let request = || try_join_all(VIPS.map(|vip| client.http_get(vip, 80)));
        as_soon_as(FAILOVER, "a new client is served", request).await?;
        Ok(())
    }
}

async fn fail_readiness_after_a_rolling_update(has_datapath: bool) -> Result<()> {
    let lab = start(&NODES, has_datapath).await?;
    lab.run_app(WEB, &["n2"]).await?;
    lab.wait_endpoints(WEB, "n2", |it| it.ready == Some(true)).await?;
    lab.terminate_app(WEB, "n1").await?;
    let client = connect(&lab, "n2").await?;
    lab.stop_app(WEB, "n1").await?;
    client.stays_connected(2).await?;

    lab.set_app_ready(WEB, "n2", false).await?;
    client.stays_connected(4).await?;
    lab.set_app_ready(WEB, "n2", true).await?;
    client.finish("n2").await
}

async fn shut_down_gracefully(has_datapath: bool) -> Result<()> {
    let lab = start(&NODES, has_datapath).await?;
    let client = connect(&lab, "n1").await?;
    lab.terminate_app(WEB, "n1").await?;
    lab.set_app_ready(WEB, "n1", false).await?;
    lab.run_app(WEB, &["n2"]).await?;
    client.finish("n2").await
}

async fn switch_selector(has_datapath: bool) -> Result<()> {
    let lab = start(&NODES, has_datapath).await?;
    lab.run_app("green", &["n2"]).await?;
    let client = connect(&lab, "n1").await?;
    lab.patch_service(WEB, &json!({"spec": {"selector": {"app": "green"}}}))
        .await?;
    client.finish("n2").await
}

/// The groups lose their advertised IPv6 default routes for 3 s and 8 s. Other nodes have a static route.
async fn restart_router(nodes: &[&str], groups: &[&[&str]; 2]) -> Result<()> {
    let lab = start(nodes, false).await?;
    let route = |verb: &str, names: &[&str]| {
        let command = format!("route {verb} default via 2001:db8::1 proto ra expires 1800");
        names
            .iter()
            .try_for_each(|name| lab.node(name)?.netns()?.ip(&[&command]))
    };
    route("replace", &groups.concat())?;
    let client = Client::connect(&lab, lab.client_host()?, &VIPS, "n1").await?;
    let before = lab.wait_owned(VIPS[1]).await?;
    route("del", &groups.concat())?;
    for (seconds, group) in [3, 5].into_iter().zip(groups) {
        client.stays_connected(seconds).await?;
        route("add", group)?;
    }
    client.finish("n1").await?;
    let after = lab.wait_owned(VIPS[1]).await?;
    ensure!(after == before, "{before:?} became {after:?}");
    Ok(())
}
