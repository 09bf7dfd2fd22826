//! Pools with `followPrefix`, behind radvd and dnsmasq.

mod router;
mod site;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::caller::Caller;
use ferrolb_tests::lab::{Lab, VIPS, eventually};
use ferrolb_tests::manual;
use ferrolb_tests::release::Release;
use ferrolb_tests::timeouts::{REACTION, RECONCILE};

use self::router::{SILENT, TIDY, WITHDRAWN, address, delegate, dnsmasq, radvd};
use self::site::Site;
use crate::plugin::Plugin;

const PAGE: &str = "ipv6-prefix.md";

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

async fn wait_reachable(lab: &Lab, prefix: u16, suffix: u16) -> Result<()> {
    let (client, vip) = (lab.remote_host()?, address(prefix, suffix));
    eventually(RECONCILE, &format!("{vip} serves"), || client.http_get(vip, 80))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_manual_works_and_doctor_leads_to_it() -> Result<()> {
    let site = Site::start().await?;
    let (lab, user) = (&site.lab, Plugin::of(&site.lab));
    let router = radvd(lab, &[(0xa, TIDY)])?;
    lab.start_speakers(&["--failover-profile=relaxed"]).await?;
    for (_, manifests) in manual::yaml_examples()?
        .iter()
        .filter(|(page, _)| page.ends_with(PAGE))
    {
        lab.apply(&manifests.replace("192.168.1.", "192.0.2."))?;
    }
    wait_reachable(lab, 0xa, 0x110).await?;
    let [check] = manual::commands(PAGE, "Check the result")?;
    user.paste(&check)?
        .expect(0, &["2001:db8:a::/64", "2001:db8:a::110"])?;
    site.wait_doctor(None).await?;

    lab.kubectl(["annotate", "service", "web", "ferrolb.io/load-balancer-ips-"])?;
    let fixed = r#"{"spec": {"followPrefix": false, "addresses": ["192.0.2.210", "2001:db8:a::100/120"]}}"#;
    lab.kubectl(["patch", "addresspool", "lan", "--type=merge", "-p", fixed])?;
    site.wait_doctor(None).await?;
    router.term()?;
    router.wait(REACTION).await?;
    let _router = radvd(lab, &[(0xb, TIDY)])?;
    site.wait_doctor(Some("spec.followPrefix")).await?;
    let [enable] = manual::commands(PAGE, "Convert an existing pool")?;
    user.paste(&enable)?.expect(0, &["patched"])?;
    wait_reachable(lab, 0xb, 0x110).await?;
    site.wait_doctor(None).await
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_replacement_from_radvd_moves_the_services() -> Result<()> {
    let site = Site::start().await?;
    let lab = &site.lab;
    let router = radvd(lab, &[(0, TIDY)])?;
    site.serve(false).await?;
    let ipv4 = call_ipv4(lab).await?;

    router.term()?;
    site.wait_doctor(Some("No node has a current SLAAC address"))
        .await?;
    let confused = lab.node("n3")?.netns()?;
    confused.ip(&["address add 2001:db8:bad::13/64 dev eth0 valid_lft 600 preferred_lft 600"])?;
    site.stays(0, "a router's reboot and a confused node").await?;
    site.wait_doctor(Some("1 of 3 have 2001:db8:bad::/64")).await?;
    confused.ip(&["address del 2001:db8:bad::13/64 dev eth0"])?;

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
    let release = Release::all()
        .find(|it| it.name == "9cfba251")
        .context("no such release")?;
    let released = lab.artifacts().release(&release)?;
    for node in lab.nodes() {
        node.term_speaker().await?;
        node.start_speaker_from(released.join("ferrolb-speaker"))?;
        node.wait_speaker_ready().await?;
    }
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
