//! Starts the etcd cluster, and finds and moves its leader through the HTTP gateway.

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::{HaLab, HaNode};
use crate::lab::kubernetes::etcd::ETCD;
use crate::lab::{eventually, http};
use crate::timeouts::RECONCILE;

/// Member IDs, which the gateway writes as strings.
struct Status {
    member: Value,
    leader: Value,
}

impl HaLab {
    /// Starts all etcd members, without waiting.
    pub fn start_etcd(&self) -> Result<()> {
        self.nodes.iter().try_for_each(HaNode::start_etcd)
    }

    /// Waits until all members follow one leader.
    pub async fn wait_etcd_leader(&self) -> Result<&HaNode> {
        eventually(RECONCILE, "etcd has a leader", async || self.etcd_leader().await).await
    }

    /// Makes a node's member the leader.
    pub async fn move_etcd_leader(&self, to: &HaNode) -> Result<()> {
        let request = json!({ "targetID": status(to).await?.member });
        eventually(RECONCILE, &format!("{} leads etcd", to.name()), async || {
            let leader = self.etcd_leader().await?;
            if leader != to {
                call(leader, "/v3/maintenance/transfer-leadership", &request).await?;
                bail!("{} led it", leader.name());
            }
            Ok(())
        })
        .await
    }

    async fn etcd_leader(&self) -> Result<&HaNode> {
        let mut all = Vec::new();
        for node in &self.nodes {
            all.push((node, status(node).await?));
        }
        let leader = all
            .iter()
            .find(|(_, own)| all.iter().all(|(_, other)| other.leader == own.member));
        Ok(leader.context("the members have no common leader")?.0)
    }
}

async fn status(node: &HaNode) -> Result<Status> {
    let status = call(node, "/v3/maintenance/status", &json!({})).await?;
    let member = status.pointer("/header/member_id").cloned();
    Ok(Status {
        member: member.with_context(|| format!("no member ID in {status}"))?,
        leader: status.get("leader").cloned().unwrap_or_default(),
    })
}

async fn call(node: &HaNode, path: &str, request: &Value) -> Result<Value> {
    node.etcd().process()?.check_running()?;
    let answer = http::post(node.netns(), ETCD, path, request).await?;
    ensure!(
        answer.status == 200,
        "etcd on {} returned {answer:?}",
        node.name()
    );
    Ok(serde_json::from_str(&answer.body)?)
}
