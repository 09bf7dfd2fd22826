//! The flags that modules outside a command use, and the flags of `router` and `control-plane`.

mod connection;
mod control_plane;

use std::path::PathBuf;
use std::time::Duration;

pub(crate) use self::connection::Connection;
pub(crate) use self::control_plane::ControlPlane;

#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct Depth {
    /// Also read the subdirectories of each directory in -f
    #[arg(short = 'R', long, requires = "filename")]
    pub(crate) recursive: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Router {
    /// The router's software
    pub(crate) software: Software,
    /// Name of the BGPPeer, if there are several; may be repeated for peers that are the same router
    #[arg(long = "peer", value_name = "NAME")]
    pub(crate) peers: Vec<String>,
    /// File or directory with AddressPools and BGP objects that are not applied yet, or - for standard input; may be repeated
    #[arg(short, long, value_name = "FILE")]
    pub(crate) filename: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) depth: Depth,
    /// Print the password from the Secret ferrolb-bgp instead of a placeholder
    #[arg(long)]
    pub(crate) show_password: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Software {
    /// FRRouting, as in UniFi, OPNsense and VyOS
    Frr,
    /// BIRD 2
    Bird,
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Wait {
    /// How long to wait for the result
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub(crate) timeout: Duration,
}

fn duration(text: &str) -> Result<Duration, String> {
    let parsed = text.parse::<kube::core::Duration>().ok();
    parsed
        .filter(|duration| !duration.is_negative())
        .map(Duration::from)
        .filter(|duration| !duration.is_zero())
        .ok_or_else(|| "use a positive duration such as 30s or 2m".to_owned())
}
