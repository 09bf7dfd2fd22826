//! Runs BIRD 2, and parses what its client prints.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use super::router::Path;
use crate::lab::netns::{self, Netns};
use crate::lab::process::{Launch, Process};
use crate::lab::{Lab, eventually};
use crate::timeouts::REACTION;

/// Hides the host's journal, to which the plugin's configuration would log.
const ENTER: &str = r#"mount -t tmpfs lab /run; exec "$@""#;

/// A running daemon. Dropping it kills it.
#[derive(Debug)]
pub(crate) struct Bird {
    pub(crate) process: Process,
    client: PathBuf,
    socket: PathBuf,
    /// The configuration, which is kept with the logs.
    file: PathBuf,
}

impl Bird {
    /// Starts the daemon and waits until it answers.
    pub(crate) async fn start(lab: &Lab, netns: &Netns, name: &str, configuration: &str) -> Result<Self> {
        let (home, programs) = (lab.home(), lab.artifacts().routers().join("usr/sbin"));
        let file = home.logs().join(format!("{name}.conf"));
        let socket = home.path(&format!("{name}.ctl"));
        fs::write(&file, configuration).with_context(|| format!("cannot write {}", file.display()))?;
        let launch = Launch::new(name, netns, "unshare")
            .args(["--mount", "sh", "-ec", ENTER, "sh"])
            .args([programs.join("bird"), "-d".into(), "-c".into(), file.clone()])
            .args(["-s".into(), socket.clone()])
            .env("LD_LIBRARY_PATH", lab.artifacts().router_libraries());
        let bird = Self {
            process: launch.start(home)?,
            client: programs.join("birdcl"),
            socket,
            file,
        };
        eventually(REACTION, &format!("{name} answers"), async || {
            bird.process.check_running()?;
            bird.command("show status")
        })
        .await?;
        Ok(bird)
    }

    /// Runs a command of the client and returns its output.
    pub(crate) fn command(&self, line: &str) -> Result<String> {
        let mut client = Command::new(&self.client);
        netns::output(client.arg("-s").arg(&self.socket).args(line.split(' ')))
    }

    /// Replaces the configuration of the running daemon.
    pub(super) fn configure(&self, configuration: &str) -> Result<()> {
        fs::write(&self.file, configuration)?;
        self.command("configure").map(drop)
    }

    pub(super) fn paths(&self, prefix: &str) -> Result<Vec<Path>> {
        match self.command(&format!("show route {prefix} all")) {
            Err(error) if error.to_string().contains("Network not found") => Ok(Vec::new()),
            text => parse_paths(&text?),
        }
    }

    pub(super) fn received(&self, neighbor: IpAddr) -> Result<Option<u64>> {
        let text = self.command("show protocols all")?;
        let neighbor = neighbor.to_string();
        let has =
            |protocol: &str, name: &str, value: &str| fields(protocol, name).any(|found| found == value);
        let session = text.split("\n\n").find(|protocol| {
            has(protocol, "Neighbor address:", &neighbor) && has(protocol, "BGP state:", "Established")
        });
        let Some(session) = session else {
            return Ok(None);
        };
        let counts = fields(session, "Routes:").map(str::parse::<u64>);
        Ok(Some(counts.sum::<Result<u64, _>>()?))
    }
}

/// The first word after `name` in each line that starts with it, without the zone of an address.
fn fields<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    let values = text
        .lines()
        .filter_map(move |line| line.trim().strip_prefix(name));
    values.filter_map(|value| value.trim().split([' ', '%']).next())
}

/// Each path has a heading with its protocol in brackets, and then an indented line for each attribute.
fn parse_paths(text: &str) -> Result<Vec<Path>> {
    let mut routes: Vec<BTreeMap<&str, &str>> = Vec::new();
    for line in text.lines() {
        if let Some(attribute) = line.strip_prefix("\tBGP.") {
            let (name, value) = attribute.split_once(':').context("an attribute has no value")?;
            let route = routes.last_mut().context("an attribute has no route")?;
            route.insert(name, value.trim());
        } else if let Some((protocol, _)) = line.split_once(']') {
            let peer = protocol.split_once(" from ").map(|(_, peer)| ("from", peer));
            routes.push(BTreeMap::from_iter(peer));
        }
    }
    let learned = routes.iter().filter(|route| route.contains_key("next_hop"));
    learned.map(parse_path).collect()
}

fn parse_path(route: &BTreeMap<&str, &str>) -> Result<Path> {
    let value = |name: &str| route.get(name).copied().unwrap_or_default();
    let next_hop = value("next_hop").split(' ').next().unwrap_or_default();
    let tuples = [value("community"), value("large_community")].concat();
    let tuples = tuples.replace([' ', '('], "").replace(',', ":");
    let as_path = value("as_path").split_whitespace().map(str::parse::<u32>);
    Ok(Path {
        // BIRD leaves out a peer that is also the next hop.
        peer: route.get("from").unwrap_or(&next_hop).parse()?,
        next_hop: next_hop.parse()?,
        as_path: as_path.collect::<Result<_, _>>()?,
        local_preference: value("local_pref").parse()?,
        communities: tuples.split_terminator(')').map(str::to_owned).collect(),
    })
}
