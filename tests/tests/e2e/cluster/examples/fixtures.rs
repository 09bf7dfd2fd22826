//! Provides what the examples expect of a user's site: images, a NAS and a second network.

use std::fs;

use anyhow::{Context, Result};
use ferrolb_tests::lab::Lab;
use ferrolb_tests::lab::process::{Launch, Process};

/// Loads the images that xtask has packed under the names in the manifests.
pub(super) fn load_images(lab: &Lab) -> Result<()> {
    let archives = fs::read_dir(lab.artifacts().example_images())
        .context("run `cargo xtask test --full` with micromamba in the PATH")?;
    for archive in archives {
        let archive = archive?.path();
        for node in lab.nodes() {
            node.load_image(&archive)?;
        }
    }
    Ok(())
}

/// Starts a web server named `nas` at 192.0.2.50:5000, on the router.
pub(super) fn start_nas(lab: &Lab) -> Result<Process> {
    let router = lab.router()?;
    router.netns().ip(&["addr add 192.0.2.50/24 dev eth0"])?;
    Launch::new("nas", router.netns(), lab.artifacts().testapp())
        .args(["serve", "-http=192.0.2.50:5000"])
        .env("POD_NAME", "nas")
        .start(lab.home())
}

/// Connects the remote host and every node's `eth1` to 192.168.20.0/24.
pub(super) fn add_second_network(lab: &Lab) -> Result<()> {
    lab.oracle()?.leave_alone([192, 168, 20, 245].into());
    let remote = lab.remote_host()?;
    let remote = remote.netns();
    remote.ip(&[
        "link add iot type bridge",
        "addr add 192.168.20.100/24 dev iot",
        "link set iot up",
    ])?;
    for node in lab.nodes() {
        let (name, netns) = (node.name(), node.netns()?);
        remote.ip(&[
            &format!("link add {name} type veth peer name eth1 netns {}", netns.name()),
            &format!("link set {name} master iot up"),
        ])?;
        let host = node.lan().ipv4().octets()[3];
        netns.ip(&[
            &format!("addr add 192.168.20.{host}/24 dev eth1"),
            "link set eth1 up",
        ])?;
    }
    Ok(())
}
