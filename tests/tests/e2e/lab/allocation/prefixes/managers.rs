//! Hands a node's LAN interface to a real network manager, which does SLAAC in user space.

use std::fs;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::process::{Launch, Process};
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::SETTLING;

pub(super) const NETWORK_MANAGER: &str = "NetworkManager";
pub(super) const NETWORKD: &str = "systemd-networkd";

/// Returns once the manager has configured an address from the router's advertisements.
pub(super) async fn manage(lab: &Lab, number: u8, manager: &str) -> Result<Process> {
    let netns = lab.node(&format!("n{number}"))?.netns()?;
    let ip = |words: &str| netns.exec("ip", &Vec::from_iter(words.split_whitespace()));
    let pod_routes =
        ip("route show root 10.244.0.0/16 dev eth0")? + &ip("-6 route show root fd00::/8 dev eth0")?;
    netns.sysctl(&[("net/ipv6/conf/eth0/accept_ra", "0")])?;
    ip("-6 address flush dev eth0 scope global")?;
    ip("-6 route flush dev eth0 proto ra")?;
    let process = Launch::new(format!("{manager}-n{number}"), &netns, "unshare")
        .args(["--mount", "--uts", "sh", "-ec", include_str!("managers.sh"), "sh"])
        .args([fs::canonicalize(lab.artifacts().network_managers())?])
        .args([manager, &number.to_string()])
        .start(lab.home())?;
    eventually(SETTLING, &format!("{manager} configures eth0"), async || {
        process.check_running()?;
        let addresses = ip("-6 address show dev eth0 dynamic -tentative")?;
        ensure!(addresses.contains("2001:db8:"), "{}", process.last_lines(20));
        Ok(())
    })
    .await?;
    // NetworkManager removes them when it takes over.
    for route in pod_routes.lines() {
        ip(&format!("route replace {route} dev eth0"))?;
    }
    Ok(process)
}
