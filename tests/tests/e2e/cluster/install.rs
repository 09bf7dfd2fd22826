//! `cargo xtask install`, `push`, `dist` and `rehearse`, with nodes that have no FerroLB image.

use std::path::Path;

use anyhow::{Result, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::registry::Registry;
use ferrolb_tests::lab::ssh::Ssh;
use ferrolb_tests::lab::{Lab, LabBuilder, eventually};
use ferrolb_tests::timeouts::SETTLING;
use serde_json::json;

use super::fixtures;
use crate::shell;

mod dist;
mod failover;
mod push;
mod registry;
mod release;
mod setup;
mod ssh;
mod unattended;

const POOL: &str = "192.0.2.200-192.0.2.240";

/// A shell outside the checkout, in which `cargo xtask` packs the binaries under test instead of building them.
pub(crate) struct User {
    registry: Option<Registry>,
    pub(crate) ssh: Option<Ssh>,
    pub(crate) lab: Lab,
}

impl User {
    /// A cluster with a registry.
    async fn start(nodes: u8) -> Result<Self> {
        let mut user = Self::start_cluster(nodes).await?;
        user.registry = Some(user.lab.start_registry().await?);
        Ok(user)
    }

    async fn start_with_ssh(nodes: u8) -> Result<Self> {
        let mut user = Self::start_cluster(nodes).await?;
        user.ssh = Some(user.lab.start_ssh().await?);
        Ok(user)
    }

    async fn start_cluster(nodes: u8) -> Result<Self> {
        Self::with(Lab::builder().pod_nodes(nodes).keep_nodes_ready()).await
    }

    pub(crate) async fn with(lab: LabBuilder) -> Result<Self> {
        let lab = lab.without_product_images().start().await?;
        let user = Self {
            registry: None,
            ssh: None,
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

    pub(crate) fn run(&self, command: &str) -> Result<String> {
        let (home, tools) = (self.lab.home().path("user"), self.lab.artifacts().tools());
        let built = Path::new(env!("CARGO_BIN_EXE_ferrolb-lab")).with_file_name("");
        let (kubeconfig, xtask) = (self.lab.kubeconfig(), chart::source().join("xtask"));
        let registry = self
            .registry
            .iter()
            .map(|registry| format!("REGISTRY={}/ferrolb", registry.address));
        let ssh = self
            .ssh
            .iter()
            .map(|ssh| format!("SSH={:?}; PATH=$SSH:$PATH", ssh.directory));
        let (registry, ssh) = (String::from_iter(registry), String::from_iter(ssh));
        let setup = format!(
            r#"mkdir -p {home:?}; cd {home:?}
            export HOME=$PWD CARGO_TARGET_DIR=$PWD PATH={tools:?}:$PATH KUBECONFIG={kubeconfig:?} CARGO_MANIFEST_DIR={xtask:?}
            {registry}
            {ssh}
            BUILT={built:?} ARCH=$(dpkg --print-architecture)
            cargo() {{ shift; $wrapper "$BUILT/xtask" "$@" --binaries .; }}"#
        );
        shell::run(&[&setup, command], "")
    }

    fn is_refused(&self, command: &str, message: &str) -> Result<()> {
        let printed = self.run(&format!("! ({command}) 2>&1"))?;
        ensure!(printed.contains(message), "{command} printed {printed}");
        Ok(())
    }

    fn is_not_installed(&self) -> Result<()> {
        let objects = self.run("kubectl get namespaces,crds,clusterroles -o name")?;
        ensure!(!objects.contains("ferrolb"), "{objects}");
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
