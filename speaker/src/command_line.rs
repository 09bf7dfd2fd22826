//! Parses the command line.
//!
//! [`Args`] is a released type that cannot gain fields or values. This module adds the newer settings: the failover
//! profiles `auto` and `rapid`, the state file and the address check.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use clap::{Args as _, CommandFactory as _, FromArgMatches as _};
use ferrolb_core::membership::Detection;

use crate::args::Args;

/// The ID of `--failover-profile`.
const PROFILE: &str = "failover_profile";

const PROFILE_HELP: &str = "How quickly peers detect that this speaker failed while owning a VIP: auto (0.2 s, but \
    longer if the node may only be slow and a move would break connections), rapid (0.05 s, for wired networks with \
    the datapath), fast (0.2 s), balanced (0.7 s, for lossy networks) or relaxed (3.5 s, for slow links)";

#[derive(clap::Args)]
struct ExtraArgs {
    /// File on a tmpfs that keeps the cluster state across a restart; used if neither the API server nor a peer answers
    #[arg(long, env = "FERROLB_STATE_FILE", value_name = "FILE")]
    state_file: Option<PathBuf>,

    /// Let peers check this node's VIPs with ARP, NDP and TCP SYNs, and move those that work only through another node
    #[arg(long, env = "FERROLB_CHECK_ADDRESSES", value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set)]
    check_addresses: bool,
}

/// The speaker's configuration.
#[derive(Clone, Debug)]
pub struct CommandLine {
    pub(crate) args: Args,
    /// Takes precedence over [`Args::failover_profile`].
    pub(crate) detection: Detection,
    pub(crate) state_file: Option<PathBuf>,
    pub(crate) checks_addresses: bool,
}

impl CommandLine {
    /// Parses the program's name and flags, and the environment.
    ///
    /// # Errors
    /// If a flag is invalid, or asks for the help or the version.
    pub fn parse(words: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> Result<Self, clap::Error> {
        // `Args` gets the closest profile that it can represent. The exact one is parsed from the raw value below.
        let parser = |text: &str| parse_profile(text).map(Detection::profile);
        let command = ExtraArgs::augment_args(Args::command()).mut_arg(PROFILE, |flag| {
            flag.value_parser(parser).default_value("auto").help(PROFILE_HELP)
        });
        let matches = command.try_get_matches_from(words)?;
        let name = matches
            .get_raw(PROFILE)
            .into_iter()
            .flatten()
            .find_map(OsStr::to_str);
        let args = Args::from_arg_matches(&matches)?;
        let detection = name.and_then(|name| parse_profile(name).ok());
        let extra = ExtraArgs::from_arg_matches(&matches)?;
        Ok(Self {
            state_file: extra.state_file,
            checks_addresses: extra.check_addresses,
            detection: detection.unwrap_or_else(|| args.failover_profile.into()),
            args,
        })
    }
}

fn parse_profile(text: &str) -> Result<Detection, &'static str> {
    match text {
        "auto" => Ok(Detection::AUTO),
        _ => text
            .parse()
            .or(Err("unknown profile; use auto, rapid, fast, balanced or relaxed")),
    }
}

impl From<Args> for CommandLine {
    fn from(args: Args) -> Self {
        Self {
            detection: args.failover_profile.into(),
            state_file: None,
            checks_addresses: true,
            args,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(flags: &[&str]) -> Result<CommandLine, clap::Error> {
        let required = ["ferrolb-speaker", "--node-name=n1", "--gossip-key-file=key"];
        CommandLine::parse(required.iter().chain(flags))
    }

    #[test]
    fn each_failover_profile_sets_its_heartbeat() {
        let heartbeat = |flags: &[&str]| parse(flags).unwrap().detection.heartbeat().as_millis();
        assert_eq!(heartbeat(&[]), 50);
        for (name, millis) in [("rapid", 15), ("fast", 50), ("balanced", 200), ("relaxed", 1000)] {
            assert_eq!(heartbeat(&["--failover-profile", name]), millis, "{name}");
        }
    }

    #[test]
    fn only_the_default_profile_auto_has_grace_periods() {
        assert_eq!(parse(&[]).unwrap().detection, Detection::AUTO);
        for name in ["auto", "rapid", "fast", "balanced", "relaxed"] {
            let detection = parse(&["--failover-profile", name]).unwrap().detection;
            assert_eq!(detection.has_grace(), name == "auto", "{name}");
        }
    }

    #[test]
    fn unknown_profile_error_lists_all_profiles() {
        let text = parse(&["--failover-profile=quick"]).unwrap_err().to_string();
        assert!(
            text.contains("use auto, rapid, fast, balanced or relaxed"),
            "{text}"
        );
    }
}
