//! The controller's flags.

use std::collections::BTreeSet;

use clap::{ArgAction, Parser};
use ferrolb_crds::annotation::DEFAULT_LOAD_BALANCER_CLASS;
use ferrolb_runtime::VERSION;
use ferrolb_runtime::args::{AdminArgs, ClientArgs, LogArgs};

/// The admin server's port.
pub const ADMIN_PORT: u16 = 7980;

/// The value of `--withdraw-endpoints` for every namespace.
pub(crate) const ALL_NAMESPACES: &str = "*";

/// The Secret that speakers take their gossip key from.
const DEFAULT_GOSSIP_SECRET: &str = "ferrolb-gossip";

/// Allocates addresses from AddressPools to Services of type LoadBalancer.
#[derive(Clone, Debug, Parser)]
#[command(name = "ferrolb-controller", version = VERSION)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Args {
    /// API server connection flags.
    #[command(flatten)]
    pub client: ClientArgs,

    /// Logging flags.
    #[command(flatten)]
    pub log: LogArgs,

    /// Admin server flags.
    #[command(flatten)]
    pub admin: AdminArgs<ADMIN_PORT>,

    /// Use leader election on the Lease ferrolb-controller; disable only with a single replica
    #[arg(
        long,
        env = "FERROLB_LEADER_ELECT",
        value_name = "BOOL",
        default_value_t = true,
        default_missing_value = "true",
        num_args = 0..=1,
        action = ArgAction::Set
    )]
    pub leader_elect: bool,

    /// Handle Services with this spec.loadBalancerClass; may be repeated or comma-separated
    #[arg(
        long = "load-balancer-class",
        env = "FERROLB_LOAD_BALANCER_CLASS",
        value_name = "CLASS",
        default_value = DEFAULT_LOAD_BALANCER_CLASS,
        value_delimiter = ',',
        value_parser = class
    )]
    pub load_balancer_classes: Vec<String>,

    /// Handle Services without a spec.loadBalancerClass
    #[arg(
        long,
        env = "FERROLB_HANDLE_UNSET_CLASS",
        value_name = "BOOL",
        default_value_t = true,
        default_missing_value = "true",
        num_args = 0..=1,
        action = ArgAction::Set
    )]
    pub handle_unset_class: bool,

    /// Add the finalizer service.kubernetes.io/load-balancer-cleanup so that addresses are released before a
    /// Service is deleted; false removes it from all Services
    #[arg(
        long,
        env = "FERROLB_SERVICE_FINALIZER",
        value_name = "BOOL",
        default_value_t = false,
        default_missing_value = "true",
        num_args = 0..=1,
        action = ArgAction::Set
    )]
    pub service_finalizer: bool,

    /// Secret to create with a random gossip key if it does not exist, and to restore if it is deleted; empty for none
    #[arg(
        long,
        env = "FERROLB_GOSSIP_SECRET",
        value_name = "NAME",
        default_value = DEFAULT_GOSSIP_SECRET
    )]
    pub gossip_secret: String,

    /// Treat a missing speaker DaemonSet as an outage of all speakers
    #[arg(long, env = "FERROLB_EXPECT_DAEMONSET")]
    pub expect_daemonset: bool,

    /// Report an address as unannounced after this long without a speaker announcing it or giving a cause; 0 reports
    /// only the causes that speakers give
    #[arg(
        long,
        env = "FERROLB_ANNOUNCE_TIMEOUT",
        value_name = "SECONDS",
        default_value_t = 10
    )]
    pub announce_timeout: u64,

    /// How long a standby waits for a silent leader; the leader renews its Lease four times as often
    #[arg(
        long,
        env = "FERROLB_LEASE_DURATION",
        value_name = "SECONDS",
        default_value_t = ferrolb_runtime::lease::DURATION.as_secs(),
        value_parser = clap::value_parser!(u64).range(4..=600)
    )]
    pub lease_duration: u64,

    /// Report on each Service whether ferrolb-proxy steers its traffic
    #[arg(long, env = "FERROLB_DATAPATH")]
    pub datapath: bool,
}

// `Args` is exhaustive and public, so it cannot gain fields. New flags go here.
/// Allocates addresses from AddressPools to Services of type LoadBalancer.
#[derive(Clone, Debug, Parser)]
#[command(name = "ferrolb-controller", version = VERSION)]
#[non_exhaustive]
pub struct CommandLine {
    /// The other flags.
    #[command(flatten)]
    pub args: Args,

    /// Watch the ferrolb-control-plane pods in kube-system, so that no Service gets a control plane VIP
    #[arg(
        long,
        env = "FERROLB_WATCH_CONTROL_PLANE",
        value_name = "BOOL",
        default_value_t = true,
        default_missing_value = "true",
        num_args = 0..=1,
        action = ArgAction::Set
    )]
    pub watch_control_plane: bool,

    /// Mark a dead node's pods not ready in these namespaces, or in all with "*"; the speakers need
    /// FERROLB_REPORT_SILENT_PEERS=true
    #[arg(long, env = "FERROLB_WITHDRAW_ENDPOINTS", value_name = "NAMESPACE", value_delimiter = ',', value_parser = namespace)]
    pub withdraw_endpoints: Vec<String>,
}

