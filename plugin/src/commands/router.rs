//! `router`: prints the router's side of the BGP sessions.
//!
//! Text from the cluster must not inject router commands. Apart from numbers and addresses, the output therefore
//! has only validated passwords and, in comments, validated names.

mod bird;
mod frr;
mod plan;
mod prefixes;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use anyhow::{Context, Result, anyhow, bail, ensure};
use ferrolb_core::bgp::config::Peer;
use ferrolb_crds::GROUP;
use ferrolb_crds::bgp::PASSWORDS_SECRET;
use k8s_openapi::api::core::v1::Secret;
use serde::Serialize;

use self::plan::Plan;
use crate::args::{Connection, Router, Software};
use crate::client::Client;
use crate::finding::{self, Finding, Reason};
use crate::manifests::{self, Manifest};
use crate::output::{self, Format, Report, Screen, list};
use crate::snapshot::Snapshot;
use crate::snapshot::health::DEFAULT_NAMESPACE;

/// The longest key of the TCP MD5 option in Linux.
const MAX_PASSWORD: usize = 80;

/// The entries of the passwords Secret.
type Passwords = BTreeMap<String, Vec<u8>>;

#[derive(Serialize)]
struct Printout {
    configuration: String,
    findings: Vec<Finding>,
}

/// Prints the configuration to standard output and notes to standard error.
pub(super) async fn run(flags: &Router, connection: &Connection, format: Option<Format>) -> Result<bool> {
    let (objects, skipped) = manifests::read(&flags.filename, flags.depth)?;
    let client = Client::connect(connection).await;
    let client = client.context("router needs a cluster for the nodes' addresses, also with -f")?;
    let mut snapshot = Snapshot::read(&client).await?;
    snapshot.require_crds()?;
    objects
        .iter()
        .try_for_each(|object| apply(&mut snapshot, object))?;
    let peers = choose(&snapshot, &flags.peers)?;
    let mut passwords = None;
    if flags.show_password && peers.iter().any(|peer| peer.password_key.is_some()) {
        let speakers = snapshot.installation.workload("speaker");
        let namespace = speakers
            .map(|speakers| speakers.namespace.as_str())
            .or(connection.namespace.as_deref());
        passwords = Some(read_passwords(&client, namespace.unwrap_or(DEFAULT_NAMESPACE)).await?);
    }
    let mut printout = Printout::of(&snapshot, &peers, flags.software, passwords.as_ref())?;
    printout.findings.extend(skipped);
    if matches!(format, Some(Format::Json | Format::Yaml)) {
        return output::print(&printout, format);
    }
    output::print_data(&printout.configuration)?;
    output::print_to_stderr(&printout)
}

/// Adds an object of a file, or replaces the cluster's copy of it.
fn apply(snapshot: &mut Snapshot, object: &Manifest) -> Result<()> {
    match (object.group(), object.kind()) {
        (GROUP, "AddressPool") => snapshot.add_pool(Ok(object.parse(&object.value)?)),
        (GROUP, "BGPAdvertisement") => snapshot.bgp.add_advertisement(Ok(object.parse(&object.value)?)),
        (GROUP, "BGPPeer") => {
            snapshot.bgp.invalid_peers.remove(object.name());
            snapshot.bgp.add_peer(Ok(object.parse(&object.value)?));
        }
        _ => {}
    }
    Ok(())
}

