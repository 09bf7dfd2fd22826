//! Cilium changes nothing outside its nodes, although they share the machine's kernel and files.

use std::fs;
use std::net::UdpSocket;
use std::path::Path;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::lab::node_init::{CILIUM_SYSCTLS, KUBELET_SYSCTLS};
use ferrolb_tests::timeouts::REACTION;
use serde_json::json;

use super::site::Site;

/// What Cilium's pods create or fill on a real node.
const DIRECTORIES: [&str; 6] = [
    "/etc/cni/net.d",
    "/etc/sysctl.d",
    "/lib/modules",
    "/opt/cni/bin",
    "/run/cilium",
    "/sys/fs/bpf",
];

/// The values of the sysctls and the entries of the directories.
pub(super) struct Machine(Vec<String>);

impl Machine {
    pub(super) fn read() -> Result<Self> {
        let mut facts = Vec::new();
        for sysctl in CILIUM_SYSCTLS.iter().chain(&KUBELET_SYSCTLS) {
            facts.push(format!("{sysctl} = {}", fs::read_to_string(sysctl)?.trim()));
        }
        for directory in DIRECTORIES.into_iter().filter(|path| Path::new(path).exists()) {
            facts.push(directory.to_owned());
            for entry in fs::read_dir(directory)? {
                facts.push(entry?.path().display().to_string());
            }
        }
        facts.sort();
        Ok(Self(facts))
    }

    pub(super) async fn is_unchanged(&self, site: &Site) -> Result<()> {
        let (Self(before), Self(now)) = (self, Self::read()?);
        ensure!(
            *before == now,
            "the machine had {before:#?}, and now has {now:#?}"
        );
        socket_programs_apply_only_to_nodes(site).await
    }
}

/// Cilium's socket program refuses to connect to a Service without endpoints. It applies to a cgroup, whatever the
/// network namespace, and the lab's client is in this test's cgroup. Connecting a UDP socket sends nothing.
async fn socket_programs_apply_only_to_nodes(site: &Site) -> Result<()> {
    let lab = site.lab();
    let spec = json!({"type": "ClusterIP", "selector": null, "ports": [{"port": 80, "protocol": "UDP"}]});
    site.create_service("empty", &json!({"spec": spec}))?;
    let address = lab.kubectl(["get", "service/empty", "-o=jsonpath={.spec.clusterIP}"])?;
    let connect = format!("(exec 3<>/dev/udp/{address}/80) || echo refused");
    for node in lab.nodes() {
        eventually(REACTION, "the program applies to the node", async || {
            let printed = lab
                .exec_in_cilium(&node.name(), &["bash", "-c", &connect])
                .await?;
            ensure!(printed.contains("refused"), "{} connects", node.name());
            Ok(())
        })
        .await?;
    }
    let outside = lab.client_host()?;
    outside
        .netns()
        .run(|| Ok(UdpSocket::bind("0.0.0.0:0")?.connect((address.as_str(), 80))?))
}
