//! `doctor` names the objects that bring Cilium's load balancer back, and its command ends the conflict.

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::SETTLING;

use super::site::{SERVICES, Site};

/// Any pool makes Cilium remove the addresses that it did not allocate.
pub(super) async fn doctor_names_a_disabled_pool(site: &Site) -> Result<()> {
    let lab = site.lab();
    lab.create_cilium_pool("leftover", &[("192.0.2.150", "192.0.2.159")], true)?;
    follow_doctor(site, "CiliumLoadBalancerIPPool leftover").await?;
    site.wait_served().await?;
    let mut vips = Vec::new();
    for (name, policy) in SERVICES {
        vips.extend(
            lab.wait_addresses(name, 2)
                .await?
                .into_iter()
                .map(|vip| (vip, policy)),
        );
    }
    ensure!(vips == site.vips, "the addresses are now {vips:?}");
    Ok(())
}

pub(super) async fn doctor_names_an_announcement_policy(site: &Site) -> Result<()> {
    let lab = site.lab();
    lab.create_cilium_announcements("returned")?;
    let holder = lab.cilium_lease_holder("cluster").await?;
    site.move_to(if holder == "n1" { "n2" } else { "n1" }).await?;
    follow_doctor(site, "CiliumL2AnnouncementPolicy returned").await?;
    eventually(SETTLING, "Cilium announces nothing", async || {
        for node in lab.nodes() {
            let list = ["cilium-dbg", "shell", "--", "db/show", "l2-announce"];
            let announced = lab.exec_in_cilium(&node.name(), &list).await?;
            ensure!(!announced.contains("eth0"), "{announced}");
        }
        Ok(())
    })
    .await?;
    site.wait_served().await
}

/// Runs the command of the finding about this object, and waits until the finding is gone.
async fn follow_doctor(site: &Site, object: &str) -> Result<()> {
    let find = || {
        anyhow::Ok(
            site.findings()?
                .into_iter()
                .find(|finding| finding["object"] == object),
        )
    };
    let finding =
        find()?.with_context(|| format!("doctor does not name {object}: {:#?}", site.findings()))?;
    let fix = finding["fix"].as_str().unwrap_or_default();
    let (_, command) = fix
        .rsplit_once(": kubectl ")
        .with_context(|| format!("no command in {finding}"))?;
    site.user.run(&format!("kubectl {command}"))?;
    eventually(
        SETTLING,
        &format!("doctor no longer names {object}"),
        async || {
            ensure!(find()?.is_none());
            Ok(())
        },
    )
    .await
}
