//! Reads from a proxy's Lease how that proxy handles a Service's traffic.
//!
//! The Lease has two annotations, and either may be truncated if it would list too many Services:
//!
//! - The [`Report`] gives a [`Fallback`] for each Service that is left to kube-proxy. Older controllers reject
//!   unknown variants, so the proxy writes `Disabled` or `ProxyUnreachable` as a placeholder for newer causes.
//! - The [`Details`] give a [`StepDown`]: the step in use (masquerade or kube-proxy) and the precise cause.
//!
//! For example, a firewall between two nodes forces a Service onto kube-proxy. The report says `ProxyUnreachable`,
//! and the details say `StatefulFirewall`. The [`Verdict`], which becomes the Service's condition, names the
//! firewall.

#[cfg(test)]
mod tests;

use std::slice;

use ferrolb_core::net::address::Family;
use ferrolb_core::reason::Reason;
use ferrolb_crds::datapath::{Details, Fallback, FamilyReport, Report, Step, StepDown};
use k8s_openapi::api::coordination::v1::Lease;

use super::explanation;
use super::verdict::Verdict;

/// The node that announces a VIP.
#[derive(PartialEq)]
pub(super) struct Owner {
    pub(super) node: String,
    pub(super) interfaces: Vec<String>,
}

#[derive(PartialEq)]
pub(super) struct ProxyState {
    report: Report,
    /// `None` if the proxy is too old to publish details.
    details: Option<Details>,
}

impl ProxyState {
    pub(super) fn from_lease(lease: &Lease) -> Option<Self> {
        Some(Self {
            report: Report::from_lease(lease)?,
            details: Details::from_lease(lease),
        })
    }

    /// The path of a Service, by `namespace/name`, through this proxy's node.
    ///
    /// The worst path wins, so every cause of using kube-proxy is checked before masquerading. `wants_client_address`
    /// is true if the Service has policy Local or is pinned to the direct path.
    pub(super) fn verdict(
        &self,
        owner: &Owner,
        family: Family,
        service: &str,
        wants_client_address: bool,
    ) -> Verdict {
        let verdict = self.verdict_beside_kube_proxy(owner, family, service, wants_client_address);
        let details = self.details.as_ref();
        if details.is_some_and(|details| details.family(family).bypasses_cilium) {
            return verdict.beside_cilium();
        }
        verdict
    }

    fn verdict_beside_kube_proxy(
        &self,
        owner: &Owner,
        family: Family,
        service: &str,
        wants_client_address: bool,
    ) -> Verdict {
        // A proxy that steers nothing has one cause for all Services.
        let (interface, fallback) = match self.report.family(family) {
            FamilyReport::Unavailable(fallback) => return self.fallback(fallback, owner, family),
            FamilyReport::Steering { interface, fallbacks } => (interface, fallbacks.get(service)),
        };
        let at_step = |down: &StepDown| {
            let explanation = explanation::step_down(down, &owner.node, family);
            Verdict::at_step(down.step, down.cause, &explanation)
        };
        // The details come before the report's fallback, because their cause is more precise.
        let step_down = self.step_down(family, service, fallback);
        if let Some(down) = step_down.filter(|down| down.step == Step::KubeProxy) {
            return at_step(down);
        }
        let may_lack_details =
            step_down.is_none() && self.details.as_ref().is_some_and(Details::is_truncated);
        match fallback {
            // The fallback may be a placeholder for a cause that did not fit into the details.
            Some(Fallback::Disabled | Fallback::ProxyUnreachable(_)) if may_lack_details => {
                return Verdict::truncated();
            }
            Some(fallback) => return self.fallback(fallback, owner, family),
            None => {}
        }
        if let Some(explanation) = self.other_interface(owner, family, interface) {
            return Verdict::kube_proxy(Reason::OtherInterface, &explanation);
        }
        // The Service is masqueraded or direct. A missing entry proves the direct path only if no list was truncated.
        match step_down {
            Some(down) => at_step(down),
            None if may_lack_details || self.report.is_truncated() => Verdict::truncated(),
            None if self.masquerades(family) && !wants_client_address => Verdict::masqueraded_by_default(),
            None => Verdict::direct(),
        }
    }

    fn masquerades(&self, family: Family) -> bool {
        let details = self.details.as_ref();
        details.is_some_and(|details| details.family(family).masquerades)
    }

    /// The Service's entry in the details, unless its `fallback` in the report is more specific.
    fn step_down(&self, family: Family, service: &str, fallback: Option<&Fallback>) -> Option<&StepDown> {
        let details = self.details.as_ref()?.family(family);
        match fallback {
            // `ProxyUnreachable` may be a placeholder for the firewall or routing problem that the details name.
            // `UnsupportedProtocol` may concern only one port, whereas a step down to kube-proxy concerns all ports.
            None | Some(Fallback::ProxyUnreachable(_) | Fallback::UnsupportedProtocol(_)) => {
                details.step_down(service)
            }
            // If the details list the Service, `Disabled` is the placeholder for a pinned step or for topology
            // hints. Otherwise the Service has opted out.
            Some(Fallback::Disabled) => details.services.get(service),
            Some(_) => None,
        }
    }

    /// Returns an explanation if the owner announces the VIP on an interface where the proxy does not steer.
    fn other_interface(&self, owner: &Owner, family: Family, primary: &String) -> Option<String> {
        // A proxy without details steers one interface.
        let steered = match &self.details {
            Some(details) => &details.family(family).interfaces,
            None => slice::from_ref(primary),
        };
        let other = owner.interfaces.iter().find(|name| !steered.contains(name))?;
        Some(explanation::other_interface(&owner.node, other, steered))
    }

    fn fallback(&self, fallback: &Fallback, owner: &Owner, family: Family) -> Verdict {
        let is_node_wide = matches!(self.report.family(family), FamilyReport::Unavailable(_));
        let (reason, text) = explanation::fallback(fallback, &owner.node, family, is_node_wide);
        Verdict::kube_proxy(reason, &text)
    }
}
