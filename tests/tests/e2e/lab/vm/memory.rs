//! Memory pressure.

use anyhow::{Result, ensure};
use ferrolb_tests::lab::guest::Arch;
use ferrolb_tests::lab::kube_proxy::ProxyMode;
use ferrolb_tests::lab::process::Launch;
use ferrolb_tests::lab::{Lab, VIPS, eventually};
use ferrolb_tests::timeouts::EMULATED;

use super::{start, wait_resolved};

/// The write fails once nothing is left to reclaim, and does not end while programs keep rereading their code.
const RECLAIM: &str =
    "timeout -s KILL 10 sh -c 'while :; do echo 2G > /sys/fs/cgroup/memory.reclaim; done'; true";

#[tokio::test(flavor = "multi_thread")]
async fn reclaim_evicts_no_code_of_the_speaker_or_the_proxy() -> Result<()> {
    let lab = start(
        Lab::builder()
            .bare_nodes(1)
            .guest(Arch::HOST, ProxyMode::default()),
    )
    .await?;
    let node = lab.node("n1")?;
    let _control = Launch::new("sleep", &node.netns()?, "sleep")
        .args(["600"])
        .start(lab.home())?;
    wait_resolved(&lab, &VIPS, "n1").await?;
    node.start_datapath()?;
    let is_ready = async || node.exec("/run/bin/wget", &["-qO-", "http://127.0.0.1:7983/readyz"]);
    eventually(EMULATED, "the proxy is ready", is_ready).await?;
    let resident = |program: &str| -> Result<u32> {
        let script = format!("awk '/^RssFile/ {{ print $2 }}' /proc/$(pidof -s {program})/status");
        Ok(node.exec("sh", &["-c", &script])?.trim().parse()?)
    };
    let programs = ["sleep", "ferrolb-speaker", "ferrolb-proxy"];
    let sizes = programs.map(resident);
    node.exec("sh", &["-c", RECLAIM])?;
    for (program, before) in programs.into_iter().zip(sizes) {
        let (before, after) = (before?, resident(program)?);
        ensure!(
            (after < before) == (program == "sleep"),
            "{program} had {before} KiB of files in memory, and has {after} KiB"
        );
    }
    wait_resolved(&lab, &VIPS, "n1").await
}
