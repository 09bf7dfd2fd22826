//! An announced address answers, or FerroLB says why not.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_crds::NodeState;
use ferrolb_tests::lab::Lab;
use ferrolb_tests::lab::netns::Netns;
use kube::Api;

mod full;
mod table;

/// The promised time to a verdict.
const VERDICT: Duration = Duration::from_secs(60);

const NODES: [&str; 3] = ["n1", "n2", "n3"];

mod alone {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn table_holds_on_two_nodes() -> Result<()> {
        table::Table::break_addresses(&NODES[..2], false).await.map(drop)
    }
}

/// Drops the forwarded packets that match, until the table `fault` is deleted.
pub(super) fn drop_forwarded(netns: &Netns, family: &str, matching: &str) -> Result<()> {
    let chain = format!("chain dropping {{ type filter hook forward priority -10; {matching} drop; }}");
    netns
        .exec("nft", &[&format!("table {family} fault {{ {chain}; }}")])
        .map(drop)
}

/// The reason that a node reports for an address.
async fn finding(lab: &Lab, node: &str, vip: IpAddr) -> Result<Option<String>> {
    let mut checks = Api::<NodeState>::all(lab.client())
        .get(node)
        .await?
        .spec
        .checks
        .into_iter();
    Ok(checks
        .find(|it| it.address == vip.to_string())
        .map(|it| it.reason))
}

/// Fails unless a client behind the router is served 24 times, after the router has resolved the address afresh.
async fn serves(lab: &Lab, vip: IpAddr) -> Result<()> {
    lab.router()?.forget_neighbor(vip)?;
    for _ in 0..24 {
        lab.remote_host()?.http_get(vip, 80).await?;
    }
    Ok(())
}

/// Fails if any speaker has logged a failed check.
fn no_check_has_failed(lab: &Lab) -> Result<()> {
    for node in lab.nodes() {
        let lines = ferrolb_tests::logs::select(&node.speaker()?.read_log()?, "address_check_failed")?;
        ensure!(lines.is_empty(), "{}: {lines:?}", node.name());
    }
    Ok(())
}