impl Args {
    /// The classes given more than once. A duplicate is harmless, but may be a typo for another class.
    pub fn repeated_classes(&self) -> BTreeSet<&str> {
        let mut seen = BTreeSet::new();
        let classes = self.load_balancer_classes.iter().map(String::as_str);
        classes.filter(|class| !seen.insert(*class)).collect()
    }
}

/// Applies the API server's validation of `spec.loadBalancerClass`. An invalid class could never match.
fn class(text: &str) -> Result<String, String> {
    let (domain, name) = match text.split_once('/') {
        Some((domain, name)) => (Some(domain), name),
        None => (None, text),
    };
    if domain.is_none_or(is_domain) && is_name(name) {
        return Ok(text.to_owned());
    }
    Err(
        "not a valid spec.loadBalancerClass: use at most 63 letters, digits, \"-\", \"_\" and \".\", starting \
         and ending with a letter or digit, optionally after a lowercase domain and a slash, such as \
         ferrolb.io/layer2"
            .to_owned(),
    )
}

fn namespace(text: &str) -> Result<String, &'static str> {
    let is_dns_label = is_domain(text) && is_name(text) && !text.contains('.');
    if text == ALL_NAMESPACES || is_dns_label {
        return Ok(text.to_owned());
    }
    Err("not a namespace: use at most 63 lowercase letters, digits and inner \"-\", or \"*\" for all")
}

/// Whether the text is a DNS subdomain by Kubernetes' rules.
fn is_domain(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let is_label = |label: &str| label.chars().all(is_allowed) && has_alphanumeric_ends(label);
    text.len() <= 253 && text.split('.').all(is_label)
}

fn is_name(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    text.len() <= 63 && text.chars().all(is_allowed) && has_alphanumeric_ends(text)
}

fn has_alphanumeric_ends(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric();
    text.starts_with(is_plain) && text.ends_with(is_plain)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn mk_args(arguments: &[&str]) -> Args {
        Args::parse_from(std::iter::once("ferrolb-controller").chain(arguments.iter().copied()))
    }

    #[test]
    fn the_flags_are_consistent() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn watches_the_control_plane_by_default() {
        assert!(CommandLine::parse_from(["ferrolb-controller"]).watch_control_plane);
        let parsed =
            CommandLine::parse_from(["ferrolb-controller", "--watch-control-plane=false", "--datapath"]);
        assert!(!parsed.watch_control_plane && parsed.args.datapath);
    }

    #[test]
    fn classes_can_be_repeated_and_listed() {
        let args = mk_args(&["--load-balancer-class=a/b", "--load-balancer-class", "c/d,e/f"]);
        assert_eq!(args.load_balancer_classes, ["a/b", "c/d", "e/f"]);
        assert_eq!(mk_args(&[]).load_balancer_classes, ["ferrolb.io/layer2"]);
    }

    #[test]
    fn rejects_invalid_class() {
        let long = "a".repeat(64);
        for class in [
            "",
            "a b",
            "/layer2",
            "ferrolb.io/",
            "a/-b",
            "a/b/c",
            "Ferrolb.io/layer2",
            "a..b/c",
            "a_b/c",
            &long,
        ] {
            let refused =
                Args::try_parse_from(["ferrolb-controller", &format!("--load-balancer-class={class}")]);
            let text = refused.err().map(|error| error.to_string()).unwrap_or_default();
            for word in [
                "--load-balancer-class",
                &format!("'{class}'"),
                "as ferrolb.io/layer2",
            ] {
                // clap has its own message for an empty value.
                assert!(text.contains(word) || class.is_empty(), "{class:?}: {text}");
            }
            assert!(text.contains("--load-balancer-class"), "{class:?}: {text}");
        }
        for allowed in ["layer2", "L", "a.b", "a-b.example/My_class.2"] {
            let args = mk_args(&["--load-balancer-class", allowed]);
            assert_eq!(args.load_balancer_classes, [allowed]);
        }
    }

    #[test]
    fn withdrawal_takes_namespaces_or_a_star() {
        let parse =
            |value| CommandLine::try_parse_from(["ferrolb-controller", "--withdraw-endpoints", value]);
        assert_eq!(parse("a-1,*").unwrap().withdraw_endpoints, ["a-1", "*"]);
        for value in ["a,", "Shop", "a.b", "a/b", "team-*"] {
            assert!(
                parse(value).unwrap_err().to_string().contains("not a namespace"),
                "{value}"
            );
        }
    }

    #[test]
    fn detects_duplicate_classes() {
        let args = mk_args(&["--load-balancer-class=a/b,c/d,a/b", "--load-balancer-class=a/b"]);
        assert_eq!(args.repeated_classes(), ["a/b"].into());
        assert_eq!(mk_args(&[]).repeated_classes(), BTreeSet::new());
    }

    #[test]
    fn booleans_have_a_default_and_take_a_value() {
        let args = mk_args(&["--leader-elect=false", "--handle-unset-class=false"]);
        assert!(!args.leader_elect && !args.handle_unset_class);
        let args = mk_args(&["--leader-elect"]);
        assert!(args.leader_elect && args.handle_unset_class && !args.service_finalizer);
        assert!(mk_args(&["--service-finalizer"]).service_finalizer);
    }
}
