//! Holds connections through an upgrade and its rollback, in which each new pod starts beside the old one.

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::Lab;
use ferrolb_tests::one_pod::Client;
use ferrolb_tests::release::Release;
use ferrolb_tests::survival::{Held, Protocol};
use ferrolb_tests::timeouts::FAILOVER;

use super::check;
use super::rollout::{self, Version};
use crate::cluster::fixtures;

/// The default of a published release. The chart does not choose it for the lab's images, whose tag is a commit.
const SURGE: &str = r#"updateStrategy={"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}"#;

/// Longer than a pod that fails after its standby can still count as Ready.
const OBSERVED_SECONDS: u64 = 10;

/// Upgrades from the newest release and rolls back. A one-pod Service must keep its connections, and with the
/// datapath, so must a Service with several pods.
pub(super) async fn upgrade_and_roll_back(has_datapath: bool) -> Result<()> {
    let release = Release::all().last().context("no release")?;
    let lab = Lab::builder().pod_nodes(3).default_node_timers().start().await?;
    let datapath = format!("--set=datapath.enabled={has_datapath}");
    let speaker_surge = format!("--set-json=speaker.{SURGE}");
    let proxy_surge = format!("--set-json=datapath.{SURGE}");
    rollout::install(&lab, &release, &[&datapath, &speaker_surge, &proxy_surge])?;

    fixtures::run_web(&lab, &["n1", "n2", "n3"])?;
    lab.create_load_balancer("web", serde_json::json!({})).await?;
    let web = lab.wait_addresses("web", 2).await?;
    fixtures::wait_served(&lab, &web).await?;
    let one_pod = fixtures::serve_one_pod(&lab, "n2").await?;
    let vips = [web.as_slice(), one_pod.as_slice()].concat();
    check(&lab, &vips, Version::Old, [Version::Old; 3]).await?;

    let steered = if has_datapath {
        let direct = r#"--for=jsonpath={.status.conditions[?(@.type=="ferrolb.io/Datapath")].reason}=Direct"#;
        lab.kubectl(["wait", "service/web", "service/n2", direct, "--timeout=60s"])?;
        Some(Held::open(&lab.client_host()?, &web, &[Protocol::Tcp, Protocol::Udp]).await?)
    } else {
        None
    };
    let client = Client::connect(&lab, lab.remote_host()?, &one_pod, "n2").await?;
    let nothing_is_lost = async |version: Version| -> Result<()> {
        check(&lab, &vips, version, [version; 3]).await?;
        if has_datapath {
            rollout::wait_versions(&lab, "proxy", &[version; 3]).await?;
        }
        client.stays_connected(OBSERVED_SECONDS).await?;
        if let Some(steered) = &steered {
            let lost = steered.lost(FAILOVER).await;
            ensure!(lost.is_empty(), "the datapath lost {lost:#?}");
        }
        for (name, before) in [("web", &web), ("n2", &one_pod)] {
            let now = lab.wait_addresses(name, 2).await?;
            ensure!(now == *before, "Service {name} had {before:?}, and has {now:?}");
        }
        fixtures::wait_served(&lab, &vips).await
    };

    rollout::upgrade(&lab, &[rollout::VALUES, &datapath])?;
    rollout::wait_rolled_out(&lab)?;
    nothing_is_lost(Version::New).await.context("after the upgrade")?;
    rollout::roll_back(&lab)?;
    nothing_is_lost(Version::Old).await.context("after the rollback")
}
