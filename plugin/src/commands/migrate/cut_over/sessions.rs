//! Hands the BGP sessions over from MetalLB.
//!
//! A router takes one session per node address, and may drop the established session when another connection
//! arrives. FerroLB's BGPPeers are therefore created only once MetalLB's pods are gone, so the user runs the
//! command twice:
//!
//! 1. While MetalLB's speakers run, it creates the pools and advertisements, and prints how to stop the speakers.
//! 2. Once they have stopped, it creates the BGPPeers and waits for the routes. The routers have no routes
//!    meanwhile.
//!
//! Each run calls [`Sessions::prepare`] and [`Sessions::start`], applies the pools, and calls [`Sessions::finish`].

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use ferrolb_crds::bgp::{PASSWORDS_SECRET, advertising_nodes};
use ferrolb_crds::node_state::BgpSession;
use ferrolb_crds::{BGPPeer, GROUP, NodeState};
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use tokio::time::{Instant, sleep};

use super::speakers::Speakers;
use super::{Predecessor, apply, time_out, unclaimed};
use crate::args::Wait;
use crate::client::{Client, Selector, is_forbidden};
use crate::commands::migrate::Migration;
use crate::commands::migrate::bgp::{self, Bgp, INTERRUPTION};
use crate::commands::migrate::coverage::Routes;
use crate::commands::wait;
use crate::finding::{Finding, Reason, Severity, has_errors};
use crate::output::{list, short_list};
use crate::snapshot::Snapshot;
use crate::snapshot::node_states::NodeStates;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What the BGP part of the cut-over found before it changed anything.
pub(super) struct Sessions {
    /// Whether MetalLB's speakers still run.
    speakers: Speakers,
    /// The converted peers that already exist.
    existing: Vec<String>,
}

impl Sessions {
    /// Checks the preconditions without changing the cluster. `None` if the cut-over is for layer 2 alone.
    pub(super) async fn prepare(
        client: &Client,
        snapshot: &Snapshot,
        namespace: &str,
        migration: &mut Migration,
        wait: Wait,
    ) -> Result<Option<Self>> {
        if migration.bgp.peers.is_empty() {
            return Ok(None);
        }
        // If layer 2 announces every pool that BGP does, a failed check only drops BGP from the cut-over.
        let is_optional = layer2_suffices(migration);
        let checked = Self::check(client, snapshot, namespace, migration, wait).await;
        if !is_optional {
            return checked.map(Some);
        }
        match checked {
            Ok(sessions) => {
                if !has_errors(&migration.findings) {
                    return Ok(Some(sessions));
                }
            }
            Err(error) => migration.findings.push(Finding::skipped("BGP", &error)),
        }
        // Turn the BGP errors into warnings, and report that the migration continues with layer 2 alone.
        bgp::leave_out(&mut migration.findings);
        Ok(None)
    }

    /// Checks all that the second run needs, so that it does not fail during the interruption.
    async fn check(
        client: &Client,
        snapshot: &Snapshot,
        namespace: &str,
        migration: &mut Migration,
        wait: Wait,
    ) -> Result<Self> {
        let Some(peers) = client.list_opt::<BGPPeer>(Selector::ALL).await? else {
            bail!("the CRD bgppeers.{GROUP} is not in this cluster. Upgrade FerroLB and its CRDs");
        };
        ensure!(
            snapshot.node_states.skipped.is_none(),
            "cannot list the NodeStates, which show the BGP sessions. Check your permissions"
        );
        let Migration { bgp, findings, .. } = migration;
        if !bgp.passwords.is_empty() {
            let secrets = client.api::<Secret>().constrain(bgp::secret_namespace(snapshot));
            match client.find(secrets.get(PASSWORDS_SECRET)).await {
                Ok(secret) => {
                    // Replace the general reminder to create the Secret with what is actually missing.
                    findings.retain(|finding| !finding.is(Reason::SecretNeeded));
                    findings.extend(missing_passwords(bgp, secret.as_ref(), snapshot));
                }
                Err(error) if is_forbidden(&error) => {
                    findings.push(Finding::skipped("BGP passwords", &error));
                }
                Err(error) => return Err(error),
            }
        }
        let names = peers.into_iter().flatten().map(|peer| peer.name_any());
        Ok(Self {
            existing: names.filter(|name| bgp.config.peers.contains_key(name)).collect(),
            speakers: Speakers::read(client, namespace, wait).await?,
        })
    }

    /// Creates the advertisements, and the peers if MetalLB's sessions have ended.
    pub(super) async fn start(&self, client: &Client, bgp: &Bgp) -> Result<()> {
        for advertisement in &bgp.advertisements {
            apply(client, advertisement).await?;
        }
        if self.creates_peers() {
            for peer in &bgp.peers {
                apply(client, peer).await?;
            }
        }
        Ok(())
    }

