//! Runs FRR from its unpacked package, and reads its tables.
//!
//! FRR expects the package's files in `/etc`, the group `frrvty`, and fixed paths for its sockets. Each program
//! gets them in a mount namespace of its own, so that the host is unchanged and several routers can run at once.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use super::router::Path;
use crate::lab::netns::Netns;
use crate::lab::process::{Launch, Process};
use crate::lab::{Lab, eventually};
use crate::timeouts::REACTION;

const ENTER: &str = r#"
state=$1 packages=$2 libraries=$3
shift 3
mount -t overlay lab /etc -o "lowerdir=$state/etc:$packages/etc:/etc"
mount --bind "$state/run" /run
mount --bind "$state/tmp" /var/tmp
export HOME="$state" LD_LIBRARY_PATH="$libraries"
exec "$@"
"#;

/// The others connect to zebra as they start, and retry only after a while.
const DAEMONS: [&str; 3] = ["zebra", "bfdd", "bgpd"];

/// Runs as root, logs to stdout, and is configured only through vtysh's Unix socket.
const DAEMON_FLAGS: &str = "--user=root --group=root --vty_port=0 --log=stdout --config_file=/dev/null";

/// The number behind the one community that the tests use and FRR prints by name.
const NO_EXPORT: &str = "65535:65281";

/// Running daemons. Dropping it kills them.
#[derive(Debug)]
pub(super) struct Frr {
    daemons: Vec<Process>,
    netns: Netns,
    state: PathBuf,
    packages: PathBuf,
    libraries: String,
}

#[derive(Deserialize)]
struct Route {
    #[serde(default)]
    paths: Vec<FrrPath>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct FrrPath {
    peer: PathPeer,
    nexthops: Vec<NextHop>,
    aspath: Text,
    loc_prf: Option<u32>,
    community: Option<Text>,
    large_community: Option<Text>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PathPeer {
    peer_id: IpAddr,
}

#[derive(Deserialize)]
struct NextHop {
    ip: IpAddr,
}

/// An attribute as words.
#[derive(Deserialize)]
struct Text {
    string: String,
}

/// The sessions of one IP family.
#[derive(Deserialize)]
struct Summary {
    #[serde(default)]
    peers: BTreeMap<String, Session>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Session {
    state: String,
    #[serde(default)]
    pfx_rcd: u64,
}

impl Frr {
    /// Starts the daemons and loads the configuration. Fails if FRR rejects a line of it.
    pub(super) async fn start(lab: &Lab, netns: &Netns, name: &str, configuration: &str) -> Result<Self> {
        let (home, state) = (lab.home(), lab.home().path(name));
        if state.exists() {
            fs::remove_dir_all(&state)?;
        }
        for directory in ["etc", "run/frr", "tmp"] {
            fs::create_dir_all(state.join(directory))?;
        }
        fs::write(state.join("etc/group"), "root:x:0:\nfrrvty:x:0:\n")?;
        let mut frr = Self {
            daemons: Vec::new(),
            netns: netns.clone(),
            state,
            packages: fs::canonicalize(lab.artifacts().routers())?,
            libraries: lab.artifacts().router_libraries(),
        };
        for daemon in DAEMONS {
            let process = Launch::new(format!("{name}-{daemon}"), netns, "unshare")
                .args(frr.entering(&format!("usr/lib/frr/{daemon}")))
                .args(DAEMON_FLAGS.split(' '))
                // Otherwise FRR 8 deletes an IPv6 route before it adds the changed one, and drops packets in between.
                .args((daemon == "zebra").then_some("--v6-rr-semantics"))
                .start(home)?;
            let socket = frr.state.join(format!("run/frr/{daemon}.vty"));
            eventually(REACTION, &format!("{daemon} listens"), async || {
                process.check_running()?;
                ensure!(socket.exists(), "there is no {}", socket.display());
                Ok(())
            })
            .await?;
            frr.daemons.push(process);
        }
        fs::write(home.logs().join(format!("{name}.conf")), configuration)?;
        fs::write(frr.state.join("run/frr.conf"), configuration)?;
        frr.vtysh(["--inputfile", "/run/frr.conf"])?;
        Ok(frr)
    }

    pub(super) fn paths(&self, prefix: &str) -> Result<Vec<Path>> {
        let family = if prefix.contains(':') { "ipv6" } else { "ipv4" };
        let text = self.vtysh(["--command", &format!("show bgp {family} unicast {prefix} json")])?;
        let route: Route =
            serde_json::from_str(&text).with_context(|| format!("unexpected route: {text}"))?;
        route.paths.iter().map(FrrPath::convert).collect()
    }

    pub(super) fn received(&self, neighbor: IpAddr) -> Result<Option<u64>> {
        let text = self.vtysh(["--command", "show bgp summary json"])?;
        let families: BTreeMap<String, Summary> =
            serde_json::from_str(&text).with_context(|| format!("unexpected summary: {text}"))?;
        let neighbor = neighbor.to_string();
        let sessions = families.values().filter_map(|family| family.peers.get(&neighbor));
        let established = sessions.filter(|session| session.state == "Established");
        Ok(established
            .map(|session| session.pfx_rcd)
            .reduce(|sum, count| sum + count))
    }

    fn vtysh(&self, arguments: [&str; 2]) -> Result<String> {
        self.daemons.iter().try_for_each(Process::check_running)?;
        let entering = self.entering("usr/bin/vtysh");
        let all: Vec<_> = entering.iter().map(String::as_str).chain(arguments).collect();
        self.netns.exec("unshare", &all)
    }

    /// The arguments with which `unshare` runs a program of the package.
    fn entering(&self, program: &str) -> Vec<String> {
        let mut arguments = Vec::from(["--mount", "sh", "-ec", ENTER, "sh"].map(str::to_owned));
        arguments.extend([
            self.state.display().to_string(),
            self.packages.display().to_string(),
            self.libraries.clone(),
            self.packages.join(program).display().to_string(),
        ]);
        arguments
    }
}

impl FrrPath {
    fn convert(&self) -> Result<Path> {
        let as_path = self.aspath.string.split_whitespace();
        let as_path = as_path.filter(|word| *word != "Local").map(str::parse::<u32>);
        let communities = self.community.iter().chain(&self.large_community);
        let communities = communities.flat_map(|text| text.string.split_whitespace());
        Ok(Path {
            peer: self.peer.peer_id,
            next_hop: self.nexthops.first().context("a path has no next hop")?.ip,
            as_path: as_path.collect::<Result<_, _>>()?,
            local_preference: self.loc_prf.unwrap_or(100),
            communities: communities
                .map(|word| word.replace("no-export", NO_EXPORT))
                .collect(),
        })
    }
}
