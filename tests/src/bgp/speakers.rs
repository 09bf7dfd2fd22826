//! The operations of a scenario, for FerroLB's speakers and for the baseline.

use anyhow::{Context, Result, ensure};
use ferrolb_crds::BGPAdvertisement;
use ferrolb_crds::node_state::BgpSession;
use k8s_openapi::api::core::v1::Node as NodeObject;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde::Deserialize as _;
use serde_json::json;

use super::conventional::Fleet;
use super::{LOCAL_ASN, NAME};
use crate::lab::node::Node;
use crate::lab::{Lab, eventually};
use crate::timeouts::SETTLING;

/// The programs that advertise the VIPs.
#[derive(Debug)]
pub enum Speakers {
    /// FerroLB's, which the lab runs.
    FerroLb,
    /// BIRD on each node.
    Bird(Fleet),
}

impl Speakers {
    /// Waits until every node has a session with the router, and BFD is up if it is enabled.
    pub async fn wait_connected(&self, lab: &Lab) -> Result<()> {
        for node in lab.nodes() {
            let what = format!("{} is connected to the router", node.name());
            eventually(SETTLING, &what, async || match self {
                Self::FerroLb => check_connected(lab, node).await,
                Self::Bird(fleet) => fleet.check_connected(node),
            })
            .await?;
        }
        Ok(())
    }

    pub(crate) async fn drain(&self, lab: &Lab, node: &Node, is_drained: bool) -> Result<()> {
        if let Self::Bird(fleet) = self {
            return fleet.drain(node, is_drained);
        }
        let patch = json!({"metadata": {"annotations": {"ferrolb.io/drain": is_drained.then_some("")}}});
        let nodes: Api<NodeObject> = Api::all(lab.client());
        nodes
            .patch(&node.name(), &PatchParams::default(), &Patch::Merge(patch))
            .await?;
        Ok(())
    }

    /// Shuts a node's speaker down.
    pub(crate) async fn stop(&mut self, node: &Node) -> Result<()> {
        match self {
            Self::FerroLb => node.term_speaker().await,
            Self::Bird(fleet) => fleet.stop_on(node).await,
        }
    }

    /// Starts a node's speaker, and waits as a DaemonSet would before it updates the next node.
    pub(crate) async fn start(&mut self, lab: &Lab, node: &Node) -> Result<()> {
        match self {
            Self::FerroLb => {
                node.start_speaker()?;
                node.wait_speaker_ready().await
            }
            Self::Bird(fleet) => {
                fleet.start_on(lab, node).await?;
                self.wait_connected(lab).await
            }
        }
    }

    pub(crate) async fn power_off(&mut self, node: &Node) -> Result<()> {
        node.power_off().await?;
        if let Self::Bird(fleet) = self {
            fleet.kill_on(node);
        }
        Ok(())
    }

    pub(crate) async fn boot(&mut self, lab: &Lab, node: &Node) -> Result<()> {
        node.boot()?;
        if let Self::Bird(fleet) = self {
            // BIRD would attract traffic before the node can forward it.
            lab.wait_datapath().await?;
            fleet.start_on(lab, node).await?;
        }
        Ok(())
    }

    /// Replaces the community of all routes, and returns it.
    pub(super) async fn set_tag(&mut self, lab: &Lab, tag: u16) -> Result<String> {
        let community = format!("{LOCAL_ASN}:{tag}");
        match self {
            Self::FerroLb => {
                let spec = json!({"communities": [community]});
                lab.put::<BGPAdvertisement>(NAME, spec).await?;
            }
            Self::Bird(fleet) => fleet.set_tag(lab, tag)?,
        }
        Ok(community)
    }
}

async fn check_connected(lab: &Lab, node: &Node) -> Result<()> {
    let state = lab.speaker_state(&node.name()).await?;
    let sessions = state.pointer("/api/bgp").context("no sessions")?;
    let sessions = Vec::<BgpSession>::deserialize(sessions)?;
    let is_up = |session: &BgpSession| {
        let is_bfd_up = session.bfd.as_deref().is_none_or(|state| state == "Up");
        session.peer == NAME && session.is_established() && session.routes > 0 && is_bfd_up
    };
    ensure!(sessions.iter().any(is_up), "{sessions:?}");
    Ok(())
}
