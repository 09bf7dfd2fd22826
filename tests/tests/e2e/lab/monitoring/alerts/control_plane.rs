//! The alerts about the control plane VIP, on three nodes of which two run an API server.

use anyhow::Result;
use ferrolb_tests::lab::ha::{HaLab, HaNode, VIP4, VIP6};

use super::monitor::{Monitor, Rules, target};

pub(super) async fn run() -> Result<()> {
    let lab = HaLab::create()?;
    let (nodes, client) = (lab.nodes(), lab.client_host());
    lab.start_etcd()?;
    lab.wait_etcd_leader().await?;
    for node in &nodes[..2] {
        node.start_api_server(&["--anonymous-auth=true".to_owned()])?;
        lab.wait_api_server(node).await?;
    }
    lab.start_programs(&["--metrics-bind=[::]:7977"])?;
    lab.wait_owner(VIP4, None).await?;
    let mut monitor = Monitor::start(lab.home(), client.netns(), Rules::ControlPlane)?;
    let pod = |node: &HaNode| {
        target(
            "control-plane",
            &node.name(),
            "",
            (node.lan().ipv4(), 7977).into(),
        )
    };
    monitor.scrape(&Vec::from_iter(nodes.iter().map(pod))).await?;

    for node in nodes {
        node.program().stop().await?;
        monitor
            .wait(&format!("up{{node={:?}}} == 0", node.name()))
            .await?;
        node.program().revive()?;
        lab.wait_owner(VIP4, None).await?;
    }
    monitor.check_quiet().await?;

    let partition = async { lab.drop_frames(&["iifname { n1, n2, n3 } oifname { n1, n2, n3 }"]) };
    monitor
        .expect(&[("ControlPlaneSplitBrain", r#"family="IPv4""#)], partition)
        .await?;

    let alerts = [
        ("ControlPlaneNotAnnounced", r#"family="IPv6""#),
        ("ControlPlaneFault", r#"reason="AddressConflict""#),
        ("ControlPlaneNoStandby", ""),
        ("ControlPlanePodDown", r#"node="n3""#),
    ];
    // Only two pods restart, without API servers, and another host has taken an address meanwhile.
    let faults = async {
        nodes.iter().try_for_each(|node| node.program().kill())?;
        lab.drop_frames(&[])?;
        client
            .netns()
            .ip(&[&format!("address add {VIP6}/64 dev eth0 nodad")])?;
        nodes[..2].iter().try_for_each(|node| {
            node.api_server().kill()?;
            node.program().revive()
        })
    };
    monitor.expect(&alerts, faults).await?;
    monitor.check_complete()
}
