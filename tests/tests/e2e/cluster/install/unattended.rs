//! Upgrades by rendered manifests from the rehearsed registry, with a node off and Kubernetes' default timers.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::{Lab, clock, eventually, throughout};
use ferrolb_tests::one_pod::Client;
use ferrolb_tests::release::{Release, record};
use ferrolb_tests::timeouts::{FAILOVER, SETTLING};
use kube::ResourceExt;

use super::release::{VERSION, publish};
use super::{User, fixtures};
use crate::cluster::upgrade::rollout::wait_rolled_out;

const BASELINE: &str = "0.6.0";
const LIVE: [&str; 2] = ["n1", "n2"];
const CHART: &str = "oci://$REGISTRY/charts/ferrolb --plain-http";
const SLOW_PULL: Duration = Duration::from_secs(30);

/// A client repeats an unanswered ARP request or SYN after this time.
const RETRANSMISSION: Duration = Duration::from_secs(1);

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn upgrades_finish_with_the_datapath() -> Result<()> {
        run(&["speaker", "proxy"]).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn upgrades_finish_without_the_datapath() -> Result<()> {
        run(&["speaker"]).await
    }
}

async fn run(components: &[&str]) -> Result<()> {
    let mut user = User::with(Lab::builder().pod_nodes(3).default_node_timers()).await?;
    user.registry = Some(user.lab.start_registry().await?);
    publish(&user)?;
    let (lab, mut site) = (
        &user.lab,
        Site {
            user: &user,
            components,
            vips: Vec::new(),
        },
    );
    let release = Release::all()
        .find(|it| it.name == BASELINE)
        .context("no baseline")?;
    record::load_images(lab, &release)?;
    let old = lab.artifacts().release(&release)?.join("source/charts/ferrolb");
    let old = format!("{old:?} --set-string image.tag={}", release.commit);
    user.run("kubectl create namespace ferrolb-system")?;
    site.apply(&old)?;
    wait_rolled_out(lab)?;
    lab.create_pool("home", &[super::POOL, "2001:db8::200/120"])
        .await?;
    for node in LIVE {
        site.vips.push(fixtures::serve_one_pod(lab, node).await?);
    }
    let mut clients = Vec::new();
    for (vips, node) in site.vips.iter().zip(LIVE) {
        clients.push(Client::connect(lab, lab.remote_host()?, vips, node).await?);
    }
    let still_connected = async |step: &'static str| {
        for client in &clients {
            client.stays_connected(1).await.context(step)?;
        }
        anyhow::Ok(())
    };

    // The rollout starts before Kubernetes notices.
    lab.node("n3")?.power_off().await?;
    site.upgrade_slowly().await?;
    still_connected("the upgrade").await?;
    site.break_and_revert("--set image.tag=0.99.0", "ImagePull")
        .await?;
    site.break_and_revert("--set speaker.extraArgs={--unknown}", "CrashLoopBackOff")
        .await?;
    let before = site.serving().await?;
    site.apply(&format!("{CHART} --set speaker.adminPort=7991"))?;
    println!(
        "cached image: new clients waited up to {:?}",
        site.watch_rollout(&before).await?
    );
    still_connected("new ports").await?;

    site.upgrade_returning_node().await?;
    // A lab node loses its images with its power.
    record::load_images(lab, &release)?;
    site.apply(&old)?;
    wait_rolled_out(lab)?;
    site.new_clients().await?;
    still_connected("the rollback").await
}

/// By component and live node, the name of the oldest pod, if it is Ready and not terminating.
type Serving = BTreeMap<(String, &'static str), String>;

struct Site<'a> {
    user: &'a User,
    components: &'a [&'a str],
    /// Of the Service whose only pod is on each live node.
    vips: Vec<Vec<IpAddr>>,
}

