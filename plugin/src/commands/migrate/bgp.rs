//! The converted BGPPeers and BGPAdvertisements, and the steps that they leave to the user.

use ferrolb_crds::bgp::PASSWORDS_SECRET;

use serde_json::Value;

use super::config::Password;
use crate::finding::{Finding, Reason, Severity};
use crate::output::list;
use crate::snapshot::health::DEFAULT_NAMESPACE;
use crate::snapshot::{self, Snapshot};

pub(super) const INTERRUPTION: &str = "From the moment that MetalLB's speakers stop until FerroLB's sessions are up, the routers have no routes to the addresses, and connections that then reach another node may break.";

#[derive(Debug, Default)]
pub(super) struct Bgp {
    pub(super) advertisements: Vec<Value>,
    pub(super) peers: Vec<Value>,
    /// The same objects as the speakers read them.
    pub(super) config: snapshot::bgp::Bgp,
    pub(super) passwords: Vec<Password>,
    /// Whether layer 2 announces every pool that BGP advertises. A problem with BGP is then only a warning.
    pub(super) is_optional: bool,
}

impl Bgp {
    pub(super) fn manifests(&self) -> impl Iterator<Item = &Value> {
        self.advertisements.iter().chain(&self.peers)
    }

    /// What the user must know and do before the cut-over.
    pub(super) fn steps(&self, snapshot: &Snapshot) -> Vec<Finding> {
        let mut steps = Vec::new();
        if !self.passwords.is_empty() {
            let message = format!(
                "The output has no passwords. FerroLB reads them from these keys: {}.",
                list(self.passwords.iter().map(|password| &password.key))
            );
            let finding = Finding::new(
                Reason::SecretNeeded,
                format!("Secret {PASSWORDS_SECRET}"),
                message,
            );
            steps.push(finding.with_fix(self.create_secret(snapshot)));
        }
        if !self.peers.is_empty() {
            let message = format!(
                "A router takes one session per node address, so MetalLB's must end before FerroLB's start. {INTERRUPTION}"
            );
            steps.push(Finding::new(Reason::SessionsRestart, "BGP", message));
            steps.extend(self.differences());
        }
        steps
    }

    /// How the routes differ from MetalLB's.
    fn differences(&self) -> Vec<Finding> {
        let differs = |object: &str, message: &str, fix: &str| {
            Finding::new(Reason::RoutesDiffer, object, message).with_fix(fix)
        };
        let mut findings = Vec::new();
        if self.config.peers.values().any(|peer| peer.has_med_failover) {
            findings.push(differs(
                "BGP",
                "The routes get a high MED for fast failover, so they lose to routes of the same AS without one.",
                "For anycast beside other advertisers, set medFailover: false in the BGPPeers.",
            ));
        }
        findings.push(differs(
            "BGP",
            "Under policy Cluster, a Service without ready pods keeps its routes.",
            "For anycast, give the Service externalTrafficPolicy: Local.",
        ));
        for advertisement in self.config.advertisements.values() {
            let object = format!("BGPAdvertisement {}", advertisement.name);
            let is_internal = self
                .config
                .peers_of(advertisement)
                .iter()
                .any(|peer| peer.is_internal());
            if is_internal && advertisement.local_preference.is_none() {
                let message = "Its iBGP routes get LOCAL_PREF 100, whereas MetalLB's native mode sends 0.";
                findings.push(differs(
                    &object,
                    message,
                    "Unless MetalLB runs FRR, set localPreference: 0.",
                ));
            }
            if advertisement.aggregation_length_v4 < 32 || advertisement.aggregation_length_v6 < 128 {
                let message = "An address with policy Local gets a host route beside the aggregate.";
                findings.push(differs(
                    &object,
                    message,
                    "Allow for them in the router's prefix filter and prefix limit.",
                ));
            }
        }
        findings
    }

    /// The instruction for creating the passwords Secret. Its command keeps the passwords out of the shell's
    /// history and the process list.
    pub(super) fn create_secret(&self, snapshot: &Snapshot) -> String {
        let mut prompts = String::new();
        let mut files = String::new();
        for (index, Password { key, command }) in self.passwords.iter().enumerate() {
            let command = if let Some(command) = command {
                command.clone()
            } else {
                prompts += &format!("printf 'Password of {key}: '; IFS= read -rs p{index}; echo; ");
                format!("printf %s \"$p{index}\"")
            };
            files += &format!(" --from-file={key}=<({command})");
        }
        let namespace = secret_namespace(snapshot);
        format!(
            "In bash or zsh, run: {prompts}kubectl -n {namespace} create secret generic {PASSWORDS_SECRET}{files}"
        )
    }
}

/// Adds the finding that BGP is left out, so that the migration continues with layer 2 alone. This turns every error
/// into a warning. Call it only if all errors concern BGP.
pub(super) fn leave_out(findings: &mut Vec<Finding>) {
    errors_to_warnings(findings);
    findings.retain(|finding| !finding.is(Reason::SessionsRestart) && !finding.is(Reason::RoutesDiffer));
    let message = "It is left out, so the routers lose their routes when MetalLB's speakers stop. Layer 2 announces the same pools.";
    let fix = "To keep the routes, fix the other warnings about BGP and run this again.";
    findings.push(Finding::new(Reason::NotCarriedOver, "BGP", message).with_fix(fix));
}

pub(super) fn errors_to_warnings(findings: &mut [Finding]) {
    for finding in findings
        .iter_mut()
        .filter(|finding| finding.severity == Severity::Error)
    {
        finding.severity = Severity::Warning;
    }
}

pub(super) fn secret_namespace(snapshot: &Snapshot) -> &str {
    let speakers = snapshot.installation.workload("speaker");
    speakers.map_or(DEFAULT_NAMESPACE, |speakers| speakers.namespace.as_str())
}
