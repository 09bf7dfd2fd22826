//! Runs FerroLB as plain processes: controller replicas in the control plane's namespace, and a speaker on each
//! node.

use std::fs;
use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::lab::artifacts::Artifacts;
use crate::lab::eventually::eventually;
use crate::lab::home::Home;
use crate::lab::netns::Netns;
use crate::lab::node::Node;
use crate::lab::process::{Launch, Process};
use crate::lab::{Lab, http};
use crate::timeouts::RECONCILE;

/// The value of `--namespace`.
pub const NAMESPACE: &str = "ferrolb-system";

/// The name of the Lease, in that namespace.
pub const LEASE: &str = "ferrolb-controller";

/// The UDP gossip port.
pub const GOSSIP_PORT: u16 = 7979;

/// The first replica's admin port. Replicas share a network namespace, so each uses the next port.
const CONTROLLER_ADMIN: u16 = 7990;

/// The admin port of every speaker.
const SPEAKER_ADMIN: u16 = 7981;

/// One replica of the controller.
#[derive(Debug)]
pub struct Controller {
    home: Home,
    netns: Netns,
    launch: Launch,
    admin: SocketAddr,
    process: Option<Process>,
}

impl Controller {
    pub(crate) fn new(home: &Home, artifacts: &Artifacts, netns: &Netns, index: u16, flags: &[&str]) -> Self {
        let admin = SocketAddr::from((Ipv4Addr::LOCALHOST, CONTROLLER_ADMIN + index));
        let launch = Launch::new(format!("controller-{index}"), netns, artifacts.controller())
            .args(common(home, "admin"))
            .args([format!("--admin-bind={admin}")])
            .args(flags)
            .env("POD_NAME", format!("controller-{index}"));
        Self {
            home: home.clone(),
            netns: netns.clone(),
            launch,
            admin,
            process: None,
        }
    }

    /// Starts it without waiting; see [`Controller::wait_ready`].
    pub fn start(&mut self) -> Result<()> {
        if self.process.is_some() {
            bail!("{} is already running", self.launch.name);
        }
        self.process = Some(self.launch.start(&self.home)?);
        Ok(())
    }

    /// Sets the binary for every later start.
    pub fn set_program(&mut self, program: PathBuf) {
        self.launch.program = program;
    }

    /// Kills it with SIGKILL.
    pub fn kill(&mut self) -> Result<()> {
        let process = self.process.take();
        process
            .with_context(|| format!("{} is not running", self.launch.name))?
            .kill()
    }

    /// The running process, to freeze, thaw or read the log of.
    pub fn process(&self) -> Result<&Process> {
        self.process
            .as_ref()
            .with_context(|| format!("{} is not running", self.launch.name))
    }

    /// Waits until `/readyz` succeeds.
    pub async fn wait_ready(&self) -> Result<()> {
        wait_ready(&self.netns, self.admin, self.process()?).await
    }

    /// The namespace and the address of its admin server.
    pub const fn admin_address(&self) -> (&Netns, SocketAddr) {
        (&self.netns, self.admin)
    }

    /// Sends a GET request to its admin server.
    pub async fn admin(&self, path: &str) -> Result<http::Answer> {
        http::request(&self.netns, "GET", self.admin, path).await
    }

    /// Fetches `/debug/state`.
    pub async fn state(&self) -> Result<Value> {
        let answer = self.admin("/debug/state").await?;
        ensure!(answer.status == 200, "{answer:?}");
        Ok(serde_json::from_str(&answer.body)?)
    }

    /// Whether it is the leader.
    pub async fn is_leading(&self) -> Result<bool> {
        let state = self.state().await?;
        let leading = state.get("leading").and_then(Value::as_bool);
        leading.with_context(|| format!("/debug/state has no `leading` field: {state}"))
    }
}

/// Waits for a leader and returns its index.
pub async fn leader(controllers: &[Controller]) -> Result<usize> {
    eventually(RECONCILE, "a leader is elected", async || {
        for (index, controller) in controllers.iter().enumerate() {
            if controller.is_leading().await? {
                return Ok(index);
            }
        }
        bail!("no leader")
    })
    .await
}

