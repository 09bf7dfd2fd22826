//! Checks what a user is told about a Service's step.

use anyhow::{Context, Result, ensure};
use ferrolb_crds::datapath::{CONDITION, Step};
use ferrolb_tests::lab::Lab;
use k8s_openapi::api::core::v1::{Event, Service};
use kube::Api;
use kube::api::ListParams;
use serde_json::Value;

use super::row::Expected;
use super::site::OWNER;
use crate::plugin::Plugin;

/// The reports about one Service.
pub(super) struct Reports<'a> {
    pub(super) lab: &'a Lab,
    pub(super) service: &'a str,
    pub(super) expected: Expected,
}

impl Reports<'_> {
    pub(super) async fn check_condition(&self) -> Result<()> {
        let service = Api::<Service>::default_namespaced(self.lab.client())
            .get(self.service)
            .await?;
        let mut conditions = service
            .status
            .into_iter()
            .flat_map(|status| status.conditions)
            .flatten();
        let condition = conditions
            .find(|condition| condition.type_ == CONDITION)
            .context("no condition")?;
        // A masqueraded Service is still steered.
        let is_steered = self.expected.step != Step::KubeProxy;
        ensure!(
            self.explains(&condition.reason, &condition.message)
                && (condition.status == "True") == is_steered,
            "the condition is {}, {}: {}",
            condition.status,
            condition.reason,
            condition.message
        );
        Ok(())
    }

    /// Checks the metric of a step down, and for an obstacle also the Event and `doctor`.
    pub(super) async fn check_others(&self) -> Result<()> {
        if self.expected.cause.is_some() {
            self.check_metric().await?;
        }
        if !self.expected.nodes.is_empty() {
            self.check_event().await?;
            self.check_doctor()?;
        }
        Ok(())
    }

    async fn check_metric(&self) -> Result<()> {
        let page = self.lab.node(OWNER)?.datapath_metrics().await?.to_lowercase();
        let name = "ferrolb_proxy_stepped_down_services{";
        let samples: Vec<_> = page.lines().filter(|line| line.starts_with(name)).collect();
        for family in ["ipv4", "ipv6"] {
            let labels = [
                format!("family=\"{family}\""),
                format!("step=\"{}\"", self.expected.step.as_str()),
                format!("reason=\"{}\"", self.expected.reason().to_lowercase()),
            ];
            let fits = |line: &&str| {
                labels.iter().all(|label| line.contains(label))
                    && self.names_node(line)
                    && !line.ends_with(" 0")
            };
            ensure!(samples.iter().any(fits), "no sample has {labels:?}: {samples:?}");
        }
        Ok(())
    }

    async fn check_event(&self) -> Result<()> {
        let params = ListParams::default().fields(&format!("involvedObject.name={}", self.service));
        let events = Api::<Event>::default_namespaced(self.lab.client())
            .list(&params)
            .await?;
        let events: Vec<_> = events
            .into_iter()
            .map(|event| {
                (
                    event.reason.unwrap_or_default(),
                    event.message.unwrap_or_default(),
                )
            })
            .collect();
        let fits = |(reason, message): &(String, String)| self.explains(reason, message);
        ensure!(events.iter().any(fits), "no Event names the obstacle: {events:?}");
        Ok(())
    }

    fn check_doctor(&self) -> Result<()> {
        let report = Plugin::of(self.lab).json("doctor")?;
        let findings = report["findings"].as_array().context("doctor has no findings")?;
        let fits = |finding: &Value| {
            let [reason, message] =
                ["reason", "message"].map(|field| finding[field].as_str().unwrap_or_default());
            self.explains(reason, message)
        };
        ensure!(
            findings.iter().any(fits),
            "doctor does not name the obstacle: {findings:?}"
        );
        Ok(())
    }

    /// Whether a report gives the cause and the node. At the masquerade step, the cause is in the message.
    fn explains(&self, reason: &str, message: &str) -> bool {
        let cause = self.expected.reason();
        let names_cause = match self.expected.step {
            Step::Masquerade => reason == "Masqueraded" && message.contains(cause),
            _ => reason == cause,
        };
        names_cause && self.names_node(message)
    }

    fn names_node(&self, text: &str) -> bool {
        let mut words = text.split(|character: char| !character.is_alphanumeric());
        self.expected.nodes.is_empty() || words.any(|word| self.expected.nodes.contains(&word))
    }
}
