//! Moves VIPs between speakers, by handover and by killing the owner.

use std::fs;
use std::net::IpAddr;

use anyhow::{Result, bail};
use ferrolb_tests::lab::Lab;
use ferrolb_tests::oracle::{Cause, NodeEvent};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::owners;
use crate::cluster::fixtures;

/// Makes `node` the owner of every VIP.
pub(super) async fn hand_over(lab: &Lab, vips: &[IpAddr], node: &str) -> Result<()> {
    let annotate = |change: &str| lab.kubectl(["annotate", "addressclaims", "--all", change]);
    annotate(&format!("ferrolb.io/move-to={node}"))?;
    fixtures::wait_owned_by(lab, vips, node).await?;
    owners::wait_speakers_agree(lab, vips).await?;
    owners::wait_single_owners(lab, vips).await?;
    annotate("ferrolb.io/move-to-")?;
    Ok(())
}

/// Kills the speaker on `node` and checks that the others take over its VIPs.
pub(super) async fn kill_owner(lab: &Lab, vips: &[IpAddr], node: &str) -> Result<()> {
    fixtures::wait_owned_by(lab, vips, node).await?;
    let pid = speaker_pid(lab, node)?;
    let oracle = lab.oracle()?;
    // Stop the process first. Otherwise the kubelet restarts it at once, and the restarted speaker
    // could hide a failed takeover.
    oracle.tell(node, NodeEvent::Isolated(Cause::Freeze));
    kill(pid, Signal::SIGSTOP)?;
    for vip in vips {
        lab.wait_owner(*vip, Some(node)).await?;
    }
    owners::wait_single_owners(lab, vips).await?;
    kill(pid, Signal::SIGKILL)?;
    oracle.tell(node, NodeEvent::Ended);
    oracle.tell(node, NodeEvent::Reachable(Cause::Freeze));
    Ok(())
}

/// Finds the speaker process in the cgroup of one node of this lab.
fn speaker_pid(lab: &Lab, node: &str) -> Result<Pid> {
    let cgroup = format!("/ferrolb-{}/{node}/", lab.home().id().as_str());
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        let read = |file| fs::read_to_string(entry.path().join(file)).unwrap_or_default();
        if read("cgroup").contains(&cgroup) && read("comm").trim() == "ferrolb-speaker" {
            return Ok(Pid::from_raw(entry.file_name().to_string_lossy().parse()?));
        }
    }
    bail!("{node} has no speaker process")
}
