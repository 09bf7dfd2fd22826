//! The VIP in front of three real API servers, from before the first one starts.

use anyhow::{Context, Result, ensure};
use ferrolb_crds::control_plane::{Fault, NAME};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::lab::ha::{HaLab, HaNode, Mark, Requests, VIP4, VIPS};
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::timeouts::REACTION;

use super::{check_fault, start_servers, wait_served};

/// One test, because starting the API servers takes most of its time.
#[tokio::test(flavor = "multi_thread")]
async fn serves_from_bootstrap_through_shutdowns_and_a_crash() -> Result<()> {
    let lab = HaLab::create()?;
    lab.start_etcd()?;
    lab.start_programs(&[])?;
    let first = bootstrap(&lab).await.context("bootstrap")?;
    reach_from_everywhere(&lab, first)
        .await
        .context("one API server")?;
    deliver_another_port(&lab, first).await.context("another port")?;
    join(&lab, first).await.context("joining")?;
    shut_api_server_down(&lab, first)
        .await
        .context("API server shutdown")?;
    upgrade_program(&lab).await.context("upgrade")?;
    close_listener(&lab, first)
        .await
        .context("API server shutdown without a delay")?;
    kill_program(&lab).await.context("SIGKILL")
}

/// The VIPs are announced without any API server, and move to the node that starts the first one.
async fn bootstrap(lab: &HaLab) -> Result<&HaNode> {
    for vip in VIPS {
        lab.wait_owner(vip, None).await?;
    }
    let [first, _] = lab.others(lab.wait_owner(VIP4, None).await?)?;
    lab.wait_etcd_leader().await?;
    first.start_api_server(&["--shutdown-delay-duration=1s".to_owned()])?;
    lab.wait_api_server(first).await?;
    for vip in VIPS {
        eventually(REACTION, "the healthy node is the owner", async || {
            let owner = lab.owner(vip).await?;
            ensure!(owner == first, "{} owns {vip}", owner.name());
            Ok(())
        })
        .await?;
    }
    for node in lab.nodes() {
        for family in ["IPv4", "IPv6"] {
            let is_owner = node.gauge(&format!("owner{{family={family:?}}}")).await?;
            ensure!(
                is_owner == (node == first),
                "wrong {family} owner metric on {}",
                node.name()
            );
        }
        let assigned = node.vips_on_interfaces()?;
        ensure!(
            assigned.is_empty(),
            "{} has {assigned:?} on an interface",
            node.name()
        );
    }
    Ok(first)
}

/// The joining node has no API server, so it and its pod can only be served by the owner's.
async fn reach_from_everywhere(lab: &HaLab, owner: &HaNode) -> Result<()> {
    let [joining, _] = lab.others(owner)?;
    wait_reads(lab, lab.client_host().netns()).await?;
    for node in [owner, joining] {
        wait_reads(lab, node.netns()).await?;
        wait_reads(lab, &node.pod()?).await?;
    }
    Ok(())
}

async fn wait_reads(lab: &HaLab, from: &Netns) -> Result<()> {
    let client = lab.api_client(from)?;
    for vip in VIPS {
        let what = format!("{} reads through {vip}", from.name());
        eventually(REACTION, &what, async || client.read(vip).await).await?;
    }
    Ok(())
}

async fn deliver_another_port(lab: &HaLab, owner: &HaNode) -> Result<()> {
    let _servers = start_servers(lab).await?;
    for vip in VIPS {
        let served = wait_served(lab, vip).await?;
        let source = served.client.ip();
        ensure!(served.node == owner.name(), "{served:?}");
        ensure!(
            source == LanHost::CLIENT.ipv4() || source == LanHost::CLIENT.ipv6(),
            "{served:?}"
        );
    }
    Ok(())
}