impl Lab {
    /// Restarts the speakers from another directory, from which the proxies will start too.
    pub(crate) async fn use_programs(&self, directory: &Path) -> Result<()> {
        for node in self.nodes() {
            node.set_datapath_program(directory.join("ferrolb-proxy"));
            node.term_speaker().await?;
            node.start_speaker_from(directory.join("ferrolb-speaker"))?;
            node.wait_speaker_ready().await?;
        }
        Ok(())
    }
}

impl Node {
    /// Waits until the speaker's `/readyz` succeeds.
    pub async fn wait_speaker_ready(&self) -> Result<()> {
        let netns = self.netns()?;
        eventually(
            RECONCILE,
            &format!("the speaker of {} is ready", self.name()),
            async || {
                self.speaker()?.check_running()?;
                check_ready(&netns, speaker_admin()).await
            },
        )
        .await
    }

    /// Sums the speaker's metric samples that start with `name`. A trailing space selects an unlabeled metric,
    /// which must exist; otherwise no match gives 0.
    pub async fn speaker_metric(&self, name: &str) -> Result<u64> {
        let page = self.speaker_admin("/metrics").await?.body;
        let lines: Vec<_> = page.lines().filter(|line| line.starts_with(name)).collect();
        ensure!(
            !lines.is_empty() || !name.ends_with(' '),
            "the speaker of {} has no metric {name:?}",
            self.name()
        );
        let value = |line: &&str| {
            let value = line.rsplit(' ').next().context("the sample has no value")?;
            value
                .parse::<u64>()
                .with_context(|| format!("not an integer sample: {line}"))
        };
        lines.iter().map(value).sum()
    }

    /// Sends a GET request to the speaker's admin server.
    pub async fn speaker_admin(&self, path: &str) -> Result<http::Answer> {
        http::request(&self.netns()?, "GET", speaker_admin(), path).await
    }
}

/// Defines a node's speaker process. `MANAGEMENT` in a flag expands to the node's management address.
///
/// The last flag that sets a profile applies. Without one it is `fast`, so that killing a speaker moves its VIPs at once.
pub(crate) fn speaker(home: &Home, node: &Node, flags: &[&str]) -> Result<Launch> {
    let name = node.name();
    let management = node.management().to_string();
    let (profiles, flags): (Vec<&str>, Vec<&str>) = flags
        .iter()
        .partition(|flag| flag.starts_with("--failover-profile="));
    let flags = flags.iter().map(|flag| flag.replace("MANAGEMENT", &management));
    Ok(Launch::new(
        format!("speaker-{name}"),
        &node.netns()?,
        node.artifacts().speaker(),
    )
    .args(common(home, "admin"))
    .args([
        format!("--node-name={name}"),
        format!("--gossip-key-file={}", home.path("gossip-key").display()),
        format!("--admin-bind={}", speaker_admin()),
        format!("--node-ip={}", node.lan().ipv4()),
    ])
    .args([*profiles.last().unwrap_or(&"--failover-profile=fast")])
    .args(flags))
}

/// Writes the secret that the lab's speakers share.
pub(crate) fn write_gossip_key(home: &Home) -> Result<()> {
    let mut key = [0; 32];
    fs::File::open("/dev/urandom")
        .and_then(|mut random| random.read_exact(&mut key))
        .context("cannot read /dev/urandom")?;
    let path = home.path("gossip-key");
    // Users create the key as text too.
    let text: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// The flags of all programs.
pub(crate) fn common(home: &Home, user: &str) -> [String; 3] {
    [
        format!(
            "--kubeconfig={}",
            home.pki(&format!("{user}.kubeconfig")).display()
        ),
        format!("--namespace={NAMESPACE}"),
        "--log-format=json".to_owned(),
    ]
}

fn speaker_admin() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, SPEAKER_ADMIN))
}

async fn wait_ready(netns: &Netns, admin: SocketAddr, process: &Process) -> Result<()> {
    eventually(RECONCILE, &format!("{} is ready", process.name()), async || {
        process.check_running()?;
        check_ready(netns, admin).await
    })
    .await
}

pub(crate) async fn check_ready(netns: &Netns, admin: SocketAddr) -> Result<()> {
    let answer = http::request(netns, "GET", admin, "/readyz").await?;
    if answer.status != 200 {
        bail!("/readyz returned {}: {}", answer.status, answer.body.trim());
    }
    Ok(())
}
