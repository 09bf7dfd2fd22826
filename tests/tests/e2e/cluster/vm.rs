//! A pod node on Debian's kernel with cgroup v2.

use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::guest::Arch;
use ferrolb_tests::lab::kube_proxy::ProxyMode;
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::lab::{Lab, eventually};
use serde_json::json;

use super::fixtures;

/// An emulated CPU is about ten times slower.
const INSTALLATION: Duration = Duration::from_secs(1200);

#[tokio::test(flavor = "multi_thread")]
async fn the_chart_serves_a_pod_on_cgroup_v2() -> Result<()> {
    let builder = Lab::builder().pod_nodes(1);
    let lab = builder.guest(Arch::HOST, ProxyMode::Nftables).start().await?;
    let controllers = lab
        .node("n1")?
        .exec("cat", &["/sys/fs/cgroup/cgroup.controllers"])?;
    ensure!(controllers.contains("hugetlb"), "{controllers}");

    fixtures::deploy_web(&lab, &["n1"])?;
    let values = "--set=datapath.enabled=true,controller.replicas=1,controller.leaseDurationSeconds=30,\
                  speaker.failoverProfile=relaxed";
    lab.helm(
        chart::documented_install()?
            .into_iter()
            .chain([values.to_owned()]),
    )?;
    lab.create_pool("home", &["192.0.2.200/32"]).await?;
    lab.create_load_balancer("web", json!({"ipFamilyPolicy": "SingleStack"}))
        .await?;
    let client = lab.client_host()?;
    eventually(INSTALLATION, "the datapath delivers a request", async || {
        let served = client.http_get("192.0.2.200".parse()?, 80).await?;
        ensure!(served.client.ip() == LanHost::CLIENT.ipv4(), "{served:?}");
        Ok(())
    })
    .await
}
