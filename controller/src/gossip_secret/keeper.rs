//! Watches the gossip Secret, and restores it with the same keys if it is deleted.
//!
//! A new key would reach the nodes at different times. Speakers with different keys cannot hear each other, so
//! they would move VIPs. Every replica therefore remembers the keys. Creation is idempotent, so this needs no Lease.
//!
//! For example, a user deletes the Secret, and 5 s later a replica recreates it with the remembered keys. A replica
//! that started after the deletion knows no keys. It waits 10 s, and generates a key only if the Secret is still
//! missing. On a fresh installation no speaker is ready, so the key is generated at once.

use std::io;
use std::time::Duration;

use ferrolb_core::membership::Keys;
use ferrolb_core::reason::Reason;
use ferrolb_runtime::index::Change;
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::shutdown::Shutdown;
use ferrolb_runtime::watch::{Watch, WatchMetrics, follow};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::Api;
use kube::{Client, Resource};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use super::{KEY, create, random_secret};
use crate::events::{EventQueue, Report};
use crate::metrics::Metrics;
use crate::speakers;

/// The wait before a deleted Secret is restored. It lets the user supply another key with
/// `kubectl replace --force`, or with a deletion followed by `kubectl create`.
const RESTORE_DELAY: Duration = Duration::from_secs(5);

/// The wait before a new key is generated while speakers run. It lets a replica that knows their keys go first.
const GENERATE_DELAY: Duration = Duration::from_secs(10);

/// After this long without a list, the Secret is assumed to be missing. An older chart's Role allows only
/// creating it.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// The Secret's key file, or `None` if a speaker would reject it.
type KeyFile = Option<Vec<u8>>;

/// Keeps the gossip Secret in existence.
pub(crate) struct Keeper {
    pub(crate) client: Client,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) watch_metrics: WatchMetrics,
    pub(crate) metrics: Metrics,
    pub(crate) events: EventQueue,
}

/// What the watch has reported about the Secret.
#[derive(Default)]
struct Observed {
    /// The last valid keys, which are also the ones that running speakers use.
    keys: KeyFile,
    presence: Presence,
}

#[derive(Clone, Copy, Default)]
enum Presence {
    #[default]
    Unknown,
    Present,
    MissingSince(Instant),
}

/// The keys for a missing Secret.
enum Replacement {
    /// The remembered keys.
    Same(Vec<u8>),
    /// A new key, while no speaker is running.
    First,
    /// A new key, although running speakers use another.
    Different,
}

impl Keeper {
    /// Runs until shutdown.
    ///
    /// # Errors
    /// If `/dev/urandom` cannot be read.
    pub(crate) async fn run(self, stop: Shutdown) -> io::Result<()> {
        let (sender, changes) = mpsc::channel(8);
        let secrets = Api::namespaced(self.client.clone(), &self.namespace);
        // Allocation does not depend on the Secret, so neither does readiness.
        let guard = Readiness::new().guard("list of Secrets");
        // The Role allows only this name.
        let selector = format!("metadata.name={}", self.name);
        let watch = Watch::new(secrets, guard, &self.watch_metrics).fields(selector);
        let mut observed = Observed::default();
        tokio::select! {
            () = follow(watch, key_file, |change| change, sender) => {}
            result = self.keep(changes, &mut observed) => result?,
            () = stop.requested() => {}
        }
        // This may be the last process that knows the keys.
        if let (Presence::MissingSince(_), Some(keys)) = (observed.presence, observed.keys) {
            self.replace(Replacement::Same(keys)).await?;
        }
        Ok(())
    }

    async fn keep(
        &self,
        mut changes: mpsc::Receiver<Change<KeyFile>>,
        observed: &mut Observed,
    ) -> io::Result<()> {
        loop {
            tokio::select! {
                biased;
                change = changes.recv() => match change {
                    Some(change) => self.observe(observed, change),
                    None => return Ok(()),
                },
                Some(replacement) = self.wait_until_due(observed) => {
                    self.replace(replacement).await?;
                    observed.presence = Presence::Present;
                }
            }
        }
    }

    fn observe(&self, observed: &mut Observed, change: Change<KeyFile>) {
        let found = match change {
            Change::Apply(_, keys) => Some(keys),
            Change::Reset { objects, .. } => objects.into_values().next(),
            Change::Delete(_) => None,
            // The watch has failed or recovered, which says nothing about the Secret.
            Change::Following(_) => return,
        };
        observed.presence = match (found, observed.presence) {
            (Some(keys), _) => {
                if keys.is_some() {
                    observed.keys = keys;
                }
                Presence::Present
            }
            (None, Presence::Present) => {
                self.metrics.gossip_secret_deleted();
                warn!(
                    event = "gossip_secret_deleted",
                    namespace = self.namespace,
                    secret = self.name,
                    "Gossip Secret was deleted; speakers cannot start until it is recreated"
                );
                Presence::MissingSince(Instant::now())
            }
            (None, Presence::Unknown) => Presence::MissingSince(Instant::now()),
            (None, missing @ Presence::MissingSince(_)) => missing,
        };
    }

    /// Waits until a missing Secret is to be created. Returns `None` if it is not missing. Cancel safe.
    async fn wait_until_due(&self, observed: &Observed) -> Option<Replacement> {
        let since = match observed.presence {
            Presence::Present => return None,
            Presence::MissingSince(since) => since,
            Presence::Unknown => {
                sleep(LIST_TIMEOUT).await;
                Instant::now()
            }
        };
        let (delay, replacement) = if let Some(keys) = &observed.keys {
            (RESTORE_DELAY, Replacement::Same(keys.clone()))
        } else if speakers::any_ready(self.client.clone(), &self.namespace).await {
            (GENERATE_DELAY, Replacement::Different)
        } else {
            (Duration::ZERO, Replacement::First)
        };
        sleep_until(since + delay).await;
        Some(replacement)
    }

    /// Creates the Secret, and publishes an Event unless it is the first one or another client was faster.
    async fn replace(&self, replacement: Replacement) -> io::Result<()> {
        let warning = replacement.warning();
        let keys = match replacement {
            Replacement::Same(keys) => keys,
            Replacement::First | Replacement::Different => random_secret()?.into_bytes(),
        };
        let created = create(self.client.clone(), &self.namespace, &self.name, keys).await;
        if let Some(secret) = created
            && let Some((reason, message)) = warning
        {
            warn!(
                event = "gossip_secret_replaced",
                namespace = self.namespace,
                secret = self.name,
                reason,
                detail = message,
                "Replaced the missing gossip Secret"
            );
            self.events.report(Report {
                regarding: secret.object_ref(&()),
                is_warning: true,
                reason: reason.to_owned(),
                message: message.to_owned(),
            });
        }
        Ok(())
    }
}

impl Replacement {
    /// The reason and message of the Event.
    fn warning(&self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::Same(_) => Some((
                Reason::GossipSecretRestored.as_str(),
                "The Secret was deleted, and the controller restored it with the same keys. To rotate the key, \
                 edit the Secret instead of deleting it.",
            )),
            Self::First => None,
            Self::Different => Some((
                Reason::GossipKeyGenerated.as_str(),
                "The Secret was missing and no controller knew its keys, so the controller generated a new key. \
                 VIPs may move until every kubelet has delivered it, which takes up to two minutes.",
            )),
        }
    }
}

fn key_file(secret: Secret) -> KeyFile {
    let mut data = secret.data?;
    let ByteString(contents) = data.remove(KEY)?;
    Keys::parse(&contents).is_ok().then_some(contents)
}
