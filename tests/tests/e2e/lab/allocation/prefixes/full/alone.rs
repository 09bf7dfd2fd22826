//! Prefix changes, and events that must move nothing. A routed client checks the time limit.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::caller::Caller;
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::{Lab, VIPS, eventually, throughout};
use ferrolb_tests::release::Release;
use ferrolb_tests::timeouts::{REACTION, RECONCILE};

use crate::lab::allocation::prefixes::managers::{NETWORK_MANAGER, NETWORKD, manage};
use crate::lab::allocation::prefixes::router::{
    DEPRECATED, INFINITE, SILENT, TIDY, WITHDRAWN, address, advertisement, delegate, dnsmasq, radvd,
    radvd_with,
};
use crate::lab::allocation::prefixes::site::Site;
use crate::lab::allocation::prefixes::wait_reachable;

/// Longer than three solicitations and the controller's reaction.
const QUIET: Duration = Duration::from_secs(18);

/// Stops the controller halfway through a change, after it has written the claims.
const HOLD_BACK: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: hold-back}
spec:
  matchConstraints:
    resourceRules:
    - {apiGroups: [''], apiVersions: [v1], operations: [UPDATE], resources: [services/status], resourceNames: [plain, sharer, reserved]}
  validations: [{expression: 'false'}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: hold-back}
spec: {policyName: hold-back, validationActions: [Deny]}
";

async fn call_ipv4(lab: &Lab) -> Result<Caller> {
    lab.wait_served(VIPS[0]).await?;
    Ok(lab.remote_host()?.call(VIPS[0], 80))
}

fn check_undisturbed(caller: Caller) -> Result<()> {
    let calls = caller.stop()?;
    ensure!(
        calls.answered > 0 && calls.broken.is_empty() && calls.lost.is_empty(),
        "IPv4: {calls:?}"
    );
    Ok(())
}

fn released(lab: &Lab, name: &str) -> Result<PathBuf> {
    let release = Release::all()
        .find(|it| it.name == name)
        .context("no such release")?;
    lab.artifacts().release(&release)
}

async fn restart_speakers(nodes: &[Node], program: &Path) -> Result<()> {
    for node in nodes {
        node.term_speaker().await?;
        node.start_speaker_from(program.to_owned())?;
        node.wait_speaker_ready().await?;
    }
    Ok(())
}

/// How many nodes report a prefix as current.
fn count_reports(lab: &Lab, prefix: u16) -> Result<usize> {
    let all = lab.kubectl(["get", "nodestates", "-o=jsonpath={..prefixes}"])?;
    Ok(all.matches(&format!("{}/64", address(prefix, 0))).count())
}

/// Drains the port.
fn count_solicitations(port: &FramePort) -> Result<usize> {
    let mut count = 0;
    while let Some(frame) = port.next_queued()? {
        count +=
            usize::from([12, 20, 54].map(|at| frame.bytes.get(at).copied()) == [0x86, 58, 133].map(Some));
    }
    Ok(count)
}

