//! Reads the speakers' own view from their admin endpoints, which works without the API server.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::lab::{Lab, VIPS, eventually};
use crate::timeouts::REACTION;

/// A VIP's owner according to the speakers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// The owner.
    pub owner: String,
    /// The owner's epoch.
    pub epoch: u64,
}

#[allow(clippy::indexing_slicing, reason = "reading a missing JSON field gives null")]
impl Lab {
    /// The state that a node's speaker reports.
    pub async fn speaker_state(&self, node: &str) -> Result<Value> {
        let answer = self.node(node)?.speaker_admin("/debug/state").await?;
        Ok(serde_json::from_str(&answer.body)?)
    }

    /// The owner of each VIP according to these nodes. Fails unless they agree and every VIP has an owner.
    pub async fn held_by(&self, nodes: &[&str]) -> Result<BTreeMap<IpAddr, Held>> {
        let mut agreed: Option<BTreeMap<IpAddr, Held>> = None;
        for node in nodes {
            let state = self.speaker_state(node).await?;
            let mut held = BTreeMap::new();
            for (vip, seen) in state["vips"].as_object().context("VIPs are a map")? {
                let owner = seen["owner"].as_str();
                let owner = owner.with_context(|| format!("{node} knows no owner of {vip}"))?;
                let epoch = seen["epoch"].as_u64().context("an epoch is a number")?;
                let owner = owner.to_owned();
                held.insert(vip.parse()?, Held { owner, epoch });
            }
            match &agreed {
                Some(agreed) => ensure!(*agreed == held, "{node} holds {held:?}, others {agreed:?}"),
                None => agreed = Some(held),
            }
        }
        agreed.context("no nodes were queried")
    }

    /// On how many interfaces a node answers for a VIP.
    pub async fn answering_on(&self, node: &str, vip: IpAddr) -> Result<usize> {
        let state = self.speaker_state(node).await?;
        // A VIP that is not known is not answered.
        let interfaces = state["vips"][vip.to_string()]["answeringOn"].as_array();
        Ok(interfaces.map_or(0, Vec::len))
    }

    /// Whether a node's speaker has no live peers.
    pub async fn is_alone(&self, node: &str) -> Result<bool> {
        let state = self.speaker_state(node).await?;
        let mut members = state["members"].as_array().into_iter().flatten();
        Ok(members.all(|member| member["name"] == node || member["isLive"] != true))
    }

    /// The candidates that answer for a VIP.
    pub async fn answering(&self, vip: IpAddr) -> Result<Vec<&str>> {
        let mut answering = Vec::new();
        for node in &self.candidates {
            if self.answering_on(node, vip).await? > 0 {
                answering.push(node.as_str());
            }
        }
        Ok(answering)
    }

    /// Waits until a node's speaker is a candidate for [`VIPS`] and all peers see it.
    pub async fn wait_candidate(&self, name: &str) -> Result<()> {
        eventually(
            REACTION,
            &format!("all peers see {name} as a candidate"),
            async || {
                let state = self.speaker_state(name).await?;
                for vip in VIPS {
                    let withheld = &state["vips"][vip.to_string()]["withheld"];
                    ensure!(
                        withheld.is_null() || withheld == "OtherOwner",
                        "{name} is silent about {vip}: {withheld}"
                    );
                }
                for other in self.candidates.iter().filter(|other| **other != name) {
                    let state = self.speaker_state(other).await?;
                    let members = state["members"].as_array().map_or(&[][..], Vec::as_slice);
                    let is_live = members
                        .iter()
                        .any(|member| member["name"] == name && member["isLive"] == true);
                    ensure!(is_live, "{other} sees {members:?}");
                }
                Ok(())
            },
        )
        .await
    }

    /// Waits until every candidate reports why it withholds a VIP, and the claim has no owner.
    pub async fn wait_withdrawn(&self, vip: IpAddr, reason: &str) -> Result<()> {
        eventually(REACTION, &format!("{vip} is withdrawn"), async || {
            for node in &self.candidates {
                let withheld = self.withheld(node, vip).await?;
                ensure!(withheld == reason, "{node} reports {withheld}");
            }
            let owner = self.claim_status(vip).await?.owner;
            ensure!(owner.is_none(), "the claim names {owner:?}");
            Ok(())
        })
        .await
    }

    /// Waits until these nodes agree on an owner for every VIP.
    pub async fn wait_agreed(&self, nodes: &[&str]) -> Result<BTreeMap<IpAddr, Held>> {
        let what = format!("{nodes:?} agree on the owners");
        eventually(REACTION, &what, async || self.held_by(nodes).await).await
    }

    /// Why a node does not announce a VIP; null if it does.
    pub async fn withheld(&self, node: &str, vip: IpAddr) -> Result<Value> {
        Ok(self.speaker_state(node).await?["vips"][vip.to_string()]["withheld"].clone())
    }
}
