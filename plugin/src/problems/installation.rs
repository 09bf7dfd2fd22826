//! Finds the parts of FerroLB that do not run.

use crate::finding::{Finding, Reason};
use crate::snapshot::Snapshot;

use crate::snapshot::installation::Pod;
use crate::snapshot::workload::Workload;

const INSTALL: &str = "helm install ferrolb CHART -n ferrolb-system --create-namespace";

/// If FerroLB cannot work at all, why. What its objects still report is then stale.
pub(crate) fn absence(snapshot: &Snapshot) -> Option<Finding> {
    let installation = &snapshot.installation;
    let finding = |reason, message: &str, fix: &str| {
        Finding::new(reason, "Cluster", message).with_fix(format!("{fix}: {INSTALL}"))
    };
    let speakers = installation.workload("speaker").map(|it| &it.namespace);
    Some(if snapshot.has_only_control_plane() {
        let message = "Only the control plane VIP is installed, so FerroLB gives Services no addresses.";
        finding(
            Reason::CrdsMissing,
            message,
            "If Services need them, install the chart",
        )
        .into_warning()
    } else if snapshot.lacks_crds {
        let fix = "Check the kubectl context, or install FerroLB";
        finding(Reason::CrdsMissing, "FerroLB's CRDs are not installed.", fix)
    } else if let Some(namespace) = speakers.filter(|it| snapshot.terminating.contains(*it)) {
        let message = format!("FerroLB's namespace {namespace} is being deleted.");
        let fix = "Once it is gone, install FerroLB again, and the Services keep their addresses";
        finding(Reason::NotInstalled, &message, fix)
    } else if !snapshot.health.is_stopped {
        return None;
    } else if let Some(Workload { namespace, .. }) = installation.workload("controller") {
        let message = "FerroLB's speaker DaemonSet is gone, so no node announces any address.";
        let fix = format!("Restore it: helm upgrade ferrolb CHART -n {namespace} --reuse-values");
        Finding::new(Reason::NotInstalled, "Cluster", message).with_fix(fix)
    } else {
        let message = "FerroLB is not running, so no node announces any address.";
        let fix = "Install it again, and the Services keep their addresses";
        finding(Reason::NotInstalled, message, fix)
    })
}

pub(crate) fn of_installation(snapshot: &Snapshot) -> Vec<Finding> {
    let installation = &snapshot.installation;
    if let Some(skipped) = &installation.skipped {
        return vec![skipped.clone()];
    }
    let mut findings = Vec::new();
    for component in ["controller", "speaker"] {
        if installation.workload(component).is_none() {
            let message =
                format!("No workload has the labels of the chart's {component}, so it was not checked.");
            let fix = format!("Unless it runs without the chart, install it: {INSTALL}");
            findings.push(
                Finding::new(Reason::NotInstalled, "Cluster", message)
                    .into_warning()
                    .with_fix(fix),
            );
        }
    }
    for workload in &installation.workloads {
        let (ready, desired, namespace) = (workload.ready, workload.desired, &workload.namespace);
        let mut message = format!("{ready} of {desired} pods are ready.");
        let pods = installation
            .pods
            .iter()
            .filter(|pod| pod.component == workload.component);
        let mut fix = format!(
            "kubectl -n {namespace} describe {} {}",
            workload.kind.to_lowercase(),
            workload.name
        );
        let unready = pods.filter(|pod| !pod.is_ready);
        let unready = unready.max_by_key(|pod| !pod.waiting.is_empty());
        if let Some(pod) = unready {
            if !pod.waiting.is_empty() {
                message += &format!(" {} is in {}.", pod.name, pod.waiting);
            }
            fix = format!("kubectl -n {namespace} describe pod {}", pod.name);
        }
        let paused = unready.filter(|pod| pod.component == "speaker" && snapshot.awaits_session(&pod.node));
        let fix = if let Some(Pod { name, .. }) = paused {
            message += &format!(" {name} runs, but waits for a BGP session, which pauses an upgrade.");
            format!("Repair the session, or continue without it: kubectl -n {namespace} delete pod {name}")
        } else if message.contains("ErrImageNeverPull") {
            "The pod's node lacks the images, as a new or skipped node does. Run `cargo xtask install` again, \
             or import the images on that node."
                .to_owned()
        } else if message.contains("ImagePull") {
            format!(
                "Check that the pod's node can pull from the registry. For a node of a new architecture, run \
                 `cargo xtask install` again. See the cause with: {fix}"
            )
        } else {
            format!("See the cause with: {fix}")
        };
        if ready == 0 || ready < desired {
            let finding = Finding::new(Reason::PodsNotReady, workload, message);
            findings.push(finding.error_if(ready == 0).with_fix(fix));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::fixture::healthy;

    #[test]
    fn names_a_namespace_that_is_being_deleted() {
        let mut snapshot = healthy();
        snapshot.terminating.insert("other".to_owned());
        assert_eq!(absence(&snapshot), None);
        snapshot.terminating.insert("system".to_owned());
        assert!(
            absence(&snapshot)
                .unwrap()
                .message
                .contains("system is being deleted")
        );
    }

    #[test]
    fn names_the_pod_that_cannot_start() {
        let mut snapshot = healthy();
        let installation = &mut snapshot.installation;
        installation.workloads[1].ready = 0;
        installation.pods[2].is_ready = false;
        installation.pods[2].waiting = "ErrImageNeverPull".to_owned();
        let findings = of_installation(&snapshot);
        assert_eq!(
            findings[0].message,
            "0 of 1 pods are ready. speaker-n3 is in ErrImageNeverPull."
        );
        for (waiting, advice) in [
            ("ErrImageNeverPull", "Run `cargo xtask install` again"),
            ("ErrImagePull", "registry"),
            ("ImagePullBackOff", "describe pod speaker-n3"),
        ] {
            snapshot.installation.pods[2].waiting = waiting.to_owned();
            let fix = of_installation(&snapshot).remove(0).fix.unwrap();
            assert!(fix.contains(advice), "{fix}");
        }
    }
}
