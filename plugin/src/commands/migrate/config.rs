//! A load balancer's pools and announcements, in a form that is the same for all products.

use std::collections::BTreeMap;
use std::rc::Rc;

use anyhow::{Result, bail, ensure};
use ferrolb_core::k8s::selector::Labels;
use ferrolb_crds::pool::{DEFAULT_ADVERTISEMENT, PreferredNodes};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::Value;

use crate::finding::{Finding, Reason};

/// The CRD's limit for a pool's `layer2` entries. Checking it early keeps the work for N pools and M policies below
/// N × M.
const MAX_LAYER2: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Config {
    pub(super) pools: Vec<Pool>,
    pub(super) bgp: BgpConfig,
    /// The message if there is no pool although the input is complete.
    pub(super) why_no_pool: Option<&'static str>,
    pub(super) findings: Vec<Finding>,
}

#[derive(Debug, Default)]
pub(super) struct Pool {
    /// The object that defines it, for messages.
    pub(super) origin: String,
    pub(super) name: String,
    /// The pool's labels, limited to the keys that a BGP advertisement's selectors test.
    pub(super) labels: Labels,
    pub(super) addresses: Vec<String>,
    pub(super) auto_assign: bool,
    pub(super) avoid_buggy_ips: bool,
    pub(super) allocation: Allocation,
    pub(super) layer2: Vec<Rc<Layer2>>,
    /// The old product goes on advertising the pool, and FerroLB does not announce it.
    pub(super) is_advertised_externally: bool,
}

#[derive(Debug, Default)]
pub(super) struct Allocation {
    pub(super) priority: Option<u32>,
    pub(super) namespaces: Vec<String>,
    pub(super) namespace_selectors: Vec<LabelSelector>,
    pub(super) service_selectors: Vec<LabelSelector>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Layer2 {
    pub(super) name: String,
    pub(super) service_selectors: Vec<LabelSelector>,
    pub(super) node_selectors: Vec<LabelSelector>,
    pub(super) preferred_nodes: Vec<PreferredNodes>,
    /// Interface patterns. Empty for FerroLB's default, the interfaces on the address's subnet.
    pub(super) interfaces: Vec<String>,
}

#[derive(Debug, Default)]
pub(super) struct BgpConfig {
    pub(super) peers: Vec<BgpObject>,
    pub(super) advertisements: Vec<BgpObject>,
    pub(super) passwords: Vec<Password>,
    /// Whether the pools would work without BGP, because layer 2 also announces every pool that BGP advertises.
    pub(super) is_optional: bool,
    pub(super) findings: Vec<Finding>,
}

/// A BGPPeer or BGPAdvertisement of FerroLB that is not validated yet.
#[derive(Debug)]
pub(super) struct BgpObject {
    pub(super) origin: String,
    pub(super) name: String,
    pub(super) spec: Value,
}

/// Where a peer's password is. The password itself is never copied.
#[derive(Debug)]
pub(super) struct Password {
    /// The peer's `passwordKey`.
    pub(super) key: String,
    /// A shell command that prints the password. Without one, the user must type it.
    pub(super) command: Option<String>,
}

/// Detects duplicate names among objects of one kind. Maps each name to where it is defined.
#[derive(Debug, Default)]
pub(super) struct Definitions(BTreeMap<String, String>);

impl Pool {
    pub(super) fn announce(&mut self, layer2: &Rc<Layer2>) -> Result<()> {
        ensure!(
            self.layer2.len() < MAX_LAYER2,
            "{}: the pool {:?} would exceed the limit of {MAX_LAYER2} layer2 entries with {:?}. Merge the objects that announce it",
            self.origin,
            self.name,
            layer2.name
        );
        self.layer2.push(Rc::clone(layer2));
        Ok(())
    }

    /// Whether layer 2 announces its Services whatever their labels.
    pub(super) fn announces_all(&self) -> bool {
        self.layer2.iter().any(|entry| entry.service_selectors.is_empty())
    }

    /// The finding for a pool that nothing announces. `kind` is the product's resource that would do so.
    pub(super) fn not_advertised(&self, kind: &str) -> Finding {
        let name = &self.name;
        let message =
            format!("The pool {name:?} has no {kind}, so its addresses stay unannounced (layer2: []).");
        Finding::new(Reason::NotAdvertised, &self.origin, message).with_fix(format!(
            "If it has one elsewhere, add that {kind}. To announce it anyway, remove layer2."
        ))
    }
}

impl Layer2 {
    pub(super) fn on_all_nodes(interfaces: Vec<String>) -> Rc<Self> {
        Rc::new(Self {
            name: DEFAULT_ADVERTISEMENT.to_owned(),
            interfaces,
            ..Self::default()
        })
    }
}

impl Definitions {
    /// Records a definition, or fails if the name is taken. `subject` is what the error calls the object.
    pub(super) fn add(&mut self, name: &str, origin: &str, subject: &str) -> Result<()> {
        if let Some(other) = self.0.insert(name.to_owned(), origin.to_owned()) {
            bail!("{origin}: {subject} is already defined in {other}. Remove one");
        }
        Ok(())
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }
}

/// Replaces an empty list with `*`. MetalLB and Cilium default to all interfaces, but FerroLB only to those on the
/// address's subnet.
pub(super) fn or_all(interfaces: Vec<String>) -> Vec<String> {
    if interfaces.is_empty() {
        vec!["*".to_owned()]
    } else {
        interfaces
    }
}
