//! `doctor`: the problems of `status`, and the setup mistakes that no object reports.

mod bgp_speakers;
pub(super) mod cilium;
mod connect;
mod coverage;
mod crds;
pub(super) mod full_nodes;
pub(super) mod k3s;
mod logs;
pub(super) mod neighbors;
pub(super) mod pod_security;
pub(super) mod pools;
mod secret;

use anyhow::Result;
use k8s_openapi::api::core::v1::Service;
use serde::Serialize;

use crate::client::{Client, Selector};
use crate::finding::{self, Finding, Severity, has_errors};
use crate::output::{Report, Screen};
use crate::problems;
use crate::snapshot::Snapshot;

const OTHER_SERVICES: &str = "Services of other types";

#[derive(Debug, Serialize)]
pub(super) struct Diagnosis {
    findings: Vec<Finding>,
    /// The ports that were tried. `None` without `--connect`.
    #[serde(flatten)]
    connections: Option<connect::Tried>,
}

/// Runs all checks. With `connects`, also connects to the Services, or only to those in `namespace`.
pub(super) async fn run(client: &Client, connects: bool, namespace: Option<&str>) -> Result<Diagnosis> {
    let snapshot = Snapshot::read_all(client).await?;
    let mut findings = check(client, &snapshot).await;
    let mut connections = None;
    if connects {
        let (tried, failures) = connect::run(&snapshot, namespace).await;
        findings.extend(failures);
        connections = Some(tried);
    } else {
        findings.extend(coverage::notes(&snapshot));
    }
    finding::sort(&mut findings);
    Ok(Diagnosis {
        findings,
        connections,
    })
}

async fn check(client: &Client, snapshot: &Snapshot) -> Vec<Finding> {
    // Without FerroLB's Service support, another load balancer and kube-proxy's settings do not matter.
    if snapshot.has_only_control_plane() {
        let others = check_other_services(client, snapshot).await;
        let others = others.unwrap_or_else(|error| vec![Finding::skipped(OTHER_SERVICES, &error)]);
        return [others, problems::all(snapshot, None)].concat();
    }
    let (crds, balancers, cilium, speakers, kube_proxy, security, secret, full_nodes, logs, others) = tokio::join!(
        crds::check(client, snapshot),
        neighbors::check_load_balancers(client, snapshot),
        cilium::check(client, snapshot),
        bgp_speakers::check(client, snapshot),
        neighbors::check_kube_proxy(client),
        pod_security::check(client, snapshot),
        secret::check(client, snapshot),
        full_nodes::check(client, snapshot),
        logs::check(client, snapshot),
        check_other_services(client, snapshot),
    );
    let mut findings = Vec::new();
    for (check, result) in [
        ("CRDs", crds),
        ("Other load balancers", balancers),
        ("Cilium's pools and announcements", cilium),
        ("Other BGP speakers", speakers),
        ("kube-proxy", kube_proxy),
        ("Pod security", security),
        ("Gossip Secret", secret),
        ("Room for an upgrade", full_nodes),
        ("Speaker logs", Ok(logs)),
        (OTHER_SERVICES, others),
    ] {
        findings.extend(result.unwrap_or_else(|error| vec![Finding::skipped(check, &error)]));
    }
    findings.extend(k3s::check_finalizers(snapshot, &snapshot.services));
    findings.extend(pools::check(snapshot));
    findings.extend(problems::bgp::next_hops::too_few(snapshot));
    // These come last, because they are often symptoms of the above.
    findings.extend(problems::all(snapshot, None));
    secret::explain_mismatch(client, snapshot, &mut findings).await;
    findings
}

/// Checks the Services that are not of type LoadBalancer, which can also list a pool's or the control plane's
/// address in `spec.externalIPs`, or have a finalizer from the time when they were of that type.
async fn check_other_services(client: &Client, snapshot: &Snapshot) -> Result<Vec<Finding>> {
    let selector = Selector::ALL.fields("spec.type!=LoadBalancer");
    let mut others = Snapshot::default();
    for service in client.list::<Service>(selector).await?.into_iter().flatten() {
        others.add_service(service);
    }
    let found = problems::external_ips::check(snapshot, &others.services);
    let mut findings =
        problems::control_plane::of_services(&snapshot.control_plane.addresses(), &others.services);
    findings.extend(found.into_iter().map(|(_, _, finding)| finding));
    findings.extend(k3s::check_finalizers(snapshot, &others.services));
    Ok(findings)
}

impl Report for Diagnosis {
    fn render(&self, screen: &mut Screen) {
        let is_healthy = self
            .findings
            .iter()
            .all(|finding| finding.severity == Severity::Info);
        if is_healthy {
            screen.line("No problems found.");
        }
        screen.findings(&self.findings, 30);
        match &self.connections {
            Some(connections) => connect::render(connections, screen),
            None if is_healthy => {
                screen.line("To test the network from this machine too, add --connect.");
            }
            None => {}
        }
    }

    fn is_success(&self) -> bool {
        !has_errors(&self.findings)
    }
}
