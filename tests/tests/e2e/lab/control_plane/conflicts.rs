//! Another host already has the VIP.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use ferrolb_crds::control_plane::Fault;
use ferrolb_tests::lab::ha::{HaLab, VIP4, VIP6, VIPS};
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::lab::{eventually, throughout};
use ferrolb_tests::timeouts::RECONCILE;

use super::check_fault;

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
