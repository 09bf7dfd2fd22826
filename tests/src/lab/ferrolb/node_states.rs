//! Reads the NodeStates that the speakers write.

use anyhow::{Result, ensure};
use ferrolb_crds::NodeState;
use ferrolb_crds::node_state::{FaultReason, NodeReport};
use kube::Api;

use crate::lab::Lab;
use crate::lab::eventually::eventually;
use crate::timeouts::SETTLING;

impl Lab {
    /// Waits until a node's NodeState exists and satisfies a condition.
    pub async fn wait_node_state(
        &self,
        node: &str,
        holds: impl Fn(&NodeReport) -> bool,
    ) -> Result<NodeState> {
        let api = Api::<NodeState>::all(self.client());
        eventually(
            SETTLING,
            &format!("the NodeState {node} is as expected"),
            async || {
                let state = api.get(node).await?;
                ensure!(holds(&state.spec), "{:?}", state.spec);
                Ok(state)
            },
        )
        .await
    }

    /// Waits until a node reports a fault with exactly these subjects.
    pub async fn wait_fault(&self, node: &str, reason: FaultReason, subjects: &[&str]) -> Result<()> {
        let has_fault = |report: &NodeReport| {
            let mut faults = report.faults.iter();
            faults.any(|fault| fault.reason == reason.as_str() && fault.subjects == subjects)
        };
        self.wait_node_state(node, has_fault).await.map(drop)
    }
}
