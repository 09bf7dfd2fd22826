//! Finds the parts of FerroLB that do not run.

use crate::finding::Finding;
use crate::snapshot::Snapshot;
use crate::snapshot::health::DEFAULT_NAMESPACE;
use crate::snapshot::installation::Pod;

/// If FerroLB cannot work at all, why. What its objects still report is then stale.
pub(crate) fn absence(snapshot: &Snapshot) -> Option<Finding> {
    if snapshot.has_only_control_plane() {
        let message = "Only the control plane VIP is installed, so FerroLB gives Services no addresses.";
        let fix = format!("If Services need them, install the chart: {}", install());
        return Some(Finding::warning("CrdsMissing", "Cluster", message).with_fix(fix));
    }
    if snapshot.lacks_crds {
        let finding = Finding::error("CrdsMissing", "Cluster", "FerroLB's CRDs are not installed.");
        return Some(finding.with_fix(format!(
            "Check the kubectl context, or install FerroLB: {}",
            install()
        )));
    }
    if let Some(speakers) = snapshot.installation.workload("speaker")
        && snapshot.terminating.contains(&speakers.namespace)
    {
        let message = format!("FerroLB's namespace {} is being deleted.", speakers.namespace);
        let fix = format!(
            "Once it is gone, install FerroLB again, and the Services keep their addresses: {}",
            install()
        );
        return Some(Finding::error("NotInstalled", "Cluster", message).with_fix(fix));
    }
    snapshot.health.is_stopped.then(|| {
        let (message, fix) = match snapshot.installation.workload("controller") {
            Some(controller) => (
                "FerroLB's speaker DaemonSet is gone, so no node announces any address.",
                format!(
                    "Restore it: helm upgrade ferrolb CHART -n {} --reuse-values",
                    controller.namespace
                ),
            ),
            None => (
                "FerroLB is not running, so no node announces any address.",
                format!(
                    "Install it again, and the Services keep their addresses: {}",
                    install()
                ),
            ),
        };
        Finding::error("NotInstalled", "Cluster", message).with_fix(fix)
    })
}

fn install() -> String {
    format!("helm install ferrolb CHART -n {DEFAULT_NAMESPACE} --create-namespace")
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
            let fix = format!("Unless it runs without the chart, install it: {}", install());
            findings.push(Finding::warning("NotInstalled", "Cluster", message).with_fix(fix));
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
        if ready == 0 {
            findings.push(Finding::error("PodsNotReady", workload.to_string(), message).with_fix(fix));
        } else if ready < desired {
            findings.push(Finding::warning("PodsNotReady", workload.to_string(), message).with_fix(fix));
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
