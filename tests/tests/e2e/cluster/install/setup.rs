//! The steps of `kubectl ferrolb setup` and of the README, run as printed.

use anyhow::{Context, Result, bail, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::SETTLING;
use ferrolb_tests::{chart, manual};

use super::{POOL, User};
use crate::plugin::printed_steps;

/// The lab's nodes run kube-proxy outside any pod, as k3s does, so they get k3s's annotation.
pub(super) const AS_K3S: &str =
    r#"kubectl annotate nodes --all 'k3s.io/node-args=["server","--disable","servicelb"]'"#;

/// The lab cannot pull nginx, so the test application listens on its port.
const AS_NGINX: &str = "--image=ferrolb.test/testapp:1 -- /testapp serve -http=:80";

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_printed_steps_give_a_working_service_and_a_clean_doctor() -> Result<()> {
        let user = User::start_with_ssh(2).await?;
        user.run(AS_K3S)?;
        let setup = format!("kubectl ferrolb setup --pool {POOL} 2>&1 > values.yaml");
        let steps = printed_steps(&user.run(&setup)?);
        ensure!(steps.len() == 2, "{steps:?}");
        for step in steps {
            let printed = user.run(&format!("exec 2>&1\n{}", step.replace("USER", "admin")))?;
            ensure!(!printed.contains("the advice of"), "{printed}");
        }
        user.serve().await?;
        user.wait_datapath("Masqueraded").await?;
        wait_clean_doctor(&user).await?;

        let steps = printed_steps(&user.run(&setup)?);
        ensure!(steps.len() == 1, "only doctor should be left: {steps:?}");
        user.run(&format!("grep -F {POOL} values.yaml")).map(drop)
    }

    /// The published README uses Helm, for which the manual's command for a source build stands in.
    #[tokio::test(flavor = "multi_thread")]
    async fn the_readme_gives_a_working_service_with_a_source_build() -> Result<()> {
        let readme = Readme::parse(&chart::readme()?)?;
        let [over_ssh] = manual::commands("installation.md", "Over ssh")?;
        let user = User::start_with_ssh(2).await?;
        user.run(AS_K3S)?;
        // Cargo cannot run during tests, so the lab provides the plugin.
        for step in &readme.steps {
            let is_helm = step.starts_with("helm install ");
            let step = if is_helm { &over_ssh } else { step };
            user.run(&step.replace("USER", "admin"))?;
        }
        readme.wait_answered(&user).await?;
        wait_clean_doctor(&user).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_a_first_installation_prints_the_advice() -> Result<()> {
        let user = User::start_with_ssh(1).await?;
        let advice = user.run(&format!("kubectl ferrolb setup --pool {POOL} 2>&1"))?;
        let install = format!("cargo xtask install --ssh admin --pool {POOL} 2>&1");
        let first = user.run(&install)?;
        ensure!(first.contains(&advice), "{first}");
        let second = user.run(&install)?;
        ensure!(!second.contains("the advice of"), "{second}");
        Ok(())
    }
}

/// The commands of the README's section "Install", with the lab's addresses and web server.
pub(super) struct Readme {
    pub(super) get_plugin: String,
    pub(super) steps: Vec<String>,
    fetch: String,
}

impl Readme {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let text = manual::visible(text)
            .replace("192.168.1.", "192.0.2.")
            .replace("--image=nginx", AS_NGINX);
        let section = text.split("\n## ").find(|text| text.starts_with("Install\n"));
        let section = section.context("the README has no section Install")?;
        let blocks = section
            .split("```")
            .filter_map(|block| block.strip_prefix("sh\n"));
        let commands = Vec::from_iter(blocks.flat_map(str::lines).map(str::to_owned));
        let [get_plugin, steps @ .., fetch] = commands.as_slice() else {
            bail!("too few commands: {commands:?}");
        };
        ensure!(
            steps.len() < 5,
            "more than five commands after getting the plugin: {commands:?}"
        );
        ensure!(fetch.starts_with("curl 192.0.2."), "the last command is {fetch}");
        Ok(Self {
            get_plugin: get_plugin.clone(),
            steps: steps.to_vec(),
            fetch: fetch.clone(),
        })
    }

    /// Runs the last command on a client, until the web server answers.
    pub(super) async fn wait_answered(&self, user: &User) -> Result<()> {
        let client = user.lab.client_host()?;
        let script = format!("export no_proxy='*'\n{}", self.fetch);
        let page = eventually(SETTLING, &self.fetch, async || {
            client.exec("timeout", &["5", "sh", "-ec", &script])
        })
        .await?;
        ensure!(page.contains(r#""pod":"web-"#), "{page}");
        Ok(())
    }
}

pub(super) async fn wait_clean_doctor(user: &User) -> Result<()> {
    eventually(SETTLING, "doctor finds nothing", async || {
        let printed = user.run("kubectl ferrolb doctor")?;
        ensure!(printed.contains("No problems found."), "{printed}");
        Ok(())
    })
    .await
}