impl Site<'_> {
    fn apply(&self, chart: &str) -> Result<()> {
        let datapath = self.components.contains(&"proxy");
        self.user.run(&format!(
            "helm template ferrolb {chart} -n ferrolb-system --include-crds --kube-version 1.31.0 \
               --set datapath.enabled={datapath} | sed -n '/^---/,$p' > ferrolb.yaml
             kubectl apply --server-side -f ferrolb.yaml"
        ))?;
        Ok(())
    }

    async fn upgrade_slowly(&self) -> Result<()> {
        let registry = &self.user.registry.as_ref().context("no registry")?.server;
        let before = self.serving().await?;
        registry.freeze()?;
        self.apply(&format!("dist/ferrolb-{VERSION}.tgz"))?;
        eventually(
            SETTLING * 2,
            "a live node pulls the speaker's image",
            async || {
                let pulls = self
                    .user
                    .run("kubectl -n ferrolb-system get events --field-selector=reason=Pulling")?;
                ensure!(pulls.contains("ferrolb-speaker"), "{pulls}");
                Ok(())
            },
        )
        .await?;
        self.is_undisturbed(&before, SLOW_PULL).await?;
        registry.thaw()?;
        println!(
            "slow pull: new clients waited up to {:?}",
            self.watch_rollout(&before).await?
        );
        self.wait_pending(0).await
    }

    async fn break_and_revert(&self, values: &str, state: &str) -> Result<()> {
        let before = self.serving().await?;
        self.apply(&format!("{CHART} {values}"))?;
        eventually(SETTLING, "doctor reports the stall", async || {
            let printed = self
                .user
                .run(r#""$BUILT/kubectl-ferrolb" doctor -o json || true"#)?;
            let mut lines = printed.lines();
            ensure!(
                lines.any(|it| it.contains("rollout waits for ferrolb-speaker") && it.contains(state)),
                "{printed}"
            );
            Ok(())
        })
        .await?;
        self.wait_pending(LIVE.len()).await?;
        self.is_undisturbed(&before, Duration::from_secs(15)).await?;
        self.apply(CHART)?;
        self.wait_pending(0).await
    }

    async fn upgrade_returning_node(&self) -> Result<()> {
        let User { lab, registry, .. } = self.user;
        let node = lab.node("n3")?;
        node.boot()?;
        registry
            .as_ref()
            .context("no registry")?
            .connect(lab, node)
            .await?;
        wait_rolled_out(lab)?;
        let images = self.user.run(
            "kubectl -n ferrolb-system get pods --field-selector=spec.nodeName=n3 \
               -l app.kubernetes.io/component!=controller -o=jsonpath={..spec.containers[0].image}",
        )?;
        ensure!(
            images.split(' ').all(|it| it.ends_with(VERSION)),
            "n3 runs {images}"
        );
        Ok(())
    }

    async fn is_undisturbed(&self, before: &Serving, period: Duration) -> Result<()> {
        throughout(period, "the old pods serve", async || {
            let (now, delay) = (self.serving().await?, self.new_clients().await?);
            ensure!(now == *before, "{before:?} became {now:?}");
            ensure!(delay < RETRANSMISSION, "a new client waited {delay:?}");
            Ok(())
        })
        .await
    }

    /// Waits until the speakers are replaced one at a time, and all workloads are done on the live nodes. Returns the
    /// longest delay of a new client.
    async fn watch_rollout(&self, before: &Serving) -> Result<Duration> {
        let (started, mut longest) = (clock::now(), Duration::ZERO);
        loop {
            longest = longest.max(self.new_clients().await?);
            let now = self.serving().await?;
            for component in self.components {
                ensure!(now.keys().any(|(it, _)| it == component), "no {component} serves");
            }
            let mut speakers = now.iter().filter(|((component, _), _)| component == "speaker");
            if now.len() == before.len()
                && speakers.all(|(key, pod)| before[key] != *pod)
                && self
                    .pending()
                    .await
                    .is_ok_and(|it| it.len() == 3 && it.iter().all(|line| line.ends_with(" 0")))
                && self.serving().await?.len() == before.len()
            {
                println!("the rollout took {:?}", started.elapsed());
                return Ok(longest);
            }
            ensure!(started.elapsed() < SETTLING * 3, "the rollout stalls at {now:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn serving(&self) -> Result<Serving> {
        let mut serving = Serving::new();
        for component in self.components {
            let mut pods = fixtures::pods(&self.user.lab, component).await?;
            pods.sort_by_key(ResourceExt::creation_timestamp);
            for node in LIVE {
                let oldest = pods
                    .iter()
                    .find(|pod| pod.spec.as_ref().and_then(|it| it.node_name.as_deref()) == Some(node));
                let oldest =
                    oldest.filter(|pod| fixtures::is_ready(pod) && pod.metadata.deletion_timestamp.is_none());
                serving.extend(oldest.map(|pod| (((*component).to_owned(), node), pod.name_any())));
            }
        }
        Ok(serving)
    }

    /// The longest time that a client without a neighbor entry needs for a page.
    async fn new_clients(&self) -> Result<Duration> {
        let (client, mut longest) = (self.user.lab.client_host()?, Duration::ZERO);
        for vip in self.vips.iter().flatten() {
            client.forget_neighbor(*vip)?;
            let started = clock::now();
            eventually(FAILOVER, "a new client gets a page", || client.http_get(*vip, 80)).await?;
            longest = longest.max(started.elapsed());
        }
        Ok(longest)
    }

    /// The samples that the alert on stalled rollouts reads.
    async fn pending(&self) -> Result<Vec<String>> {
        let pods = fixtures::pods(&self.user.lab, "controller").await?;
        let ready = pods.into_iter().filter(fixtures::is_ready);
        let pod = ready
            .max_by_key(ResourceExt::creation_timestamp)
            .context("no controller is Ready")?;
        let page = fixtures::controller_page(&self.user.lab, &pod.name_any(), "/metrics")?;
        let samples = page
            .lines()
            .filter_map(|it| it.strip_prefix("ferrolb_controller_rollout_pending_nodes"));
        Ok(samples.map(str::to_owned).collect())
    }

    async fn wait_pending(&self, speakers: usize) -> Result<()> {
        let expected = format!(r#"{{component="speaker"}} {speakers}"#);
        eventually(SETTLING, &expected, async || {
            let samples = self.pending().await?;
            ensure!(samples.contains(&expected), "{samples:?}");
            Ok(())
        })
        .await
    }
}
