//! `control-plane`: prints the manifest of the control plane VIP. It needs no cluster.

mod key;
mod manifest;
mod steps;

use std::net::IpAddr;

use anyhow::{Context, Result, bail};
use ferrolb_crds::control_plane::{NAMESPACE, by_family};
use serde_json::json;

use self::key::Key;
use self::steps::Steps;
use crate::args::ControlPlane;
use crate::output::{self, Format};

/// Prints the manifest to standard output and the next steps to standard error.
pub(super) fn run(flags: &ControlPlane, namespace: Option<&str>, format: Option<Format>) -> Result<bool> {
    // As in kubectl, an empty value is the default.
    if let Some(other) = namespace.filter(|it| !it.is_empty() && *it != NAMESPACE) {
        bail!(
            "invalid --namespace {other:?}: the control plane VIP runs only in {NAMESPACE}, where the controller and \
             this plugin look for its pods. Omit the flag"
        );
    }
    let addresses = addresses(flags)?;
    // Comes after all other checks, so that a mistake leaves no file behind.
    let key = Key::read_or_create(&flags.key_file)?;
    let objects = match flags.daemonset {
        true => vec![
            manifest::secret(&key.contents),
            manifest::daemon_set(flags, &addresses),
        ],
        false => vec![manifest::static_pod(flags, &addresses)],
    };
    output::print_data(&match (format, objects.as_slice()) {
        // The kubelet reads one Pod per file.
        (Some(Format::Json), [pod]) => format!("{pod:#}\n"),
        (Some(Format::Json), items) => {
            format!(
                "{:#}\n",
                json!({"apiVersion": "v1", "kind": "List", "items": items})
            )
        }
        _ => serde_saphyr::to_string_multiple(&objects)?,
    })?;
    output::print_to_stderr(&Steps::of(flags, &addresses, key.is_new))
}

/// The addresses without repetitions, IPv4 first.
fn addresses(flags: &ControlPlane) -> Result<Vec<IpAddr>> {
    let addresses = by_family(&flags.addresses).context("invalid --address")?;
    if let Some(seed) = flags
        .seeds
        .iter()
        .find(|seed| flags.addresses.contains(&seed.ip()))
    {
        bail!(
            "{} is both --address and --seed. The address must be free, and a seed is a node's own address",
            seed.ip()
        );
    }
    Ok(addresses.into_values().collect())
}

#[cfg(test)]
fn parse(line: &str) -> (ControlPlane, Vec<IpAddr>) {
    use clap::Parser;

    use crate::args::{Args, Command};

    let words = ["ferrolb", "control-plane"].into_iter().chain(line.split(' '));
    let Command::ControlPlane(flags) = Args::try_parse_from(words).unwrap().command else {
        panic!("another command");
    };
    let addresses = addresses(&flags).unwrap();
    (flags, addresses)
}
