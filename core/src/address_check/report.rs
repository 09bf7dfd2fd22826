//! Combines the verdicts about a VIP's resolution and about each of its ports into one finding.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use super::case::Case;
use super::other_nodes::OtherNodes;
use super::ports::Ports;
use super::wire::{Stage, Subject};
use super::{Finding, PortAnswer};
use crate::reason::Reason;

/// The most serious verdict of each VIP, with all its failed ports. Among equals, the resolution or the lowest port wins.
pub(super) fn findings(
    cases: &BTreeMap<Subject, Case>,
    ports: &Ports,
    other_nodes: &OtherNodes,
) -> BTreeMap<IpAddr, Finding> {
    let mut verdicts = BTreeMap::<IpAddr, Vec<Finding>>::new();
    for (subject, case) in cases {
        let Some(mut finding) = case.finding().cloned() else {
            continue;
        };
        if cases.contains_key(&Subject::stage(subject.vip, Stage::Resolve)) {
            // The filter that drops the prober's ARP or NDP requests may drop its SYNs too.
            finding.ports.retain(|port| port.answer != PortAnswer::TimedOut);
        }
        for port in &mut finding.ports {
            port.has_worked = ports.has_worked(*subject, case.backend());
        }
        verdicts.entry(subject.vip).or_default().push(finding);
    }
    for (vip, finding) in other_nodes.findings() {
        verdicts.entry(vip).or_default().push(finding);
    }
    let mut findings = BTreeMap::new();
    for (vip, verdicts) in verdicts {
        let ports = verdicts
            .iter()
            .flat_map(|verdict| &verdict.ports)
            .copied()
            .collect();
        if let Some(worst) = verdicts
            .into_iter()
            .min_by_key(|verdict| Reverse(severity(verdict)))
        {
            findings.insert(vip, Finding { ports, ..worst });
        }
    }
    findings
}

/// A sort key whose criteria are in order of importance.
fn severity(finding: &Finding) -> [bool; 6] {
    [
        finding.disqualifies(),
        finding.reason == Reason::PartlyForwarded,
        finding.reason == Reason::OtherNode,
        finding.reason != Reason::CheckInconclusive,
        finding.ports.iter().any(|port| port.has_worked),
        finding.passes_through.is_some(),
    ]
}