    pub(super) const fn creates_peers(&self) -> bool {
        matches!(self.speakers, Speakers::Stopped | Speakers::Absent)
    }

    /// Reports the next step, or waits for the routes. The pools must exist, and be in the snapshot.
    pub(super) async fn finish(
        self,
        client: &Client,
        snapshot: &mut Snapshot,
        migration: &mut Migration,
        wait: Wait,
    ) -> Result<()> {
        // If layer 2 suffices and FerroLB has no BGPPeers yet, BGP errors become warnings. Once it has peers, the
        // routers depend on FerroLB's sessions, so the errors remain errors.
        let has_peers = self.creates_peers() || !self.existing.is_empty();
        // `hand_over` overwrites the conclusion, so save it for the case that only BGP fails.
        let layer2_conclusion =
            (layer2_suffices(migration) && !has_peers).then(|| migration.conclusion.clone());
        self.hand_over(client, snapshot, migration, wait).await?;
        if let Some(layer2_conclusion) = layer2_conclusion
            && has_errors(&migration.findings)
        {
            bgp::errors_to_warnings(&mut migration.findings);
            migration.conclusion =
                format!("{layer2_conclusion} The BGP cut-over is incomplete; see the warnings.");
        }
        Ok(())
    }

    /// Waits until the controller has adopted the addresses and, if the peers were created, until the routes are
    /// advertised.
    async fn hand_over(
        self,
        client: &Client,
        snapshot: &mut Snapshot,
        migration: &mut Migration,
        wait: Wait,
    ) -> Result<()> {
        let routes = migration.coverage.routes.clone();
        let without_claim = |now: &Snapshot| unclaimed(now, routes.keys());
        if !has_errors(&migration.findings) {
            wait::for_claims(client, snapshot, wait, |now| without_claim(now).is_empty()).await?;
            let late = without_claim(snapshot);
            if !late.is_empty() {
                time_out(
                    Predecessor::MetalLb,
                    migration,
                    &late,
                    "FerroLB's controller did not adopt it",
                    wait,
                );
            }
        }
        // Drop the advance warning that the sessions will restart. `report` describes their actual state.
        migration
            .findings
            .retain(|finding| !finding.is(Reason::SessionsRestart));
        let is_prepared = !has_errors(&migration.findings);
        let has_created_peers = self.report(migration, is_prepared, wait);
        if !has_created_peers || !is_prepared {
            return Ok(());
        }
        let started = Instant::now();
        loop {
            let states = client.list::<NodeState>(Selector::ALL).await?;
            snapshot.node_states = NodeStates::of(snapshot, states.into_iter().flatten());
            let is_done = unrouted(snapshot, &routes).is_empty()
                && peers_without_session(snapshot, &migration.bgp).is_empty();
            if is_done || started.elapsed() >= wait.timeout {
                conclude(snapshot, &routes, migration, wait);
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Reports the state of MetalLB's speakers, and returns whether the peers were created. `is_prepared` is
    /// whether all steps so far have succeeded.
    fn report(self, migration: &mut Migration, is_prepared: bool, wait: Wait) -> bool {
        let findings = &mut migration.findings;
        match self.speakers {
            Speakers::Stopped | Speakers::Absent => {
                if self.speakers == Speakers::Absent {
                    let message =
                        "No DaemonSet looks like MetalLB's speakers, so they are assumed to be stopped.";
                    findings.push(Finding::new(Reason::SpeakersNotFound, "Cluster", message));
                }
                if !is_prepared {
                    migration.conclusion = FAILED.to_owned();
                }
                return true;
            }
            // After an error, do not ask the user to stop MetalLB.
            Speakers::Running(_) if !is_prepared => {}
            Speakers::Running(commands) => {
                let message = format!(
                    "MetalLB still holds the sessions, so the BGPPeers were not created. {INTERRUPTION}"
                );
                let fix = format!(
                    "Stop the speakers, and repeat this command at once: {}",
                    commands.join("; ")
                );
                findings.push(Finding::new(Reason::SpeakersRunning, "BGP", message).with_fix(fix));
                migration.conclusion =
                    "All but the BGPPeers is ready. Stop MetalLB's speakers and run this again at once."
                        .to_owned();
            }
            Speakers::Stopping(remaining) => {
                let message = format!(
                    "These did not stop within {:?}: {}.",
                    wait.timeout,
                    short_list(&remaining, 5)
                );
                let fix = "If a pod's node is down, delete the pod with --force.";
                findings.push(Finding::new(Reason::Timeout, "MetalLB's speakers", message).with_fix(fix));
                migration.conclusion = "The BGPPeers were not created, and the routers may have no routes. Fix the errors and run this again.".to_owned();
            }
        }
        if !self.existing.is_empty() {
            let message = "FerroLB's BGPPeers already exist, so both products connect to the routers, and the sessions may flap.";
            findings.push(
                Finding::new(Reason::BothConnect, "BGP", message).with_fix(format!(
                    "Unless you stop the speakers now, run: kubectl delete bgppeers.{GROUP} {}",
                    self.existing.join(" ")
                )),
            );
        }
        false
    }
}

/// The conclusion if the cut-over fails after MetalLB's sessions have ended.
const FAILED: &str = "The cut-over is incomplete, and MetalLB's speakers are stopped. Fix the errors, or delete FerroLB's BGPPeers and then start the speakers.";

/// Whether layer 2 announces every pool that BGP does, and the migration has no error so far. Callers ask before a
/// BGP step, so that they can attribute any later error to BGP.
fn layer2_suffices(migration: &Migration) -> bool {
    migration.bgp.is_optional && !has_errors(&migration.findings)
}

fn missing_passwords(bgp: &Bgp, secret: Option<&Secret>, snapshot: &Snapshot) -> Option<Finding> {
    let data = secret.and_then(|secret| secret.data.as_ref());
    // A failed command inside the one that creates the Secret leaves its key empty.
    let has_value = |key: &str| {
        data.and_then(|data| data.get(key))
            .is_some_and(|bytes| !bytes.0.trim_ascii().is_empty())
    };
    let keys = bgp.passwords.iter().map(|password| password.key.as_str());
    let missing: Vec<_> = keys.filter(|key| !has_value(key)).collect();
    if missing.is_empty() {
        return None;
    }
    let (message, first) = match secret {
        Some(_) => (
            format!("These keys are missing or empty: {}.", list(missing)),
            "Add them, or delete the Secret and create it again. ",
        ),
        None => ("It does not exist, and the peers need passwords.".to_owned(), ""),
    };
    let finding = Finding::new(
        Reason::SecretNeeded,
        format!("Secret {PASSWORDS_SECRET}"),
        message,
    )
    .into_error();
    Some(finding.with_fix(format!("{first}{}", bgp.create_secret(snapshot))))
}

fn sessions(snapshot: &Snapshot) -> impl Iterator<Item = (&str, &[BgpSession])> {
    let reports = snapshot.node_states.current.iter();
    reports.map(|(node, report)| (node.as_str(), report.bgp.as_slice()))
}

/// The addresses that no node advertises yet. `routes` has the BGPAdvertisements that cover each address.
fn unrouted(snapshot: &Snapshot, routes: &Routes) -> Vec<IpAddr> {
    let is_unrouted = |(address, covering): &(&IpAddr, &BTreeSet<String>)| {
        let covering: Vec<_> = covering.iter().map(String::as_str).collect();
        advertising_nodes(**address, &covering, sessions(snapshot)).is_empty()
    };
    routes
        .iter()
        .filter(is_unrouted)
        .map(|(address, _)| *address)
        .collect()
}

/// The peers with which no node has a session.
fn peers_without_session<'a>(snapshot: &Snapshot, bgp: &'a Bgp) -> Vec<&'a str> {
    let is_up = |name: &str| {
        sessions(snapshot)
            .flat_map(|(_, all)| all)
            .any(|session| session.peer == name && session.is_established())
    };
    let names = bgp.config.peers.keys().map(String::as_str);
    names.filter(|name| !is_up(name)).collect()
}

/// Reports the sessions that are still down and the addresses without a route, and sets the conclusion.
fn conclude(snapshot: &Snapshot, routes: &Routes, migration: &mut Migration, wait: Wait) {
    let mut unexplained = peers_without_session(snapshot, &migration.bgp);
    for (node, all) in sessions(snapshot) {
        for session in all.iter().filter(|session| !session.is_established()) {
            let Some(error) = &session.last_error else {
                continue;
            };
            unexplained.retain(|name| *name != session.peer);
            let object = format!("BGPPeer {} on {node}", session.peer);
            let finding = Finding::reported(Severity::Warning, &error.reason, object, &error.message);
            migration.findings.push(finding.with_fix(&error.fix));
        }
    }
    migration.findings.extend(unexplained.into_iter().map(|name| {
        Finding::new(
            Reason::NoBGPSession,
            format!("BGPPeer {name}"),
            "No node has a session with it.",
        )
        .into_warning()
        .with_fix("See the cause with: kubectl ferrolb status")
    }));
    let late = unrouted(snapshot, routes);
    if late.is_empty() {
        migration.conclusion = format!(
            "The cut-over is complete. Addresses that FerroLB now advertises by BGP: {}.",
            routes.len()
        );
    } else {
        time_out(
            Predecessor::MetalLb,
            migration,
            &late,
            "No FerroLB speaker advertised it by BGP",
            wait,
        );
        migration.conclusion = FAILED.to_owned();
    }
}

#[cfg(test)]
mod tests;
