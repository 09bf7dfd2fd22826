//! Interrupts the manual's steps for kube-vip and Cilium after each command, and then repeats or undoes them.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::AddressClaim;
use ferrolb_crds::pool::AddressPool;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::RECONCILE;
use ferrolb_tests::{chart, manual};
use k8s_openapi::api::apps::v1::Deployment;
use kube::Api;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use kube::core::Request;
use serde_json::{Value, json};

use super::{SAMPLES, Sample, create_controller, create_sample};
use crate::plugin::Plugin;
use crate::tenant::Tenant;
use crate::workloads;

/// Ends the shell with the exit code of Ctrl-C after `$left` commands.
const INTERRUPT: &str = r#"
counted() { command "$@"; local code=$?; ((--left)) || exit 130; return $code; }
for name in kubectl helm cp mv rm; do eval "$name() { counted $name \"\$@\"; }"; done
"#;

/// Everything that the steps may change.
const COLLECTIONS: [&str; 6] = [
    "/api/v1/services",
    "/apis/apps/v1/deployments",
    "/apis/apps/v1/daemonsets",
    "/apis/cilium.io/v2/ciliumloadbalancerippools",
    "/apis/cilium.io/v2alpha1/ciliuml2announcementpolicies",
    "/apis/ferrolb.io/v1alpha1/addresspools",
];

/// The spec and the addresses of each object.
type State = BTreeMap<String, Value>;

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn interrupted_migrations_from_kube_vip_can_be_repeated_and_undone() -> Result<()> {
        let [cut_over] = manual::commands("kube-vip.md", "3. Cut over")?;
        let [uninstall, restore] = manual::commands("kube-vip.md", "Go back to kube-vip")?;
        let site = Site::start(SAMPLES[0], "kube-vip-cloud-provider").await?;
        workloads::install_ferrolb(&site.lab)?;
        site.interrupt_everywhere(&[cut_over], &uninstall, &restore).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn interrupted_migrations_from_cilium_can_be_repeated_and_undone() -> Result<()> {
        let steps = manual::commands::<2>("cilium.md", "4. Cut over")?;
        let [uninstall, restore] = manual::commands("cilium.md", "Go back to Cilium")?;
        // `--cut-over` would wait for speakers to announce any address, and refuses to start if FerroLB's pods are
        // not ready. So the Services have no address, and the chart is not installed.
        let site = Site::start(("cilium", &[]), "cilium-operator").await?;
        site.interrupt_everywhere(&steps, &uninstall, &restore).await
    }
}

/// A cluster with another product's objects, and no pool of FerroLB's.
struct Site {
    lab: Lab,
    sample: Sample,
    /// The product's Deployment.
    controller: &'static str,
}

impl Site {
    async fn start(sample: Sample, controller: &'static str) -> Result<Self> {
        let lab = Lab::builder().crds().workload_controllers().start().await?;
        workloads::create_cilium_crds(&lab)?;
        create_sample(&lab, sample).await?;
        Ok(Self {
            lab,
            sample,
            controller,
        })
    }

    async fn interrupt_everywhere(&self, steps: &[String], uninstall: &str, restore: &str) -> Result<()> {
        let incomplete = self.state().await?;
        for block in steps {
            Plugin::of(&self.lab).paste(block)?.expect(1, &[])?;
            self.expect(&incomplete, "without the product's Deployment")
                .await?;
        }
        create_controller(&self.lab, self.controller)?;
        let mut start = self.state().await?;
        self.run_all(steps)?;
        let end = self.state().await?;
        self.adopt().await?;
        self.go_back(restore).await?;
        self.expect(&start, "after going back from the end").await?;

        for (index, block) in steps.iter().enumerate() {
            let (done, remaining) = steps.split_at(index);
            for count in 1..=commands_in(block) {
                let place = format!("command {count} of block {}", index + 1);
                println!("interrupting after {place}");
                for repeats in [false, true] {
                    self.run_all(done)?;
                    self.interrupt(block, count)?;
                    if repeats {
                        self.run_all(remaining)?;
                        self.expect(&end, &format!("after repeating from {place}"))
                            .await?;
                    }
                    self.go_back(restore).await?;
                    self.expect(&start, &format!("after going back from {place}"))
                        .await?;
                }
            }
        }

        println!("interrupting the way back");
        self.run_all(steps)?;
        self.adopt().await?;
        self.run_all(steps)?;
        self.expect(&end, "after repeating a complete migration").await?;
        for block in [uninstall, restore] {
            (1..=commands_in(block)).try_for_each(|count| self.interrupt(block, count))?;
            self.run(block)?;
        }
        start.retain(|name, _| !name.contains(chart::NAMESPACE));
        self.expect(&start, "after an interrupted way back").await
    }