/// The named peers, or else the only one.
fn choose<'a>(snapshot: &'a Snapshot, names: &[String]) -> Result<Vec<&'a Peer>> {
    let bgp = &snapshot.bgp;
    if let Some(error) = &bgp.unread {
        bail!("{error}");
    }
    let known = bgp.peer_names();
    ensure!(
        !known.is_empty(),
        "there is no BGPPeer. Create one with the router's address and the AS numbers"
    );
    ensure!(
        !names.is_empty() || known.len() == 1,
        "there are several BGPPeers: {}. Choose one with --peer",
        list(&known)
    );
    if let Some(name) = names.iter().find(|name| !known.contains(name.as_str())) {
        bail!("BGPPeer {name:?} does not exist. Choose among: {}", list(&known));
    }
    let is_chosen = |name: &str| names.is_empty() || names.iter().any(|chosen| chosen == name);
    if let Some((name, error)) = bgp.invalid_peers.iter().find(|(name, _)| is_chosen(name)) {
        bail!("BGPPeer {name} is invalid: {error}");
    }
    Ok(bgp.peers.values().filter(|peer| is_chosen(&peer.name)).collect())
}

async fn read_passwords(client: &Client, namespace: &str) -> Result<Passwords> {
    let secrets = client.api::<Secret>().constrain(namespace);
    let secret = client.find(secrets.get(PASSWORDS_SECRET)).await?;
    let secret = secret.with_context(|| {
        format!(
            "the Secret {namespace}/{PASSWORDS_SECRET} does not exist. Create it: kubectl -n {namespace} create secret generic {PASSWORDS_SECRET} --from-file=KEY=FILE"
        )
    })?;
    let entries = secret.data.into_iter().flatten();
    Ok(entries.map(|(key, value)| (key, value.0)).collect())
}

/// A password from the Secret. Neither FRR nor BIRD has escape sequences, so a password that could end its token is
/// refused. No error quotes the password.
fn password(passwords: &Passwords, key: &str, software: Software) -> Result<String> {
    let mistake = |problem: &str| anyhow!("the password {key:?} of the Secret {PASSWORDS_SECRET} {problem}");
    let stored = passwords.get(key);
    let stored = stored.ok_or_else(|| mistake("does not exist. Add it, or correct spec.passwordKey"))?;
    let mut bytes = stored.as_slice();
    while let [rest @ .., b'\r' | b'\n'] = bytes {
        bytes = rest;
    }
    if !(1..=MAX_PASSWORD).contains(&bytes.len()) {
        return Err(mistake(&format!("must have 1 to {MAX_PASSWORD} bytes")));
    }
    let (is_writable, excluded) = match software {
        Software::Frr => (bytes.iter().all(u8::is_ascii_graphic), "spaces"),
        Software::Bird => (
            bytes
                .iter()
                .all(|byte| matches!(byte, b' '..=b'~') && *byte != b'"'),
            "double quotes",
        ),
    };
    if !is_writable {
        return Err(mistake(&format!(
            "cannot be written in the router's configuration. Use printable ASCII without {excluded}"
        )));
    }
    Ok(String::from_utf8_lossy(bytes).into_owned())
}

impl Printout {
    fn of(
        snapshot: &Snapshot,
        peers: &[&Peer],
        software: Software,
        passwords: Option<&Passwords>,
    ) -> Result<Self> {
        let mut plan = Plan::of(snapshot, peers)?;
        let mut findings = std::mem::take(&mut plan.notes);
        for group in &mut plan.groups {
            let peer = group.peer;
            let Some(key) = &peer.password_key else { continue };
            group.password = Some(match passwords {
                Some(passwords) => password(passwords, key, software)?,
                None => {
                    let message = "The configuration has the placeholder REPLACE_WITH_PASSWORD.";
                    findings.push(Finding::new(
                        Reason::PasswordOmitted,
                        format!("BGPPeer {}", peer.name),
                        message,
                    ));
                    "REPLACE_WITH_PASSWORD".to_owned()
                }
            });
        }
        let lines = match software {
            Software::Frr => {
                findings.extend(frr::notes(&plan));
                frr::render(&plan)
            }
            Software::Bird => bird::render(&plan),
        };
        finding::sort(&mut findings);
        Ok(Self {
            configuration: lines.join("\n") + "\n",
            findings,
        })
    }
}

impl Report for Printout {
    fn render(&self, screen: &mut Screen) {
        screen.findings(&self.findings, usize::MAX);
    }
}