/// The client sends these frames five times a second, until `work` ends.
async fn while_sending(lab: &Lab, frames: &[Vec<u8>], work: impl Future<Output = Result<()>>) -> Result<()> {
    let port = FramePort::open(lab.client_host()?.netns(), "eth0")?;
    let mut ticks = tokio::time::interval(Duration::from_millis(200));
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            result = &mut work => return result,
            _ = ticks.tick() => frames.iter().try_for_each(|frame| port.send(frame))?,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn network_manager_networkd_and_the_kernel_follow_alike() -> Result<()> {
    let site = Site::start().await?;
    let lab = &site.lab;
    let mut router = radvd(lab, &[(0, SILENT)])?;
    let managers = [
        manage(lab, 1, NETWORK_MANAGER).await?,
        manage(lab, 2, NETWORKD).await?,
    ];
    site.serve(false).await?;
    let ipv4 = call_ipv4(lab).await?;
    for (old, new, prefixes) in [
        (0, 0xa, &[(0xa, SILENT)][..]),
        (0xa, 0xb, &[(0xa, DEPRECATED), (0xb, INFINITE)]),
        (0xb, 0xc, &[(0xc, SILENT)]),
    ] {
        router.kill()?;
        router = radvd(lab, prefixes)?;
        site.follows(new).await?;
        // The majority would hide one node's mistake.
        throughout(Duration::from_secs(5), "all nodes agree", async || {
            ensure!([count_reports(lab, old)?, count_reports(lab, new)?] == [0, 3]);
            Ok(())
        })
        .await?;
    }
    for manager in managers {
        manager.check_running()?;
    }
    check_undisturbed(ipv4)
}

#[tokio::test(flavor = "multi_thread")]
async fn other_hosts_and_restarts_move_nothing() -> Result<()> {
    let site = Site::start().await?;
    let lab = &site.lab;
    let router = radvd(lab, &[(0, SILENT)])?;
    site.serve(false).await?;
    let is_unmoved = async || {
        ensure!([count_reports(lab, 0)?, count_reports(lab, 0xbad)?] == [3, 0]);
        site.check_served(0).await
    };

    // The router is silent, so nothing contradicts the host.
    router.kill()?;
    let valid = advertisement(lab, 1800, 0xbad, 600)?;
    let tagged = [&valid[..12], &[0x81, 0, 0, 30], &valid[12..]].concat();
    let routed = [&valid[..21], &[254], &valid[22..]].concat();
    let frames = [advertisement(lab, 0, 0xbad, 600)?, tagged, routed];
    // No node receives this one, but the sender's packet sockets could see it.
    let outgoing = [&[2, 0, 0, 0, 0, 0x98], &valid[6..]].concat();
    FramePort::open(&lab.node("n3")?.netns()?, "eth0")?.send(&outgoing)?;
    while_sending(lab, &frames, throughout(QUIET, "the host is ignored", is_unmoved)).await?;

    let _router = radvd_with(lab, "UnicastOnly on;", &[(0, SILENT)])?;
    let port = FramePort::open(lab.router()?.netns(), "eth0")?;
    for (follows, expected) in [(true, 3), (false, 0)] {
        let patch = format!(r#"{{"spec": {{"followPrefix": {follows}}}}}"#);
        lab.kubectl(["patch", "addresspool", "lan", "--type=merge", "-p", &patch])?;
        restart_speakers(lab.nodes(), &lab.artifacts().speaker()).await?;
        throughout(QUIET, "only a solicitation reveals the prefix", async || {
            ensure!(!follows || count_reports(lab, 0)? == 3);
            Ok(())
        })
        .await?;
        ensure!(count_solicitations(&port)? == expected);
        site.check_served(0).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn follows_beside_a_release_that_infers_the_prefix() -> Result<()> {
    let mut site = Site::start().await?;
    let (lab, old) = (&site.lab, released(&site.lab, "0.6.0")?);
    let router = radvd(lab, &[(0, SILENT)])?;
    let _managers = [
        manage(lab, 2, NETWORK_MANAGER).await?,
        manage(lab, 3, NETWORK_MANAGER).await?,
    ];
    site.serve(false).await?;
    restart_speakers(&lab.nodes()[1..], &old.join("ferrolb-speaker")).await?;
    site.stays(0, "older speakers").await?;
    router.kill()?;
    let router = radvd(lab, &[(0, DEPRECATED), (0xa, SILENT)])?;
    site.follows(0xa).await?;

    // NetworkManager prefers an address for one second after each advertisement that deprecates it.
    let flicker = async {
        eventually(
            RECONCILE + REACTION,
            "most speakers report the old prefix",
            async || {
                ensure!(count_reports(lab, 0)? == 2);
                Ok(())
            },
        )
        .await?;
        throughout(QUIET, "the pool does not return", || site.check_served(0xa)).await
    };
    while_sending(lab, &[advertisement(lab, 0, 0, 0)?], flicker).await?;

    restart_speakers(&lab.nodes()[1..], &lab.artifacts().speaker()).await?;
    site.stays(0xa, "the upgrade").await?;
    site.controller.kill()?;
    site.controller.set_program(old.join("ferrolb-controller"));
    site.controller.start()?;
    site.stays(0xa, "an older controller").await?;
    router.kill()?;
    let _router = radvd(lab, &[(0xb, SILENT)])?;
    site.follows(0xb).await
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_replacement_from_radvd_moves_the_services() -> Result<()> {
    let site = Site::start().await?;
    let lab = &site.lab;
    let router = radvd(lab, &[(0, TIDY)])?;
    site.serve(false).await?;
    let ipv4 = call_ipv4(lab).await?;

    router.term()?;
    site.wait_doctor(Some("No node has heard a default router"))
        .await?;
    let port = FramePort::open(lab.client_host()?.netns(), "eth0")?;
    let confuse_n3 = |router_lifetime, preferred| {
        let frame = advertisement(lab, router_lifetime, 0xbad, preferred)?;
        port.send(&[&[2, 0xfe, 0, 0, 0, 13], &frame[6..]].concat())
    };
    confuse_n3(1800, 600)?;
    site.stays(0, "a router's reboot and a confused node").await?;
    site.wait_doctor(Some("1 of 3 have 2001:db8:bad::/64")).await?;
    confuse_n3(0, 0)?;

    let router = radvd(lab, &[(0, SILENT), (0xf000, SILENT)])?;
    site.wait_slaac(0xf000).await?;
    site.stays(0, "a second prefix").await?;
    site.wait_doctor(None).await?;

    router.kill()?;
    let router = radvd(lab, &[(0xa, TIDY), (0xf000, SILENT)])?;
    site.follows(0xa).await?;

    router.term()?;
    site.stays(0xa, "a reboot beside a second prefix").await?;
    site.wait_doctor(Some("moves to 2001:db8:f000::/64")).await?;
    let router = radvd(lab, &[(0xa, SILENT), (0xf000, SILENT)])?;
    site.wait_doctor(None).await?;

    // The first prefix returns, and its successor is never withdrawn.
    router.kill()?;
    let _router = radvd(lab, &[(0, SILENT), (0xf000, SILENT)])?;
    site.follows(0).await?;
    check_undisturbed(ipv4)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_datapath_outlives_the_addresses_of_the_nodes() -> Result<()> {
    let site = Site::start().await?;
    let lab = &site.lab;
    let router = radvd(lab, &[(0, SILENT)])?;
    site.serve(true).await?;
    site.wait_steered(0).await?;
    let owner = lab.owned(VIPS[0]).await?;
    let ipv4 = call_ipv4(lab).await?;

    router.kill()?;
    let router = radvd(lab, &[(0, WITHDRAWN), (0xa, SILENT)])?;
    site.follows(0xa).await?;
    site.wait_steered(0xa).await?;

    // Some network managers remove the old addresses at once.
    router.kill()?;
    for node in lab.nodes() {
        node.exec(
            "ip",
            &["-6", "address", "flush", "dev", "eth0", "scope", "global"],
        )?;
    }
    site.stays(0xa, "nodes without addresses").await?;
    let _router = radvd(lab, &[(0xb, SILENT)])?;
    site.follows(0xb).await?;
    site.wait_steered(0xb).await?;
    check_undisturbed(ipv4)?;
    ensure!(lab.owned(VIPS[0]).await? == owner, "the IPv4 address moved");

    lab.node("n2")?.term_datapath().await?;
    lab.node("n2")?.start_datapath()?;
    site.wait_steered(0xb).await?;
    site.wait_doctor(None).await
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_from_dnsmasq_survive_a_killed_controller_and_a_rollback() -> Result<()> {
    let mut site = Site::start().await?;
    let lab = &site.lab;
    let _router = dnsmasq(lab)?;
    site.serve(false).await?;
    let ipv4 = call_ipv4(lab).await?;
    delegate(lab, &[0xa])?;
    site.follows(0xa).await?;

    lab.apply(HOLD_BACK)?;
    delegate(lab, &[0xb])?;
    wait_reachable(lab, 0xb, 0x201).await?;
    site.controller.kill()?;
    ensure!(lab.wait_addresses("sharer", 2).await?[1] == address(0xa, 0x201));
    lab.kubectl(["delete", "validatingadmissionpolicybinding", "hold-back"])?;
    site.controller.start()?;
    eventually(RECONCILE, "the change is complete", || site.check_served(0xb)).await?;

    check_undisturbed(ipv4)?;
    roll_back_and_upgrade(&mut site).await
}

async fn roll_back_and_upgrade(site: &mut Site) -> Result<()> {
    let lab = &site.lab;
    let released = released(lab, "0.5.0")?;
    restart_speakers(lab.nodes(), &released.join("ferrolb-speaker")).await?;
    site.wait_doctor(Some("PrefixNotFollowed")).await?;
    eventually(RECONCILE, "released speakers serve", || site.check_served(0xb)).await?;

    site.controller.kill()?;
    site.controller.set_program(released.join("ferrolb-controller"));
    site.controller.start()?;
    eventually(RECONCILE, "the written prefix is back", || {
        site.check_rolled_back()
    })
    .await?;
    lab.wait_served(VIPS[0]).await?;

    site.controller.kill()?;
    site.controller.set_program(lab.artifacts().controller());
    site.controller.start()?;
    wait_reachable(lab, 0xb, 0x208).await?;
    wait_reachable(lab, 0xb, 0x209).await
}