    fn run(&self, block: &str) -> Result<()> {
        let ran = Plugin::of(&self.lab).paste(block)?;
        // FerroLB's pods do not run here, which `status` reports.
        match block.trim_end().ends_with("ferrolb status") {
            true => ran.expect(1, &["(PodsNotReady)"]).map(drop),
            false => ran.expect(0, &[]).map(drop),
        }
    }

    fn run_all(&self, blocks: &[String]) -> Result<()> {
        blocks.iter().try_for_each(|block| self.run(block))
    }

    fn interrupt(&self, block: &str, count: usize) -> Result<()> {
        let ran = Plugin::of(&self.lab).paste(&format!("left={count}{INTERRUPT}{block}"))?;
        ran.expect(130, &[]).map(drop)
    }

    /// Runs FerroLB's controller until it holds every Service's address.
    async fn adopt(&self) -> Result<()> {
        if self.sample.1.is_empty() {
            return Ok(());
        }
        let _controllers = self.lab.start_controller(1, &["--leader-elect=false"]).await?;
        for [namespace, name, address] in self.sample.1 {
            let tenant = Tenant::new(&self.lab, namespace).await?;
            tenant.claim_is(address, "Held").await?;
            tenant.wait_for_ingress(name, &[address]).await?;
        }
        Ok(())
    }

    /// Resets FerroLB in place, because uninstalling and reinstalling it takes seconds, and restores the product.
    async fn go_back(&self, restore: &str) -> Result<()> {
        let client = self.lab.client();
        let (options, all) = (DeleteParams::default(), ListParams::default());
        Api::<AddressPool>::all(client.clone())
            .delete_collection(&options, &all)
            .await?;
        Api::<AddressClaim>::all(client.clone())
            .delete_collection(&options, &all)
            .await?;
        let replicas = Patch::Merge(json!({"spec": {"replicas": 2}}));
        let deployments = Api::<Deployment>::namespaced(client, chart::NAMESPACE);
        if deployments.get_opt("ferrolb-controller").await?.is_some() {
            deployments
                .patch("ferrolb-controller", &PatchParams::default(), &replicas)
                .await?;
        }
        self.run(restore)?;
        let (plugin, product) = (Plugin::of(&self.lab), self.sample.0);
        let backup = plugin.file(&format!("{product}-backup.yaml"));
        ensure!(
            !fs::exists(backup)?,
            "the next migration would use outdated pools"
        );
        // Files of this round must not help the next one.
        self.run(&format!("rm -f backup.tmp pools.yaml {product}-replicas"))?;
        Ok(())
    }

    /// The API server refuses lists while it sets up a new CRD's storage.
    async fn state(&self) -> Result<State> {
        eventually(RECONCILE, "the objects are listed", async || self.list().await).await
    }

    async fn list(&self) -> Result<State> {
        let mut state = State::new();
        for path in COLLECTIONS {
            let request = Request::new(path).list(&ListParams::default())?;
            let list: Value = match self.lab.client().request(request).await {
                // The way back deletes FerroLB's CRDs.
                Err(kube::Error::Api(status)) if status.code == 404 && path.contains("ferrolb") => continue,
                listed => listed?,
            };
            for object in list["items"].as_array().context("no items")? {
                let (metadata, status) = (&object["metadata"], &object["status"]);
                let ingress = status["loadBalancer"]["ingress"].as_array().into_iter().flatten();
                let addresses: Vec<_> = ingress.map(|entry| &entry["ip"]).collect();
                let name = format!("{path} {} {}", metadata["namespace"], metadata["name"]);
                state.insert(name, json!([object["spec"], addresses]));
            }
        }
        Ok(state)
    }

    async fn expect(&self, expected: &State, when: &str) -> Result<()> {
        let state = self.state().await?;
        for name in state.keys().chain(expected.keys()) {
            let (found, expected) = (json!(state.get(name)), json!(expected.get(name)));
            ensure!(
                found == expected,
                "{when}, {name} is {found} instead of {expected}"
            );
        }
        Ok(())
    }
}

/// The manual has one command per line. A pipeline does not count, because it cannot end the shell.
fn commands_in(block: &str) -> usize {
    let lines = block.lines().filter(|line| !line.contains(" | "));
    let words = lines.filter_map(|line| line.split_whitespace().next());
    words.filter(|word| !["if", "fi"].contains(word)).count()
}
