//! Runs OpenBGPD. The plugin prints no configuration for it, and Debian's build installs no kernel routes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use anyhow::Result;
use serde::Deserialize;

use super::LOCAL_ASN;
use crate::lab::host::Host;
use crate::lab::process::{Launch, Process};
use crate::lab::{Lab, netns};

/// Gives the daemon its user and that user's home, without changing the host.
const ENTER: &str = r#"mount -t tmpfs lab /run; mkdir /run/openbgpd
echo '_openbgpd:x:999:999::/run/openbgpd:/bin/false' > /run/passwd; mount --bind /run/passwd /etc/passwd; exec "$@""#;

/// A running daemon. Dropping it kills it.
#[derive(Debug)]
pub struct OpenBgpd {
    process: Process,
    client: PathBuf,
    socket: PathBuf,
}

#[derive(Deserialize)]
struct Rib {
    #[serde(default)]
    rib: Vec<Path>,
}

#[derive(Deserialize)]
struct Path {
    exit_nexthop: IpAddr,
    #[serde(default)]
    best: bool,
    #[serde(default)]
    ecmp: bool,
}

impl OpenBgpd {
    /// Starts the daemon with every node as a neighbor, at any distance.
    pub fn start(lab: &Lab, host: &Host, asn: u32) -> Result<Self> {
        let (root, home) = (lab.artifacts().openbgpd(), lab.home());
        let (file, socket) = (home.logs().join("openbgpd.conf"), home.path("openbgpd.ctl"));
        let neighbors = lab
            .nodes()
            .iter()
            .map(|node| format!("neighbor {}\n", node.lan().ipv4()));
        let configuration = format!(
            "AS {asn}\nrouter-id 198.51.100.100\nsocket {socket:?}\nfib-update no\nnexthop qualify via default\n\
             group nodes {{\nremote-as {LOCAL_ASN}\nmultihop 8\npassive\nannounce IPv4 unicast\nannounce IPv6 unicast\n\
             {}}}\nallow from any\n",
            String::from_iter(neighbors)
        );
        fs::write(&file, configuration)?;
        let launch = Launch::new("openbgpd", host.netns(), "unshare")
            .args(["--mount", "sh", "-ec", ENTER, "sh"])
            .args([root.join("usr/sbin/bgpd"), "-d".into(), "-f".into(), file])
            .env(
                "LD_LIBRARY_PATH",
                root.join(format!("usr/lib/{}-linux-gnu", env::consts::ARCH)),
            );
        Ok(Self {
            process: launch.start(home)?,
            client: root.join("usr/sbin/bgpctl"),
            socket,
        })
    }

    /// The next hops of the equally good paths to a VIP.
    pub fn gateways(&self, vip: IpAddr) -> Result<BTreeSet<IpAddr>> {
        self.process.check_running()?;
        let mut client = Command::new(&self.client);
        client
            .arg("-js")
            .arg(&self.socket)
            .args(["show", "rib", &vip.to_string()]);
        let paths = serde_json::from_str::<Rib>(&netns::output(&mut client)?)?.rib;
        let used = paths.into_iter().filter(|path| path.best || path.ecmp);
        Ok(used.map(|path| path.exit_nexthop).collect())
    }
}
