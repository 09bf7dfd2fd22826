//! The converted BGPPeers and BGPAdvertisements, and the steps that they leave to the user.

use std::net::IpAddr;

use ferrolb_core::bgp::config::{Advertisement, Peer};
use ferrolb_core::net::address::Family;
use ferrolb_crds::AddressPool;
use ferrolb_crds::bgp::PASSWORDS_SECRET;
use kube::ResourceExt;
use serde_json::Value;

use super::config::Password;
use crate::finding::{Finding, Reason, Severity};
use crate::output::list;
use crate::snapshot::Snapshot;
use crate::snapshot::health::DEFAULT_NAMESPACE;

pub(super) const INTERRUPTION: &str = "From the moment that MetalLB's speakers stop until FerroLB's sessions are up, the routers have no routes to the addresses, and connections that then reach another node may break.";

#[derive(Debug, Default)]
pub(super) struct Bgp {
    pub(super) advertisements: Vec<Converted<Advertisement>>,
    pub(super) peers: Vec<Converted<Peer>>,
    pub(super) passwords: Vec<Password>,
    /// Whether layer 2 announces every pool that BGP advertises. A problem with BGP is then only a warning.
    pub(super) is_optional: bool,
}

#[derive(Debug)]
pub(super) struct Converted<T> {
    pub(super) manifest: Value,
    pub(super) config: T,
}

impl Bgp {
    pub(super) fn manifests(&self) -> impl Iterator<Item = &Value> {
        let advertisements = self.advertisements.iter().map(|it| &it.manifest);
        advertisements.chain(self.peers.iter().map(|it| &it.manifest))
    }

    /// The names of the advertisements that send an address of the pool to a peer.
    pub(super) fn covering(&self, pool: &AddressPool, address: IpAddr) -> Vec<&str> {
        let has_peer = |advertisement: &Advertisement| {
            self.peers.iter().map(|it| &it.config).any(|peer| {
                peer.families.contains(&Family::of(address))
                    && advertisement.peers.includes(&peer.name, &peer.labels)
            })
        };
        let all = self.advertisements.iter().map(|it| &it.config);
        all.filter(|it| it.pools.includes(&pool.name_any(), pool.labels()) && has_peer(it))
            .map(|it| it.name.as_str())
            .collect()
    }

    /// What the user must know and do before the cut-over.
    pub(super) fn steps(&self, snapshot: &Snapshot) -> Vec<Finding> {
        let mut steps = Vec::new();
        if !self.passwords.is_empty() {
            let message = format!(
                "The output has no passwords. FerroLB reads them from these keys: {}.",
                list(self.passwords.iter().map(|it| &it.key))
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
        }
        steps
    }

    /// The command keeps the passwords out of the shell's history and the process list.
    pub(super) fn create_secret(&self, snapshot: &Snapshot) -> String {
        let (mut prompts, mut files) = (String::new(), String::new());
        for (index, Password { key, command }) in self.passwords.iter().enumerate() {
            let command = command.clone().unwrap_or_else(|| {
                prompts += &format!("printf 'Password of {key}: '; IFS= read -rs p{index}; echo; ");
                format!("printf %s \"$p{index}\"")
            });
            files += &format!(" --from-file={key}=<({command})");
        }
        let namespace = secret_namespace(snapshot);
        format!(
            "In bash or zsh, run: {prompts}kubectl -n {namespace} create secret generic {PASSWORDS_SECRET}{files}"
        )
    }
}

/// Reports that the migration continues with layer 2 alone. All errors must be those of BGP.
pub(super) fn leave_out(findings: &mut Vec<Finding>) {
    errors_to_warnings(findings);
    findings.retain(|it| !it.is(Reason::SessionsRestart));
    let message = "It is left out, so the routers lose their routes when MetalLB's speakers stop. Layer 2 announces the same pools.";
    let fix = "To keep the routes, fix the other warnings about BGP and run this again.";
    findings.push(Finding::new(Reason::NotCarriedOver, "BGP", message).with_fix(fix));
}

pub(super) fn errors_to_warnings(findings: &mut [Finding]) {
    for finding in findings.iter_mut().filter(|it| it.severity == Severity::Error) {
        finding.severity = Severity::Warning;
    }
}

pub(super) fn secret_namespace(snapshot: &Snapshot) -> &str {
    let speakers = snapshot.installation.workload("speaker");
    speakers.map_or(DEFAULT_NAMESPACE, |it| it.namespace.as_str())
}