/// Starts an API server that rejects anonymous requests, and one whose certificate lacks the IPv6 VIP.
async fn join(lab: &HaLab, first: &HaNode) -> Result<()> {
    let [locked, mismatched] = lab.others(first)?;
    locked.start_api_server(&["--anonymous-auth=false".to_owned()])?;
    mismatched.start_api_server(&mismatched.ipv4_only_certificate())?;
    for node in [locked, mismatched] {
        lab.wait_api_server(node).await?;
        wait_healthy(node).await?;
    }
    let curl = "--silent --insecure --noproxy * --output /dev/null --write-out %{http_code} \
                https://127.0.0.1:6443/readyz";
    let status = locked.netns().exec("curl", &Vec::from_iter(curl.split(' ')))?;
    ensure!(status == "401", "an anonymous /readyz returned {status}");
    eventually(REACTION, "the certificate is reported", async || {
        check_fault(mismatched, Fault::CertificateMismatch).await
    })
    .await?;
    for node in [first, locked] {
        ensure!(
            !node.has_fault(Fault::CertificateMismatch).await?,
            "{} reports a mismatch",
            node.name()
        );
    }
    Ok(())
}

async fn shut_api_server_down(lab: &HaLab, first: &HaNode) -> Result<()> {
    let requests = start_requests(lab).await?;
    let owner = lab.wait_owner(VIP4, None).await?;
    ensure!(owner == first, "the joining node {} took the VIP", owner.name());
    let fault = Mark::now();
    let _terminating = first.api_server().term()?;
    lab.wait_owner(VIP4, Some(first)).await?;
    requests.wait_steady().await?;
    let report = requests.stop(fault).await?;
    ensure!(report.failed() == 0, "{report}");
    Ok(())
}

/// Without a shutdown delay, the listener closes before a health check can notice.
async fn close_listener(lab: &HaLab, stopped: &HaNode) -> Result<()> {
    stopped.api_server().revive()?;
    lab.wait_api_server(stopped).await?;
    wait_healthy(stopped).await?;
    let requests = start_requests(lab).await?;
    let owner = lab.wait_owner(VIP4, None).await?;
    let fault = Mark::now();
    let _terminating = owner.api_server().term()?;
    lab.wait_owner(VIP4, Some(owner)).await?;
    requests.wait_steady().await?;
    let report = requests.stop(fault).await?;
    ensure!(report.not_connected() == 0, "{report}");
    Ok(())
}

async fn upgrade_program(lab: &HaLab) -> Result<()> {
    let requests = start_requests(lab).await?;
    let owner = lab.wait_owner(VIP4, None).await?;
    let fault = Mark::now();
    let status = owner.program().stop().await?;
    ensure!(status.success(), "the program exited with {status}");
    owner.program().revive()?;
    lab.wait_owner(VIP4, Some(owner)).await?;
    wait_healthy(owner).await?;
    requests.wait_steady().await?;
    let report = requests.stop(fault).await?;
    ensure!(report.failed() == 0, "{report}");
    Ok(())
}

async fn kill_program(lab: &HaLab) -> Result<()> {
    let owner = lab.wait_owner(VIP4, None).await?;
    let tables = owner.tables()?;
    ensure!(
        tables.iter().any(|table| table.ends_with(NAME)),
        "the owner has only {tables:?}"
    );
    owner.program().kill()?;
    for vip in VIPS {
        lab.wait_owner(vip, Some(owner)).await?;
    }
    let (tables, addresses) = (owner.tables()?, owner.vips_on_interfaces()?);
    ensure!(
        tables.is_empty() && addresses.is_empty(),
        "left behind: {tables:?} {addresses:?}"
    );
    start_requests(lab).await.map(drop)
}

async fn start_requests(lab: &HaLab) -> Result<Requests> {
    let client = lab.api_client(lab.client_host().netns())?;
    client.start(VIP4).await
}

async fn wait_healthy(node: &HaNode) -> Result<()> {
    eventually(REACTION, &format!("{} is healthy", node.name()), async || {
        ensure!(
            node.is_healthy().await?,
            "it reports {}",
            node.state().await?["api"]
        );
        Ok(())
    })
    .await
}
