//! The flags of `control-plane`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use ferrolb_crds::control_plane::{API_SERVER_PORT, GOSSIP_PORT, parse_address};

const IMAGE: &str = concat!("ghcr.io/ferrolb/ferrolb-speaker:", env!("CARGO_PKG_VERSION"));

/// The kernel's limit for a name, and a `!`.
const MAX_PATTERN: usize = 16;

#[derive(Debug, clap::Args)]
pub(crate) struct ControlPlane {
    /// Free address in the subnet of the control plane nodes; repeat it for an IPv4 and an IPv6 address
    #[arg(long = "address", required = true, value_name = "ADDRESS")]
    #[arg(value_delimiter = ',', value_parser = parse_address)]
    pub(crate) addresses: Vec<IpAddr>,
    /// Address of a control plane node; may be repeated. By default, the nodes find each other by Ethernet broadcast
    #[arg(long = "seed", value_name = "ADDRESS[:PORT]", value_delimiter = ',', value_parser = seed)]
    pub(crate) seeds: Vec<SocketAddr>,
    /// Interface to announce on, such as eth0, bond* or !eth9; may be repeated. By default, the one on the address's subnet
    #[arg(long = "interface", value_name = "PATTERN", value_delimiter = ',', value_parser = interface)]
    pub(crate) interfaces: Vec<String>,
    /// Port of the API server on each node
    #[arg(long, value_name = "PORT", default_value_t = API_SERVER_PORT, value_parser = port)]
    pub(crate) api_server_port: u16,
    /// Announce the address even if another host answers for it, to replace kube-vip or keepalived
    #[arg(long)]
    pub(crate) take_over: bool,
    /// Image of the speaker. The default is never pulled, so it must be loaded into the nodes
    #[arg(long, value_name = "REF", default_value = IMAGE, value_parser = image)]
    pub(crate) image: String,
    /// File with the key that the nodes share; created if it does not exist
    #[arg(long, value_name = "FILE", default_value = "ferrolb-control-plane.key")]
    pub(crate) key_file: PathBuf,
    /// Print a Secret and a DaemonSet, for k3s, instead of a static pod, for kubeadm and RKE2
    #[arg(long)]
    pub(crate) daemonset: bool,
}

impl ControlPlane {
    /// The project does not own the default registry path. As in the chart, it only names side-loaded archives.
    pub(crate) fn is_side_loaded(&self) -> bool {
        self.image.starts_with("ghcr.io/ferrolb/")
    }
}

fn seed(text: &str) -> Result<SocketAddr, &'static str> {
    let without_port = text.parse().map(|address| SocketAddr::new(address, GOSSIP_PORT));
    let seed = without_port.or_else(|_| text.parse::<SocketAddr>()).ok();
    seed.filter(|seed| seed.port() != 0 && parse_address(&seed.ip().to_string()).is_ok())
        .ok_or("use a node's IP address, such as 192.0.2.11, 192.0.2.11:7975 or [2001:db8::11]:7975")
}

/// As the schema of a pool's `layer2` interfaces.
fn interface(text: &str) -> Result<String, &'static str> {
    let name = text.strip_prefix('!').unwrap_or(text);
    let is_forbidden = |c: char| matches!(c, '!' | '/') || c.is_whitespace() || c.is_control();
    match name.is_empty() || name.contains(is_forbidden) || text.chars().count() > MAX_PATTERN {
        true => Err(
            "use a name or pattern such as eth0, bond* or !eth9, of at most 16 characters, without spaces or /",
        ),
        false => Ok(text.to_owned()),
    }
}

fn port(text: &str) -> Result<u16, &'static str> {
    let port = text.parse::<u16>().ok();
    port.filter(|port| *port != 0).ok_or("use a port from 1 to 65535")
}

fn image(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-:/@[]".contains(c);
    match !text.is_empty() && text.chars().all(is_allowed) {
        true => Ok(text.to_owned()),
        false => Err(format!("use an image reference such as {IMAGE}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_is_a_host_address_with_an_optional_port() {
        for (text, expected) in [
            ("192.0.2.11", "192.0.2.11:7975"),
            ("2001:db8::11", "[2001:db8::11]:7975"),
            ("[2001:db8::11]:9", "[2001:db8::11]:9"),
        ] {
            assert_eq!(seed(text).unwrap().to_string(), expected);
        }
        for text in [
            "",
            "n1.example.org",
            "192.0.2.11:0",
            "192.0.2.11:65536",
            "192.0.2.0/24",
            "0.0.0.0",
        ] {
            assert!(seed(text).is_err(), "{text}");
        }
    }

    #[test]
    fn accepts_the_interface_patterns_of_a_pool() {
        for text in ["eth0", "bond*", "eth0.9", "!enx0123456789ab"] {
            assert_eq!(interface(text).unwrap(), text);
        }
        for text in [
            "",
            "!",
            "!!eth0",
            "eth!",
            "eth 0",
            "eth0\n",
            "a/b",
            "seventeen-letters",
        ] {
            assert!(interface(text).is_err(), "{text}");
        }
    }
}
