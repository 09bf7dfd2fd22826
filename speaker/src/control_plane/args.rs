//! The flags of `ferrolb-speaker control-plane`.

use std::fs;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::Context as _;
use clap::{ArgAction, Parser};
use ferrolb_core::membership::Detection;
use ferrolb_core::responder::burst::Pacing;
use ferrolb_crds::control_plane::{ADMIN_PORT, API_SERVER_PORT, GOSSIP_PORT, KEY_FILE, parse_address};
use ferrolb_runtime::args::{AdminArgs, LogArgs};

use super::rules::Ports;
use crate::args::Peer;
use crate::settings::Settings;

/// The number of interfaces to open sockets for, which is ample for one VIP per family.
const MAX_INTERFACES: usize = 8;

/// Announces a highly available address for the Kubernetes API server. Run it on every control plane node;
/// `kubectl ferrolb control-plane` prints the manifest.
#[derive(Clone, Debug, Parser)]
#[command(name = "ferrolb-speaker", bin_name = "ferrolb-speaker control-plane", version = ferrolb_runtime::VERSION)]
pub struct Args {
    /// Address to announce; at most one IPv4 and one IPv6 address
    #[arg(
        long = "address",
        env = "FERROLB_ADDRESS",
        value_name = "ADDRESS",
        required = true,
        value_delimiter = ',',
        value_parser = parse_address
    )]
    pub(super) addresses: Vec<IpAddr>,

    /// Interface to announce on, as a name or a pattern; repeatable; by default the one on the address's subnet
    #[arg(
        long = "interface",
        env = "FERROLB_INTERFACE",
        value_name = "NAME",
        value_delimiter = ','
    )]
    pub(super) interfaces: Vec<String>,

    /// Port of this node's API server
    #[arg(
        long,
        env = "FERROLB_API_SERVER_PORT",
        value_name = "PORT",
        default_value_t = API_SERVER_PORT,
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    pub(super) api_server_port: u16,

    /// Further TCP port of the address that leads to the API server, such as HAProxy's former port; repeatable
    #[arg(
        long = "endpoint-port",
        env = "FERROLB_ENDPOINT_PORT",
        value_name = "PORT",
        value_delimiter = ',',
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    endpoint_ports: Vec<u16>,

    /// Other port of the node to serve at the address; repeatable; by default all that the node's firewall admits
    #[arg(
        long = "host-port",
        env = "FERROLB_HOST_PORT",
        value_name = "PORT",
        value_delimiter = ',',
        value_parser = clap::value_parser!(u16).range(1..)
    )]
    host_ports: Vec<u16>,

    /// File with a token for /readyz, used if the API server refuses anonymous requests; it needs no role
    #[arg(
        long,
        env = "FERROLB_TOKEN_FILE",
        value_name = "FILE",
        default_value = "/var/run/secrets/kubernetes.io/serviceaccount/token"
    )]
    pub(super) token_file: PathBuf,

    /// Announce the address even if another host answers for it, to replace kube-vip or keepalived without a gap
    #[arg(
        long,
        env = "FERROLB_TAKE_OVER",
        value_name = "BOOL",
        default_value_t = false,
        default_missing_value = "true",
        num_args = 0..=1,
        action = ArgAction::Set
    )]
    pub(super) take_over: bool,

    /// Name of this node, unique among the control plane nodes; by default the host name
    #[arg(long, env = "FERROLB_NODE_NAME", value_name = "NAME")]
    node_name: Option<String>,

    /// File with the secret that the control plane nodes share: one line of at least 32 characters, plus a second
    /// line during rotation
    #[arg(long, env = "FERROLB_GOSSIP_KEY_FILE", value_name = "FILE", default_value = KEY_FILE)]
    gossip_key_file: PathBuf,

    /// UDP address to listen on for gossip
    #[arg(
        long,
        env = "FERROLB_GOSSIP_BIND",
        value_name = "ADDRESS:PORT",
        default_value_t = SocketAddr::from((Ipv6Addr::UNSPECIFIED, GOSSIP_PORT))
    )]
    gossip_bind: SocketAddr,

    /// Address of another control plane node, for LANs that drop the broadcasts by which nodes find each other;
    /// repeatable
    #[arg(
        long = "seed",
        env = "FERROLB_SEED",
        value_name = "ADDRESS[:PORT]",
        value_delimiter = ','
    )]
    seeds: Vec<Peer>,

    /// How quickly peers detect that this node failed: rapid, fast, balanced or relaxed
    #[arg(
        long,
        env = "FERROLB_FAILOVER_PROFILE",
        value_name = "PROFILE",
        default_value = "fast"
    )]
    failover_profile: Detection,

    /// Address of an additional listener that serves only /metrics; off by default
    #[arg(long, env = "FERROLB_METRICS_BIND", value_name = "ADDRESS:PORT")]
    metrics_bind: Option<SocketAddr>,

    #[command(flatten)]
    pub(super) log: LogArgs,

    #[command(flatten)]
    admin: AdminArgs<ADMIN_PORT>,
}

impl Args {
    pub(super) fn ports(&self) -> Ports {
        Ports {
            api_server: self.api_server_port,
            endpoints: self.endpoint_ports.clone(),
            host: self.host_ports.clone(),
        }
    }

    /// The settings of the speaker that runs the election and announces.
    pub(super) fn settings(&self) -> anyhow::Result<Settings> {
        let name = match &self.node_name {
            Some(name) => name.clone(),
            None => fs::read_to_string("/proc/sys/kernel/hostname")
                .context("cannot read the host name; set --node-name")?,
        };
        let seeds = self.seeds.iter();
        Ok(Settings {
            node: name.trim().into(),
            detection: self.failover_profile,
            gossip_bind: self.gossip_bind,
            gossip_advertise: None,
            node_ip: None,
            seeds: seeds.map(|peer| peer.resolve(self.gossip_bind.port())).collect(),
            key_file: self.gossip_key_file.clone(),
            key_advice:
                "copy the key that `kubectl ferrolb control-plane` created to this path on every control \
                         plane node, owned by root"
                    .to_owned(),
            state_file: None,
            proxy_health_url: None,
            admin_bind: self.admin.admin_bind,
            metrics_bind: self.metrics_bind,
            pacing: Pacing::default(),
            answers_pings: false,
            checks_addresses: true,
            max_interfaces: MAX_INTERFACES,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needs_only_an_address_and_avoids_the_speakers_ports() {
        let args = Args::try_parse_from(["control-plane", "--address=192.0.2.10,2001:db8::10"]).unwrap();
        assert_eq!(args.addresses.len(), 2);
        let speaker = args.settings().unwrap();
        assert!(!speaker.node.as_str().is_empty() && !speaker.node.as_str().ends_with('\n'));
        assert_ne!(speaker.gossip_bind.port(), crate::args::GOSSIP_PORT);
        assert_ne!(speaker.admin_bind.port(), crate::args::ADMIN_PORT);
    }

    #[test]
    fn invalid_address_error_names_the_flag_and_the_value() {
        let error = Args::try_parse_from(["control-plane", "--address=192.0.2.10/24"]).unwrap_err();
        let text = error.to_string();
        for part in ["--address", "192.0.2.10/24", "without a prefix length"] {
            assert!(text.contains(part), "{text}");
        }
    }
}
