//! `cargo xtask install` and `dist`, with a real registry and nodes that have no FerroLB image.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::registry::Registry;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::SETTLING;
use serde_json::json;

use super::fixtures;
use crate::shell;

mod dist;

const POOL: &str = "192.0.2.200-192.0.2.240";

#[tokio::test(flavor = "multi_thread")]
async fn the_readmes_command_gives_an_empty_cluster_an_external_ip() -> Result<()> {
    let user = User::start(2).await?;
    let readme = chart::readme()?;
    let install = readme
        .lines()
        .find(|line| line.starts_with("cargo xtask install "))
        .context("no install command")?;
    let install = install
        .replace("registry.example.org", &user.registry.address)
        .replace("192.168.1.", "192.0.2.");

    for (command, message) in [
        (format!("PATH=/nonexistent; {install}"), "helm is not in the PATH"),
        (install.replace(POOL, "192.0.2.200-240"), "Write a range in full"),
        (install.replace(POOL, "192.0.2.0/24"), "192.0.2.11 of node n1"),
        // Nothing listens in a new network namespace.
        (
            format!("wrapper='unshare --net'; {install}"),
            "cannot reach the container registry",
        ),
        (format!("{install} --set logFormat=xml"), "logFormat"),
    ] {
        user.is_refused(&command, message)?;
    }
    let objects = user.run("kubectl get namespaces,crds,clusterroles -o name")?;
    ensure!(!objects.contains("ferrolb"), "{objects}");

    let printed = user.run(&install)?;
    ensure!(printed.contains("kubectl expose"), "{printed}");
    user.serve().await?;
    user.wait_datapath("Direct").await?;
    user.is_refused(&install.replace(".240", ".210"), "the pool home exists")?;

    // Another run keeps the pool and the values.
    let upgrade = "cargo xtask install --registry ${REGISTRY/127.0.0.1/localhost} --pull-from $REGISTRY";
    user.run(upgrade)?;
    user.run("kubectl annotate service web ferrolb.io/datapath=false")?;
    user.wait_datapath("Disabled").await?;
    user.run(&format!("{upgrade} --set datapath.enabled=false"))?;
    user.wait_datapath("").await?;
    fixtures::wait_served(&user.lab, &user.lab.wait_addresses("web", 1).await?).await
}

/// A shell outside the checkout, in which `cargo xtask` packs the binaries under test instead of building them.
struct User {
    registry: Registry,
    lab: Lab,
}

impl User {
    async fn start(nodes: u8) -> Result<Self> {
        let lab = Lab::builder()
            .pod_nodes(nodes)
            .keep_nodes_ready()
            .without_product_images()
            .start()
            .await?;
        let user = Self {
            registry: lab.start_registry().await?,
            lab,
        };
        let artifacts = user.lab.artifacts();
        let binaries =
            [artifacts.controller(), artifacts.speaker(), artifacts.proxy()].map(|path| format!("{path:?}"));
        user.run(&format!(
            r#"mkdir $ARCH; ln -s {} "$BUILT/kubectl-ferrolb" $ARCH"#,
            binaries.join(" ")
        ))?;
        Ok(user)
    }

    fn run(&self, command: &str) -> Result<String> {
        let (home, tools) = (self.lab.home().path("user"), self.lab.artifacts().tools());
        let built = Path::new(env!("CARGO_BIN_EXE_ferrolb-lab")).with_file_name("");
        let (kubeconfig, xtask) = (self.lab.kubeconfig(), chart::source().join("xtask"));
        let setup = format!(
            r#"mkdir -p {home:?}; cd {home:?}
            export HOME=$PWD CARGO_TARGET_DIR=$PWD PATH={tools:?}:$PATH KUBECONFIG={kubeconfig:?} CARGO_MANIFEST_DIR={xtask:?}
            BUILT={built:?} REGISTRY={}/ferrolb ARCH=$(dpkg --print-architecture)
            cargo() {{ shift; $wrapper "$BUILT/xtask" "$@" --binaries .; }}"#,
            self.registry.address
        );
        shell::run(&[&setup, command], "")
    }

    fn is_refused(&self, command: &str, message: &str) -> Result<()> {
        let printed = self.run(&format!("! ({command}) 2>&1"))?;
        ensure!(printed.contains(message), "{command} printed {printed}");
        Ok(())
    }

    async fn serve(&self) -> Result<()> {
        fixtures::run_web(&self.lab, &["n1", "n2"])?;
        self.lab
            .create_load_balancer("web", json!({"ipFamilyPolicy": "SingleStack"}))
            .await?;
        fixtures::wait_served(&self.lab, &self.lab.wait_addresses("web", 1).await?).await
    }

    async fn wait_datapath(&self, reason: &str) -> Result<()> {
        let path = r#"-o=jsonpath={.status.conditions[?(@.type=="ferrolb.io/Datapath")].reason}"#;
        eventually(
            SETTLING,
            &format!("the datapath's reason is {reason:?}"),
            async || {
                let found = self.lab.kubectl(["get", "service", "web", path])?;
                ensure!(found == reason, "it is {found:?}");
                Ok(())
            },
        )
        .await
    }
}
