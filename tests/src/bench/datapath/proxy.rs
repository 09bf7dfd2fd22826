//! Starts a proxy, and reads its log and its rules.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_core::net::address::Family;
use k8s_openapi::jiff::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::lab::netns::Netns;
use crate::lab::process::{Launch, Process};
use crate::lab::{Lab, eventually, product};
use crate::logs;

/// Long enough to list 20,000 Services.
const TIMEOUT: Duration = Duration::from_secs(180);

pub(super) struct Proxy {
    pub(super) process: Process,
    netns: Netns,
    /// The length of the log that earlier processes wrote.
    log_start: usize,
}

/// The log line `rules_applied`.
#[derive(Deserialize)]
pub(super) struct Applied {
    pub(super) timestamp: Timestamp,
    family: String,
    services: u16,
    /// The time to compute the rules and commit them.
    pub(super) elapsed_ms: f64,
}

/// The log line `peer_changed`.
#[derive(Deserialize)]
pub(super) struct PeerChanged {
    pub(super) timestamp: Timestamp,
    pub(super) peer: IpAddr,
    pub(super) state: String,
}

impl Proxy {
    pub(super) fn start(lab: &Lab, node: &str) -> Result<Self> {
        Self::start_from(lab, node, lab.artifacts().proxy())
    }

    pub(super) fn start_from(lab: &Lab, node: &str, program: PathBuf) -> Result<Self> {
        let (name, netns) = (format!("proxy-{node}"), lab.node(node)?.netns()?);
        let log_start = std::fs::read(lab.home().log(&name)).map_or(0, |log| log.len());
        let launch = Launch::new(name, &netns, program).args([
            format!("--node-name={node}"),
            format!("--kubeconfig={}", lab.home().pki("admin.kubeconfig").display()),
            format!("--namespace={}", product::NAMESPACE),
            "--log-format=json".to_owned(),
        ]);
        Ok(Self {
            process: launch.start(lab.home())?,
            netns,
            log_start,
        })
    }

    /// The updates of the IPv4 table.
    pub(super) fn applied(&self) -> Result<Vec<Applied>> {
        let mut lines: Vec<Applied> = self.lines("rules_applied")?;
        lines.retain(|line| line.family == Family::V4.as_str());
        Ok(lines)
    }

    pub(super) fn peer_changes(&self) -> Result<Vec<PeerChanged>> {
        self.lines("peer_changed")
    }

    pub(super) fn check_never_on_standby(&self) -> Result<()> {
        let changes: Vec<Value> = self.lines("standing_changed")?;
        ensure!(changes.is_empty(), "{} logged {changes:?}", self.process.name());
        Ok(())
    }

    pub(super) fn resident_mib(&self) -> Result<f64> {
        Ok(self.process.resident_kib()? as f64 / 1024.0)
    }

    /// Waits until this process has programmed the kernel to steer exactly `services` of `total` Services.
    pub(super) async fn wait_steering(&self, services: u16, total: u16) -> Result<()> {
        let what = format!("{} steers {services} Services", self.process.name());
        eventually(TIMEOUT, &what, async || {
            self.process.check_running()?;
            let known = self.applied()?.last().map(|applied| applied.services);
            ensure!(known == Some(total), "it knows {known:?}");
            let steered = self.elements("map", "groups")?.len();
            ensure!(
                steered == usize::from(services),
                "it steers {steered}, and leaves {} to kube-proxy",
                self.elements("set", "fallbacks")?.len()
            );
            Ok(())
        })
        .await
    }

    /// Whether the kernel forwards packets to this node.
    pub(super) fn uses(&self, node: IpAddr) -> Result<bool> {
        let (ids, live) = (self.elements("map", "node-ids")?, self.elements("set", "live")?);
        Ok(live.iter().any(|id| ids.contains(&json!([node, id]))))
    }

    fn elements(&self, kind: &str, name: &str) -> Result<Vec<Value>> {
        let listing = self
            .netns
            .exec("nft", &["-j", "list", kind, "ip", "ferrolb", name])?;
        let listing: Value = serde_json::from_str(&listing)?;
        let elements = listing.pointer(&format!("/nftables/1/{kind}/elem"));
        Ok(elements.and_then(Value::as_array).cloned().unwrap_or_default())
    }

    fn lines<T: DeserializeOwned>(&self, event: &str) -> Result<Vec<T>> {
        let log = self.process.read_log()?;
        let lines = logs::select(log.get(self.log_start..).unwrap_or_default(), event)?;
        let lines = lines.into_iter().map(serde_json::from_value);
        Ok(lines.collect::<Result<_, _>>()?)
    }
}
