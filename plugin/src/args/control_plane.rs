//! The flags of `control-plane`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use ferrolb_crds::control_plane::{API_SERVER_PORT, GOSSIP_PORT, parse_address};

use crate::release;

const IMAGE: &str = match release::IMAGE {
    Some(image) => image,
    None => concat!("ghcr.io/ferrolb/ferrolb-speaker:", env!("CARGO_PKG_VERSION")),
};

/// The maximum length of an interface pattern: the kernel's 15 characters for a name, plus a leading `!`.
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
    /// Further TCP port at the address that leads to the API server, such as HAProxy's 8443; may be repeated
    #[arg(long = "endpoint-port", value_name = "PORT", value_delimiter = ',', value_parser = port)]
    pub(crate) endpoint_ports: Vec<u16>,
    /// Serve only this other port of the node at the address; may be repeated. By default, all that its firewall admits
    #[arg(long = "host-port", value_name = "PORT", value_delimiter = ',', value_parser = port)]
    pub(crate) host_ports: Vec<u16>,
    /// How quickly the nodes detect a failed owner. By default, the image's own default
    #[arg(long, value_name = "PROFILE", value_parser = ["rapid", "fast", "balanced", "relaxed"])]
    pub(crate) failover_profile: Option<String>,
    /// Announce the address even if another host answers for it, to replace kube-vip or keepalived
    #[arg(long)]
    pub(crate) take_over: bool,
    /// Image of the speaker. Unless this plugin is from a release, the default is never pulled and must be loaded into the nodes
    #[arg(long, value_name = "REF", default_value = IMAGE, value_parser = image)]
    pub(crate) image: String,
    /// File with the key that the nodes share; created if it does not exist
    #[arg(long, value_name = "FILE", default_value = "ferrolb-control-plane.key")]
    pub(crate) key_file: PathBuf,
    /// Print a DaemonSet with its Secret and ServiceAccount, for k3s, RKE2 and Talos, instead of a static pod, for kubeadm
    #[arg(long)]
    pub(crate) daemonset: bool,
}

impl ControlPlane {
    pub(crate) fn is_side_loaded(&self) -> bool {
        is_side_loaded(&self.image, release::IMAGE)
    }
}

/// Whether an image must be loaded into the nodes instead of being pulled. The project does not own the default
/// registry path, so nothing is pulled from there unless this release was published there. The chart has the same
/// rule.
fn is_side_loaded(image: &str, released: Option<&str>) -> bool {
    let has_default_path = |image: &str| image.starts_with("ghcr.io/ferrolb/");
    has_default_path(image) && !released.is_some_and(has_default_path)
}

fn seed(text: &str) -> Result<SocketAddr, &'static str> {
    let without_port = text.parse().map(|address| SocketAddr::new(address, GOSSIP_PORT));
    let seed = without_port.or_else(|_| text.parse::<SocketAddr>()).ok();
    seed.filter(|seed| seed.port() != 0 && parse_address(&seed.ip().to_string()).is_ok())
        .ok_or("use a node's IP address, such as 192.0.2.11, 192.0.2.11:7975 or [2001:db8::11]:7975")
}

/// Validates an interface pattern by the same rules as the `layer2` interfaces of a pool.
fn interface(text: &str) -> Result<String, &'static str> {
    let name = text.strip_prefix('!').unwrap_or(text);
    let is_forbidden = |c: char| matches!(c, '!' | '/') || c.is_whitespace() || c.is_control();
    if name.is_empty() || name.contains(is_forbidden) || text.chars().count() > MAX_PATTERN {
        Err(
            "use a name or pattern such as eth0, bond* or !eth9, of at most 16 characters, without spaces or /",
        )
    } else {
        Ok(text.to_owned())
    }
}

fn port(text: &str) -> Result<u16, &'static str> {
    let port = text.parse::<u16>().ok();
    port.filter(|port| *port != 0).ok_or("use a port from 1 to 65535")
}

fn image(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-:/@[]".contains(c);
    if !text.is_empty() && text.chars().all(is_allowed) {
        Ok(text.to_owned())
    } else {
        Err(format!("use an image reference such as {IMAGE}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pulls_from_the_default_path_only_if_the_release_is_there() {
        let [default, other] = ["ferrolb", "owner"].map(|it| format!("ghcr.io/{it}/ferrolb-speaker:1"));
        assert!(is_side_loaded(&default, None) && is_side_loaded(&default, Some(&other)));
        assert!(!is_side_loaded(&default, Some(&default)) && !is_side_loaded(&other, Some(&other)));
    }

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
