//! The VIP leaves an API server that cannot serve, unless no other can.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::control_plane::Fault;
use ferrolb_tests::lab::ha::{HaNode, Mark, VIP4, VIP6, VIPS};
use ferrolb_tests::lab::{eventually, throughout};
use ferrolb_tests::timeouts::{REACTION, SETTLING};
use serde_json::json;

use super::connections::RESET_LIMIT;
use super::site::{Access, Site, check_none_failed, start_requests, wait_fault, wait_health};

/// How soon requests succeed on another node.
const LIMIT: Duration = Duration::from_secs(5);

/// The delay between the failure of the owner's API server and that of the others.
const STALE_CHECK: Duration = Duration::from_millis(700);

/// Longer than a planned move.
const WATCH: Duration = Duration::from_secs(1);

pub(super) async fn etcd_hangs(site: &mut Site<'_>, access: Access, leader: &HaNode) -> Result<()> {
    site.settle(access, &[]).await?;
    match access {
        Access::Refused => wait_fault(site.first, Fault::ReadinessUnknown).await?,
        _ => ensure!(!site.first.has_fault(Fault::ReadinessUnknown).await?),
    }
    site.lab.move_etcd_leader(leader).await?;
    let connections = site.hold(site.lab.nodes()).await?;
    let requests = start_requests(&site.client()?).await?;
    let fault = Mark::around(|| site.first.etcd().process()?.freeze())?;
    for requests in requests {
        let gap = requests.gap(fault).await?;
        ensure!(gap <= LIMIT, "the first request succeeded after {gap:?}");
        println!("    served again after {gap:.1?}");
    }
    for connection in connections {
        connection.wait_reset(fault.began(), RESET_LIMIT).await?;
    }
    site.stop_programs()
}

pub(super) async fn shut_down(site: &mut Site<'_>, access: Access) -> Result<()> {
    site.settle(access, &[]).await?;
    let requests = start_requests(&site.client()?).await?;
    let fault = Mark::now();
    let _terminating = site.first.api_server().term()?;
    for vip in VIPS {
        site.lab.wait_owner(vip, Some(site.first)).await?;
    }
    if access != Access::Anonymous {
        return check_none_failed(requests, fault).await;
    }
    // Without a shutdown delay, the API server resets the connections that it has just accepted.
    for requests in requests {
        requests.wait_steady().await?;
        let report = requests.stop(fault).await?;
        ensure!(report.not_connected() == 0, "{report}");
    }
    Ok(())
}

/// Neither the listener nor the certificate has IPv6.
pub(super) async fn ipv4_only(site: &mut Site<'_>) -> Result<()> {
    let (lab, first, token) = (site.lab, site.first, site.token.clone());
    let mut flags = first.ipv4_only_certificate().to_vec();
    flags.push(format!("--bind-address={}", first.lan().ipv4()));
    site.start_alone(&flags, &[&token])?;
    lab.wait_owner(VIP4, None).await?;
    lab.wait_api_server(first).await?;
    wait_health(first, true).await?;
    wait_fault(first, Fault::CertificateMismatch).await?;
    wait_fault(first, Fault::ApiServerNotListening).await?;
    site.others
        .iter()
        .try_for_each(|node| node.start_program(&[&token]))?;
    let owner = lab.wait_owner(VIP6, Some(first)).await?;
    ensure!(!owner.has_fault(Fault::ApiServerNotListening).await?);
    site.hold([]).await?;
    ensure!(lab.owner(VIP4).await? == first, "the IPv4 VIP moved too");

    // As after a loss of etcd's quorum, which the API servers report up to 1 s apart.
    let stay = async || {
        ensure!(lab.owner(VIP4).await? == first && lab.owner(VIP6).await? == owner);
        Ok(())
    };
    for node in site.others {
        wait_health(node, true).await?;
    }
    first.api_server().process()?.freeze()?;
    tokio::time::sleep(STALE_CHECK).await;
    site.others
        .iter()
        .try_for_each(|node| node.api_server().process()?.freeze())?;
    throughout(4 * WATCH, "two owners keep their VIPs while all fail", stay).await
}

/// The API server on `n1` cannot decrypt the PriorityClasses in etcd, so it never finishes starting.
pub(super) async fn still_starting(site: &mut Site<'_>) -> Result<()> {
    let (lab, first, token, client) = (site.lab, site.first, site.token.clone(), site.client()?);
    let key = json!({"name": "other", "secret": "A".repeat(43) + "="});
    let configuration = json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["priorityclasses.scheduling.k8s.io"], "providers": [{"aescbc": {"keys": [key]}}]}],
    });
    let file = lab.home().path("encryption.json");
    fs::write(&file, configuration.to_string())?;
    let flag = format!("--encryption-provider-config={}", file.display());
    site.start_alone(&[flag], &[&token])?;
    site.wait_owns(first).await?;
    let address = first.lan().ipv4().into();
    eventually(SETTLING, "it listens", async || {
        client.get(address, "/livez/ping").await
    })
    .await?;

    let joined = Mark::now();
    site.others
        .iter()
        .try_for_each(|node| node.start_program(&[&token]))?;
    let owners = [
        lab.wait_owner(VIP4, Some(first)).await?,
        lab.wait_owner(VIP6, Some(first)).await?,
    ];
    site.hold([]).await?;
    let gap = joined.began().elapsed();
    ensure!(gap <= LIMIT, "the VIPs moved after {gap:?}");

    for node in site.others {
        wait_health(node, true).await?;
    }
    site.others
        .iter()
        .try_for_each(|node| node.api_server().process()?.freeze())?;
    for node in lab.nodes() {
        wait_health(node, false).await?;
    }
    throughout(2 * WATCH, "the VIPs stay while all are unhealthy", async || {
        for (vip, owner) in VIPS.into_iter().zip(owners) {
            ensure!(lab.owner(vip).await? == owner, "{vip} has left {}", owner.name());
        }
        Ok(())
    })
    .await?;
    let refusal = client.get(address, "/readyz").await.err();
    let refusal = refusal.context("the API server has finished starting")?;
    ensure!(refusal.to_string().contains(" 500 "), "{refusal}");
    site.others
        .iter()
        .try_for_each(|node| node.api_server().revive())?;
    eventually(REACTION, "the VIP is served again", async || {
        client.read(VIP4).await
    })
    .await
}
