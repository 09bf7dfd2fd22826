//! `control-plane`: prints the manifest of the control plane VIP. It needs no cluster.

mod endpoint;
mod key;
mod manifest;
mod steps;

use std::net::IpAddr;

use anyhow::{Context, Result, bail};
use ferrolb_crds::control_plane::{NAMESPACE, by_family};

use self::key::Key;
use self::steps::Steps;
use crate::args::{Connection, ControlPlane};
use crate::client::Endpoint;
use crate::output::{self, Format};

/// Prints the manifest to standard output and the next steps to standard error.
pub(super) fn run(flags: &ControlPlane, connection: &Connection, format: Option<Format>) -> Result<bool> {
    let namespace = connection.namespace.as_deref();
    // As in kubectl, an empty value is the default.
    if let Some(other) = namespace.filter(|name| !name.is_empty() && *name != NAMESPACE) {
        bail!(
            "invalid --namespace {other:?}: the control plane VIP runs only in {NAMESPACE}, where the controller and \
             this plugin look for its pods. Omit the flag"
        );
    }
    let addresses = addresses(flags)?;
    check_ports(flags)?;
    let warning = if flags.take_over {
        endpoint::check(flags, Endpoint::configured(connection))?
    } else {
        None
    };
    // Comes after all other checks, so that a mistake leaves no file behind.
    let key = Key::read_or_create(&flags.key_file)?;
    let objects = if flags.daemonset {
        vec![
            manifest::secret(&key.contents),
            manifest::daemon_set(flags, &addresses),
            // Last, because scripts select the others by position.
            manifest::service_account(),
        ]
    } else {
        vec![manifest::static_pod(flags, &addresses)]
    };
    match (format, objects.as_slice()) {
        // The kubelet reads one Pod per file.
        (Some(Format::Json), [pod]) => output::print_data(&format!("{pod:#}\n"))?,
        _ => output::print_objects(&Vec::from_iter(&objects), format)?,
    }
    output::print_to_stderr(&Steps::of(flags, &addresses, key.is_new, warning))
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

fn check_ports(flags: &ControlPlane) -> Result<()> {
    let is_both = |port: &&u16| **port != flags.api_server_port && flags.host_ports.contains(port);
    if let Some(port) = flags.endpoint_ports.iter().find(is_both) {
        bail!(
            "{port} is both --endpoint-port and --host-port. An endpoint port leads to the API server, and a host port \
             to the same port of the node: keep one"
        );
    }
    Ok(())
}

#[cfg(test)]
fn parse(line: &str) -> (ControlPlane, Vec<IpAddr>) {
    use clap::Parser;

    use super::{Args, Command};

    let words = ["ferrolb", "control-plane"].into_iter().chain(line.split(' '));
    let Command::ControlPlane(flags) = Args::try_parse_from(words).unwrap().command else {
        panic!("another command");
    };
    let addresses = addresses(&flags).unwrap();
    (flags, addresses)
}
