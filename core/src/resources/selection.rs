//! Advertisements that select Services.
//!
//! Speakers do not watch Services, so the controller evaluates the selectors and lists the result in each holder of a
//! claim: `layer2` entries by name, and BGPAdvertisements that have selectors as `bgp:NAME`.
//!
//! An advertisement is a `layer2` entry of a pool, or a BGPAdvertisement. A holder is a claim's entry for one
//! Service. Its list might be `["default", "bgp:edge"]`.

use crate::k8s::selector::{Labels, Selector};
use crate::k8s::service::ServiceKey;

/// The selector key that stands for a Service's name, as in Cilium.
pub const NAME_KEY: &str = "io.kubernetes.service.name";

/// The selector key that stands for a Service's namespace, as in Cilium.
pub const NAMESPACE_KEY: &str = "io.kubernetes.service.namespace";

/// Marks a BGPAdvertisement in a holder's list. The name of a `layer2` entry cannot contain a colon.
pub(crate) const BGP_PREFIX: &str = "bgp:";

/// Marks a node in a holder's list. Only a speaker's copy of a claim lists nodes, because its released type and gossip
/// format have no other room for them.
const NODE_PREFIX: &str = "node:";

/// The name and the `serviceSelectors` of each advertisement.
pub type ServiceSelectors = Vec<(String, Vec<Selector>)>;

/// Whether an advertisement with these selectors applies to a Service.
pub fn selects(selectors: &[Selector], service: &ServiceKey, labels: &Labels) -> bool {
    if selectors.is_empty() {
        return true;
    }
    let mut labels = labels.clone();
    labels.insert(NAME_KEY.to_owned(), service.name().to_owned());
    labels.insert(NAMESPACE_KEY.to_owned(), service.namespace().to_owned());
    selectors.iter().any(|selector| selector.matches(&labels))
}

/// The BGPAdvertisement that an item of a holder's list names. `None` for a `layer2` entry.
pub fn bgp_name(listed: &str) -> Option<&str> {
    listed.strip_prefix(BGP_PREFIX)
}

/// The item of a holder's list that names one of the only nodes that serve the address.
pub fn node_item(node: &str) -> String {
    format!("{NODE_PREFIX}{node}")
}

/// The node that an item of a holder's list names, if any.
pub(crate) fn node_name(listed: &str) -> Option<&str> {
    listed.strip_prefix(NODE_PREFIX)
}

/// Whether an item of a holder's list names a `layer2` entry.
pub fn is_layer2(listed: &str) -> bool {
    bgp_name(listed).is_none() && node_name(listed).is_none()
}

/// Whether a holder's list names a `layer2` entry.
pub fn lists_layer2(listed: &[String]) -> bool {
    listed.iter().any(|name| is_layer2(name))
}
