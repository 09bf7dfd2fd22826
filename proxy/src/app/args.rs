//! Command-line flags. Each can also be set by an environment variable.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Parser, value_parser};
use ferrolb_runtime::args::{AdminArgs, ClientArgs, LogArgs};

use crate::datapath::Config;
use crate::health::peers::heartbeat_timeout;

const ADMIN_PORT: u16 = 7983;

/// Steers connections to VIPs to the nodes of their pods.
#[derive(Debug, Parser)]
#[command(name = "ferrolb-proxy", version = ferrolb_runtime::VERSION)]
pub(crate) struct Args {
    /// Name of the Node object that this proxy runs on
    #[arg(long, env = "FERROLB_NODE_NAME", value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) node_name: String,

    /// UDP port of liveness probes; must be the same on all nodes
    #[arg(
        long,
        env = "FERROLB_PROBE_PORT",
        value_name = "PORT",
        default_value_t = 7978,
        value_parser = value_parser!(u16).range(1..)
    )]
    pub(crate) probe_port: u16,

    /// Base interval of the liveness probes; new connections avoid a failed node within five
    #[arg(
        long,
        env = "FERROLB_PROBE_INTERVAL_MS",
        value_name = "MILLISECONDS",
        default_value_t = 40,
        value_parser = value_parser!(u64).range(5..=1000)
    )]
    probe_interval_ms: u64,

    /// How long a node must be silent before its connections are reset; 0 resets them at once
    #[arg(
        long,
        env = "FERROLB_RESET_GRACE_MS",
        value_name = "MILLISECONDS",
        default_value_t = 5000,
        value_parser = value_parser!(u64).range(0..=60_000)
    )]
    reset_grace_ms: u64,

    /// Masquerade Services with externalTrafficPolicy Cluster, as kube-proxy does, unless an annotation names a step
    #[arg(long, env = "FERROLB_MASQUERADE")]
    masquerade: bool,

    /// The bit of the packet mark that makes kube-proxy masquerade a connection: its masqueradeBit
    #[arg(
        long,
        env = "FERROLB_MASQUERADE_BIT",
        value_name = "BIT",
        default_value_t = 14,
        value_parser = value_parser!(u8).range(0..=31)
    )]
    masquerade_bit: u8,

    /// Take steered packets ahead of Cilium's kube-proxy replacement, and never masquerade; needs the capability BPF
    #[arg(long, env = "FERROLB_CILIUM")]
    cilium: bool,

    /// Directory in a BPF file system where --cilium keeps its program across restarts
    #[arg(
        long,
        env = "FERROLB_BPF_DIRECTORY",
        value_name = "PATH",
        default_value = "/sys/fs/bpf/ferrolb"
    )]
    bpf_directory: PathBuf,

    /// Address of an additional listener that serves only /metrics; off by default
    #[arg(long, env = "FERROLB_METRICS_BIND", value_name = "ADDRESS:PORT")]
    pub(crate) metrics_bind: Option<SocketAddr>,

    #[command(flatten)]
    pub(crate) client: ClientArgs,

    #[command(flatten)]
    pub(crate) log: LogArgs,

    #[command(flatten)]
    pub(crate) admin: AdminArgs<ADMIN_PORT>,
}

impl Args {
    pub(crate) const fn probe_interval(&self) -> Duration {
        Duration::from_millis(self.probe_interval_ms)
    }

    /// `None` unless the bypass program is wanted.
    pub(crate) fn bypass_directory(&self) -> Option<&Path> {
        self.cilium.then_some(&self.bpf_directory)
    }

    pub(crate) fn config(&self) -> Config {
        Config {
            node: self.node_name.clone(),
            probe_port: self.probe_port,
            masquerades: self.masquerade && !self.cilium,
            masquerade_mark: 1 << self.masquerade_bit,
            bypasses_cilium: self.cilium,
            grace: Duration::from_millis(self.reset_grace_ms),
            heartbeat_timeout: heartbeat_timeout(self.probe_interval()),
        }
    }
}
