//! Flags shared by the controller, the speaker and the proxy. Each can also be set by an environment variable.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::{Args, ValueEnum};

/// API server connection flags.
#[derive(Args, Clone, Debug)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ClientArgs {
    /// Kubeconfig file; defaults to the pod's ServiceAccount, then KUBECONFIG or ~/.kube/config
    #[arg(long, env = "FERROLB_KUBECONFIG", value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,

    /// Namespace that FerroLB is installed in
    #[arg(
        long,
        env = "FERROLB_NAMESPACE",
        value_name = "NAME",
        default_value = "ferrolb-system"
    )]
    pub namespace: String,
}

/// Logging flags.
#[derive(Args, Clone, Debug)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct LogArgs {
    /// Minimum log level (error, warn, info, debug, trace), or a list such as info,ferrolb_core=debug
    #[arg(long, env = "FERROLB_LOG_LEVEL", value_name = "LEVEL", default_value = "info")]
    pub log_level: String,

    /// Log output format
    #[arg(long, env = "FERROLB_LOG_FORMAT", value_enum, default_value_t = LogFormat::Text)]
    pub log_format: LogFormat,
}

/// The log output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Admin server flags. Each binary has its own default port.
#[derive(Args, Clone, Debug)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct AdminArgs<const PORT: u16> {
    /// Address of the admin server: /livez, /readyz, /metrics, /debug/state
    #[arg(
        long,
        env = "FERROLB_ADMIN_BIND",
        value_name = "ADDRESS:PORT",
        default_value_t = SocketAddr::from((Ipv4Addr::LOCALHOST, PORT))
    )]
    pub admin_bind: SocketAddr,
}
