//! Finds a gossip Secret that is missing or was replaced. Only its metadata is requested.

use anyhow::Result;

use k8s_openapi::api::core::v1::{Event, Secret};

use crate::client::{Client, Selector};
use crate::finding::{Finding, Reason};
use crate::snapshot::Snapshot;
use crate::snapshot::installation::Installation;

/// The Secret that the controller maintains. Any other is the chart's `gossip.existingSecret`.
const GENERATED: &str = "ferrolb-gossip";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Missing,
    LacksKey,
}

pub(super) async fn check(client: &Client, snapshot: &Snapshot) -> Result<Vec<Finding>> {
    let installation = &snapshot.installation;
    let speakers = installation.workload("speaker");
    let Some((namespace, name)) =
        speakers.and_then(|speakers| Some((&speakers.namespace, speakers.gossip_secret.as_ref()?)))
    else {
        return Ok(Vec::new());
    };
    let secrets = client.api::<Secret>().constrain(namespace);
    let (secret, events) = tokio::join!(
        client.find(secrets.get_metadata(name)),
        events(client, namespace, "FailedMount"),
    );
    // The kubelet's Events show the fault even to a user who may not read Secrets.
    let reported = failed_mount(installation, &events.unwrap_or_default());
    let fault = match secret {
        Ok(None) => Some(Fault::Missing),
        Ok(Some(_)) => reported.filter(|fault| *fault == Fault::LacksKey),
        Err(_) if reported.is_some() => reported,
        Err(error) => return Err(error),
    };
    Ok(Vec::from_iter(
        fault.map(|fault| describe(installation, namespace, name, fault)),
    ))
}

/// If the controller has recently generated a new gossip key, changes the fix of each `GossipKeyMismatch` finding
/// to waiting. The speakers' keys then differ only until every kubelet has updated the mounted Secret.
pub(super) async fn explain_mismatch(client: &Client, snapshot: &Snapshot, findings: &mut [Finding]) {
    let mut mismatches = findings
        .iter_mut()
        .filter(|finding| finding.is(Reason::GossipKeyMismatch))
        .peekable();
    if mismatches.peek().is_some()
        && let Some(speakers) = snapshot.installation.workload("speaker")
        && let Ok(events) = events(client, &speakers.namespace, Reason::GossipKeyGenerated.as_str()).await
        && !events.is_empty()
    {
        let fix = "The gossip Secret was deleted, and the controller generated a new key. Wait three minutes for the kubelets to deliver it.";
        mismatches.for_each(|finding| finding.fix = Some(fix.to_owned()));
    }
}

pub(super) async fn events(client: &Client, namespace: &str, reason: &str) -> Result<Vec<Event>> {
    let fields = format!("reason={reason}");
    client.readable(Selector::within(namespace).fields(&fields)).await
}

/// The fault that `FailedMount` Events show. Events outlast their cause, so they count only for a speaker pod that
/// is still starting.
fn failed_mount(installation: &Installation, events: &[Event]) -> Option<Fault> {
    let waiting = installation.speakers().filter(|pod| pod.is_starting());
    let waiting: Vec<_> = waiting.map(|pod| Some(&pod.name)).collect();
    let current = events
        .iter()
        .filter(|event| waiting.contains(&event.involved_object.name.as_ref()));
    current
        .filter_map(|event| event.message.as_ref())
        .find_map(|message| {
            if message.contains("non-existent secret key") {
                Some(Fault::LacksKey)
            } else {
                (message.contains("secret \"") && message.ends_with("not found")).then_some(Fault::Missing)
            }
        })
}

fn describe(installation: &Installation, namespace: &str, name: &str, fault: Fault) -> Finding {
    let message = match fault {
        Fault::Missing => "It does not exist. Running speakers keep their key, but no speaker can start.",
        Fault::LacksKey => "It has no entry named key, so no speaker can start.",
    };
    let is_generated = name == GENERATED && fault == Fault::Missing;
    let fix = match fault {
        Fault::LacksKey => "Rename the entry that has the gossip key to key.".to_owned(),
        Fault::Missing if is_generated => format!(
            "A running controller restores it within seconds. Otherwise restore it from a backup, or repair or restart the controller, whose new key can move addresses once: kubectl -n {namespace} rollout restart deployment ferrolb-controller"
        ),
        Fault::Missing => format!(
            "Correct the chart's gossip.existingSecret, or create the Secret. With the former key, no address moves: kubectl -n {namespace} create secret generic {name} --from-file=key=FILE"
        ),
    };
    // Without a controller, as in a new installation, the missing Secret is only a symptom.
    let is_symptom = is_generated
        && installation
            .workload("controller")
            .is_some_and(|controller| controller.ready == 0);
    let blocks = installation.speakers().any(|pod| !pod.is_ready);
    let finding = Finding::new(
        Reason::GossipSecretMissing,
        format!("Secret {namespace}/{name}"),
        message,
    );
    finding.error_if(blocks && !is_symptom).with_fix(fix)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::finding::Severity;
    use crate::snapshot::fixture::healthy;

    /// The speaker on n3 waits for its volume.
    fn blocked() -> Installation {
        let mut installation = healthy().installation;
        installation.pods[2].is_ready = false;
        installation.pods[2].waiting = "ContainerCreating".to_owned();
        installation
    }

    #[test]
    fn believes_only_the_events_of_a_waiting_speaker() {
        for (pod, cause, expected) in [
            (
                "speaker-n3",
                "secret \"ferrolb-gossip\" not found",
                Some(Fault::Missing),
            ),
            ("speaker-n1", "secret \"ferrolb-gossip\" not found", None),
            (
                "speaker-n3",
                "references non-existent secret key: key",
                Some(Fault::LacksKey),
            ),
            ("speaker-n3", "failed to sync secret cache", None),
        ] {
            let message = format!("MountVolume.SetUp failed for volume \"gossip\" : {cause}");
            let event = json!({"metadata": {}, "involvedObject": {"name": pod}, "message": message});
            let events = [serde_json::from_value(event).unwrap()];
            assert_eq!(failed_mount(&blocked(), &events), expected, "{pod}: {cause}");
        }
    }

    #[test]
    fn is_an_error_only_as_the_cause_of_a_waiting_speaker() {
        let mut without_controller = blocked();
        without_controller.workloads[0].ready = 0;
        for (installation, name, severity, fix) in [
            (
                &healthy().installation,
                GENERATED,
                Severity::Warning,
                "controller restores it",
            ),
            (&blocked(), GENERATED, Severity::Error, "controller restores it"),
            (&without_controller, GENERATED, Severity::Warning, "repair"),
            (
                &without_controller,
                "mine",
                Severity::Error,
                "create secret generic mine",
            ),
        ] {
            let finding = describe(installation, "system", name, Fault::Missing);
            assert_eq!(finding.severity, severity, "{finding:?}");
            assert!(finding.fix.unwrap().contains(fix));
        }
    }
}
