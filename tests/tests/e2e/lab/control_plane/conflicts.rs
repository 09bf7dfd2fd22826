//! Another host or program already has the VIP.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use ferrolb_crds::control_plane::Fault;
use ferrolb_tests::lab::ha::{HaLab, VIP4, VIP6, VIPS};
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::lab::{eventually, throughout};
use ferrolb_tests::timeouts::RECONCILE;

use super::{SUPERVISOR_PORT, check_fault, start_servers, wait_served};

#[tokio::test(flavor = "multi_thread")]
async fn reports_and_does_not_announce_another_hosts_address() -> Result<()> {
    let lab = HaLab::create()?;
    lab.client_host().netns().ip(&[
        &format!("addr add {VIP4}/24 dev eth0"),
        &format!("addr add {VIP6}/64 dev eth0 nodad"),
    ])?;
    lab.start_programs(&[])?;
    let mac = LanHost::CLIENT.mac();
    let series = format!("conflict{{subject=\"{VIP4} is used by {mac}\"}}");
    eventually(RECONCILE, "a node reports the conflict", async || {
        let mut errors = Vec::new();
        for node in lab.nodes() {
            match node.gauge(&series).await {
                Ok(_) => return check_fault(node, Fault::AddressConflict).await,
                Err(error) => errors.push(format!("{error:#}")),
            }
        }
        bail!("{}", errors.join("; "))
    })
    .await?;
    throughout(Duration::from_secs(2), "only that host answers", async || {
        for vip in VIPS {
            let responders = Vec::from_iter(lab.responders(vip).await?);
            ensure!(
                responders == [LanHost::CLIENT.mac()],
                "{responders:?} answer for {vip}"
            );
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn takes_over_from_an_interface_of_the_same_node() -> Result<()> {
    take_over(0).await
}

#[tokio::test(flavor = "multi_thread")]
async fn takes_over_from_an_interface_of_another_node() -> Result<()> {
    take_over(1).await
}

/// `n1` has the VIP on its interface, as with kube-vip, and the program starts first on the node with this index.
async fn take_over(first: usize) -> Result<()> {
    let lab = HaLab::create()?;
    let (holder, first, client) = (&lab.nodes()[0], &lab.nodes()[first], lab.client_host());
    holder.netns().ip(&[&format!("addr add {VIP4}/32 dev eth0")])?;
    let _servers = start_servers(&lab).await?;
    wait_served(&lab, VIP4).await?;
    let caller = client.call(VIP4, SUPERVISOR_PORT);

    first.start_program(&["--take-over"])?;
    eventually(RECONCILE, "the program announces the VIP", async || {
        let is_owner = first.gauge("owner{family=\"IPv4\"}").await?;
        ensure!(is_owner, "it reports {}", first.state().await?);
        Ok(())
    })
    .await?;
    for node in lab.others(first)? {
        node.start_program(&["--take-over"])?;
    }
    eventually(RECONCILE, "the other nodes have joined", async || {
        for node in lab.nodes() {
            node.check_follows(first, VIP4).await?;
        }
        Ok(())
    })
    .await?;

    holder.netns().ip(&[&format!("addr del {VIP4}/32 dev eth0")])?;
    ensure!(lab.wait_owner(VIP4, None).await? == first, "the VIP moved");
    client.forget_neighbor(VIP4)?;
    ensure!(wait_served(&lab, VIP4).await?.node == first.name());
    let calls = caller.stop()?;
    // The one connection in flight may break when the program announces the VIP, and when the address is removed.
    ensure!(
        calls.answered > 0 && calls.lost.is_empty() && calls.broken.len() <= 2,
        "{calls:?}"
    );
    Ok(())
}
