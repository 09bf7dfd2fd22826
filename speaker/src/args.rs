//! Command-line flags and their environment variables.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::num::{NonZeroU32, NonZeroUsize};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{ArgAction, Parser};
use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::membership::FailoverProfile;
use ferrolb_core::responder::burst::Pacing;
use ferrolb_crds::convert::node::NodeRules;
use ferrolb_runtime::args::{AdminArgs, ClientArgs, LogArgs};

use crate::proxy_health::ProxyHealthUrl;

/// The default gossip port. MetalLB uses 7946.
pub const GOSSIP_PORT: u16 = 7979;

/// The default admin port, one above the controller's.
pub const ADMIN_PORT: u16 = 7981;

/// The default of `--max-interfaces`: ample for a node, at two or three idle sockets per interface.
const INTERFACES: usize = 32;

/// Answers ARP and neighbor discovery for the VIPs that this node owns.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "ferrolb-speaker",
    version = ferrolb_runtime::VERSION,
    after_help = "To announce the address of the Kubernetes API server, see `ferrolb-speaker control-plane --help`."
)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Args {
    /// Name of the Node object that this speaker runs on
    #[arg(long, env = "FERROLB_NODE_NAME", value_name = "NAME", value_parser = node_name)]
    pub node_name: NodeName,

    /// UDP address to listen on for gossip; by default port 7979 on all addresses
    #[arg(
        long,
        env = "FERROLB_GOSSIP_BIND",
        value_name = "ADDRESS:PORT",
        default_value_t = SocketAddr::from((Ipv6Addr::UNSPECIFIED, GOSSIP_PORT))
    )]
    pub gossip_bind: SocketAddr,

    /// Address at which other speakers reach this one; by default the Node's first InternalIP
    #[arg(long, env = "FERROLB_GOSSIP_ADVERTISE", value_name = "ADDRESS[:PORT]")]
    pub gossip_advertise: Option<Peer>,

    /// This node's IP address, used until its InternalIP is read from the API server, so that the speaker can join
    /// its peers during an API server outage
    #[arg(long, env = "FERROLB_NODE_IP", value_name = "ADDRESS")]
    pub node_ip: Option<IpAddr>,

    /// File with the shared gossip secret: one line of at least 32 characters, plus a second line during rotation
    #[arg(long, env = "FERROLB_GOSSIP_KEY_FILE", value_name = "FILE")]
    pub gossip_key_file: PathBuf,

    /// Additional peer address to contact besides the Nodes' InternalIPs; repeatable
    #[arg(
        long = "seed",
        env = "FERROLB_SEED",
        value_name = "ADDRESS[:PORT]",
        value_delimiter = ','
    )]
    pub seeds: Vec<Peer>,

    /// How quickly peers detect that this speaker failed while owning a VIP
    // `CommandLine` adds the values `rapid` and `auto`, the default `auto` and the full help text.
    #[arg(
        long,
        env = "FERROLB_FAILOVER_PROFILE",
        value_name = "PROFILE",
        default_value_t
    )]
    pub failover_profile: FailoverProfile,

    /// Health endpoint of the node's service proxy, such as http://127.0.0.1:10256/healthz for kube-proxy; while it
    /// is unhealthy, the node takes VIPs only as a last resort; separate several with spaces
    #[arg(long, env = "FERROLB_PROXY_HEALTH_URL", value_name = "URL")]
    pub proxy_health_url: Option<ProxyHealthUrl>,

    /// Address of an additional listener that serves only /metrics; off by default
    #[arg(long, env = "FERROLB_METRICS_BIND", value_name = "ADDRESS:PORT")]
    pub metrics_bind: Option<SocketAddr>,

    /// Maximum gratuitous ARP and unsolicited NA packets per second per interface; some switches disable a port at
    /// 15 ARP packets per second
    #[arg(long, env = "FERROLB_BURST_RATE", value_name = "NUMBER", default_value_t = Pacing::default().rate)]
    pub burst_rate: NonZeroU32,

    /// Maximum seconds between announcements of each VIP; keep it below the switches' aging time, typically 300
    #[arg(
        long,
        env = "FERROLB_REFRESH_INTERVAL",
        value_name = "SECONDS",
        default_value_t = Pacing::default().refresh.as_secs(),
        value_parser = clap::value_parser!(u64).range(10..=86_400)
    )]
    pub refresh_interval: u64,

    /// Answer pings to this node's VIPs; the kernel still forwards them, and sends ICMP redirects unless
    /// net.ipv4.conf.*.send_redirects is 0
    #[arg(
        long,
        env = "FERROLB_ANSWER_PING",
        value_name = "BOOL",
        default_value_t = false,
        default_missing_value = "true",
        num_args = 0..=1,
        action = ArgAction::Set
    )]
    pub answer_ping: bool,

    /// Maximum number of interfaces to announce on at the same time
    #[arg(
        long,
        env = "FERROLB_MAX_INTERFACES",
        value_name = "NUMBER",
        default_value_t = NonZeroUsize::new(INTERFACES).unwrap_or(NonZeroUsize::MIN)
    )]
    pub max_interfaces: NonZeroUsize,

    /// Move VIPs off cordoned nodes, as if they were annotated with ferrolb.io/drain
    #[arg(
        long,
        env = "FERROLB_DRAIN_CORDONED",
        value_name = "BOOL",
        default_value_t = false,
        default_missing_value = "true",
        num_args = 0..=1,
        action = ArgAction::Set
    )]
    pub drain_cordoned: bool,

    /// Allow nodes labeled node.kubernetes.io/exclude-from-external-load-balancers to own VIPs
    #[arg(
        long,
        env = "FERROLB_IGNORE_EXCLUDE_LABEL",
        value_name = "BOOL",
        default_value_t = false,
        default_missing_value = "true",
        num_args = 0..=1,
        action = ArgAction::Set
    )]
    pub ignore_exclude_label: bool,

    /// How to reach the API server.
    #[command(flatten)]
    pub client: ClientArgs,

    /// What to log.
    #[command(flatten)]
    pub log: LogArgs,

    /// Where the admin server listens.
    #[command(flatten)]
    pub admin: AdminArgs<ADMIN_PORT>,
}

