//! Reads and moves VIP owners through the claims.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use ferrolb_core::net::address::claim_name;
use ferrolb_crds::AddressClaim;
use ferrolb_crds::address_claim::AddressClaimStatus;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::lab::node::Node;
use crate::lab::{Lab, VIPS, eventually};
use crate::timeouts::{REACTION, RECONCILE, SETTLING};

/// Ownership as recorded in a claim's status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owned {
    /// The owner.
    pub node: String,
    /// The owner's epoch.
    pub epoch: i64,
    /// The reason for the last move.
    pub reason: String,
}

impl Lab {
    /// The status of the claim of a VIP.
    pub async fn claim_status(&self, vip: IpAddr) -> Result<AddressClaimStatus> {
        let claims: Api<AddressClaim> = Api::all(self.client());
        let claim = claims.get(&claim_name(vip)).await?;
        claim.status.context("the claim has no status")
    }

    /// The owner in the claim's status, if any.
    pub async fn owner(&self, vip: IpAddr) -> Result<Option<String>> {
        let claims: Api<AddressClaim> = Api::all(self.client());
        let claim = claims.get(&claim_name(vip)).await?;
        Ok(claim
            .status
            .and_then(|status| status.owner)
            .map(|owner| owner.node))
    }

    /// Waits until the claim of an address names an owner that is not `other_than`.
    pub async fn wait_owner(&self, vip: IpAddr, other_than: Option<&str>) -> Result<String> {
        let what = match other_than {
            Some(node) => format!("{vip} has an owner other than {node}"),
            None => format!("{vip} has an owner"),
        };
        eventually(RECONCILE, &what, async || {
            let owner = self.owner(vip).await?.context("no owner")?;
            ensure!(Some(owner.as_str()) != other_than, "the owner is {owner}");
            Ok(owner)
        })
        .await
    }

    /// The ownership recorded in a VIP's claim. Fails if there is no owner.
    pub async fn owned(&self, vip: IpAddr) -> Result<Owned> {
        let status = self.claim_status(vip).await?;
        let owner = status.owner.with_context(|| format!("{vip} has no owner"))?;
        Ok(Owned {
            node: owner.node,
            epoch: status.epoch.context("the status has no epoch")?,
            reason: status.last_move.context("the status has no last move")?.reason,
        })
    }

    /// Waits until a VIP's claim names its owner.
    ///
    /// An isolated node considers its peers dead and clears their names from the claims once. The owners then
    /// restore them.
    pub async fn wait_owned(&self, vip: IpAddr) -> Result<Owned> {
        let what = format!("the claim of {vip} names its owner");
        eventually(REACTION, &what, async || self.owned(vip).await).await
    }

    /// Waits until the claim names an owner other than this node, and returns it.
    pub async fn wait_moved_from(&self, vip: IpAddr, from: &str) -> Result<Owned> {
        eventually(
            REACTION,
            &format!("the claim of {vip} names a node other than {from}"),
            async || {
                let owned = self.owned(vip).await?;
                ensure!(owned.node != from, "the claim still names {from}");
                Ok(owned)
            },
        )
        .await
    }

    /// Waits until the VIP serves a client and its claim names the owner.
    pub async fn wait_served(&self, vip: IpAddr) -> Result<Owned> {
        let client = self.client_host()?;
        eventually(REACTION, &format!("a client is served by {vip}"), async || {
            client.http_get(vip, 80).await
        })
        .await?;
        self.oracle()?.expect(vip);
        self.wait_owned(vip).await
    }

    /// Ensures that the two [`VIPS`] have different owners, so that a fault affects only one.
    pub async fn separate(&self) -> Result<()> {
        let [one, other] = VIPS;
        let both = self.wait_owned(one).await?.node;
        if self.wait_owned(other).await?.node != both {
            return Ok(());
        }
        self.move_off_owner(one, &both).await
    }

    /// Moves a VIP as soon as the node is a candidate.
    pub async fn hand_over(&self, vip: IpAddr, node: &Node) -> Result<()> {
        self.pin(vip, node).await?;
        self.request_move(vip, None).await
    }

    /// Like [`Lab::hand_over`], and keeps the VIP from following its pods.
    pub async fn pin(&self, vip: IpAddr, node: &Node) -> Result<()> {
        let name = node.name();
        self.request_move(vip, Some(&name)).await?;
        eventually(SETTLING, &format!("{vip} moves to {name}"), async || {
            let owner = self.owner(vip).await?;
            ensure!(owner.as_ref() == Some(&name), "the owner is {owner:?}");
            Ok(())
        })
        .await
    }

    /// Moves a VIP to another candidate.
    pub async fn move_off_owner(&self, vip: IpAddr, owner: &str) -> Result<()> {
        let other = self.candidates.iter().find(|node| *node != owner);
        self.request_move(vip, Some(other.context("there is no other candidate")?))
            .await?;
        self.wait_moved_from(vip, owner).await?;
        self.request_move(vip, None).await
    }

    /// Sets or removes `ferrolb.io/move-to`.
    pub async fn request_move(&self, vip: IpAddr, node: Option<&str>) -> Result<()> {
        let claims: Api<AddressClaim> = Api::all(self.client());
        let patch = Patch::Merge(json!({"metadata": {"annotations": {"ferrolb.io/move-to": node}}}));
        claims
            .patch(&claim_name(vip), &PatchParams::default(), &patch)
            .await?;
        Ok(())
    }
}