/// A speaker's address. The port defaults to this speaker's gossip port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    address: IpAddr,
    port: Option<u16>,
}

/// An invalid peer address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not an address; write 192.0.2.1, 192.0.2.1:7979, 2001:db8::1 or [2001:db8::1]:7979 (names are not looked up)"
)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct PeerError;

impl Args {
    /// How cordons and the exclusion label affect a Node's eligibility.
    pub const fn node_rules(&self) -> NodeRules {
        NodeRules {
            drains_cordoned: self.drain_cordoned,
            ignores_exclude_label: self.ignore_exclude_label,
        }
    }

    /// The rate limit and refresh interval of announcements.
    pub const fn pacing(&self) -> Pacing {
        Pacing {
            rate: self.burst_rate,
            refresh: Duration::from_secs(self.refresh_interval),
        }
    }

    /// The static seeds.
    pub fn static_seeds(&self) -> BTreeSet<SocketAddr> {
        self.seeds
            .iter()
            .map(|peer| peer.resolve(self.gossip_bind.port()))
            .collect()
    }
}

impl Peer {
    /// The socket address, given the port of this speaker.
    pub fn resolve(self, own_port: u16) -> SocketAddr {
        SocketAddr::new(self.address, self.port.unwrap_or(own_port))
    }
}

impl FromStr for Peer {
    type Err = PeerError;

    fn from_str(text: &str) -> Result<Self, PeerError> {
        if let Ok(address) = text.parse::<IpAddr>() {
            return Ok(Self { address, port: None });
        }
        let socket: SocketAddr = text.parse().map_err(|_| PeerError)?;
        Ok(Self {
            address: socket.ip(),
            port: Some(socket.port()),
        })
    }
}

fn node_name(text: &str) -> Result<NodeName, Infallible> {
    Ok(text.into())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    const REQUIRED: [&str; 5] = [
        "ferrolb-speaker",
        "--node-name",
        "n1",
        "--gossip-key-file",
        "/etc/ferrolb/gossip/key",
    ];

    #[test]
    fn the_definition_is_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn flags_set_the_node_rules() {
        let rules = |flags: &[&str]| {
            let args = REQUIRED.iter().chain(flags);
            Args::try_parse_from(args).expect("valid flags").node_rules()
        };
        assert_eq!(rules(&[]), NodeRules::default());
        let chosen = rules(&["--drain-cordoned", "--ignore-exclude-label"]);
        assert!(chosen.drains_cordoned && chosen.ignores_exclude_label);
    }

    #[test]
    fn defaults_are_the_documented_ones() {
        let args = Args::try_parse_from(REQUIRED).expect("only the required flags");
        assert_eq!(args.gossip_bind.to_string(), "[::]:7979");
        assert_eq!(args.admin.admin_bind.to_string(), "127.0.0.1:7981");
        assert_eq!(args.metrics_bind, None);
        assert_eq!(args.client.namespace, "ferrolb-system");
    }

    #[test]
    fn seeds_default_to_the_local_port() {
        let more = [
            "--seed",
            "192.0.2.1,192.0.2.2:1",
            "--seed",
            "[2001:db8::1]:2",
            "--seed",
            "2001:db8::2",
        ];
        let args = Args::try_parse_from(REQUIRED.into_iter().chain(more)).expect("valid seeds");
        let expected = [
            "192.0.2.1:7979",
            "192.0.2.2:1",
            "[2001:db8::1]:2",
            "[2001:db8::2]:7979",
        ];
        let expected = expected.map(|text| text.parse::<SocketAddr>().expect("a literal address"));
        assert_eq!(args.static_seeds(), BTreeSet::from(expected));
    }

    #[test]
    fn invalid_seed_error_explains_the_format() {
        let error = Args::try_parse_from(REQUIRED.into_iter().chain(["--seed", "n2.example.org"]))
            .expect_err("a name is no address");
        let text = error.to_string();
        assert!(
            text.contains("n2.example.org") && text.contains("names are not looked up"),
            "{text}"
        );
    }
}
