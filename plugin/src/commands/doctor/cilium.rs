//! Finds the parts of Cilium that allocate or announce addresses for FerroLB's Services.

use anyhow::Result;
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::resources::selection::selects;
use ferrolb_crds::convert::selector::selector;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::ResourceExt;
use kube::api::DynamicObject;
use serde::Deserialize;
use serde_json::Value;

use crate::client::{Client, Selector};
use crate::finding::{Finding, Reason};
use crate::output::{shell_word, short_list};
use crate::snapshot::cilium::{CONFIG_MAP, Cilium, GROUP};
use crate::snapshot::{self, Snapshot, service};

const POOL: &str = "CiliumLoadBalancerIPPool";
const POLICY: &str = "CiliumL2AnnouncementPolicy";
const VERSIONS: &[&str] = &["v2", "v2alpha1"];

/// The only class whose Services Cilium announces, besides those without one.
const ANNOUNCED_CLASS: &str = "io.cilium/l2-announcer";

const MAX_NAMES: usize = 5;

/// Cilium's objects for LoadBalancer Services.
#[derive(Default)]
pub(crate) struct Objects {
    pub(crate) pools: Vec<DynamicObject>,
    pub(crate) policies: Vec<DynamicObject>,
}

/// A part of Cilium that must not stay in effect beside FerroLB.
pub(crate) struct Conflict {
    pub(crate) object: String,
    pub(crate) message: String,
    /// What the commands do, and what else is needed, without a final period.
    pub(crate) cure: String,
    pub(crate) commands: Vec<String>,
}

impl Objects {
    pub(crate) async fn read(client: &Client) -> Result<Self> {
        let list = |kind| client.list_foreign(GROUP, kind, VERSIONS, Selector::ALL);
        let (pools, policies) = tokio::try_join!(list(POOL), list(POLICY))?;
        Ok(Self { pools, policies })
    }

    /// Whether Services may depend on Cilium's pools, so that these need a migration, and cannot just be deleted.
    pub(crate) fn are_pools_in_use(&self, snapshot: &Snapshot) -> bool {
        let has_foreign_address = |object: &Service| {
            let mut addresses = snapshot::ingress(object).into_iter();
            let class = service::class(object);
            class.is_none_or(|class| class.starts_with("io.cilium/"))
                && addresses.any(|address| !snapshot.claims.contains_key(&address))
        };
        let pools = self.competing_pools(snapshot);
        if pools.is_empty() {
            return false;
        }
        pools.iter().any(|pool| !is_set(pool, "disabled"))
            || snapshot.services.values().any(has_foreign_address)
    }

    /// Even a disabled pool starts Cilium's allocator, which removes every address outside its pools.
    pub(crate) fn pool_conflicts(&self, snapshot: &Snapshot) -> Vec<Conflict> {
        let cure = if self.are_pools_in_use(snapshot) {
            "If Services still need its addresses, follow `kubectl ferrolb setup`. Otherwise delete it, also from Git"
        } else {
            "Delete it, also from Git"
        };
        let conflict = |pool: &DynamicObject| {
            let start = if is_set(pool, "disabled") {
                "Although it is disabled, it"
            } else {
                "It"
            };
            Conflict {
                object: format!("{POOL} {}", pool.name_any()),
                message: format!(
                    "{start} makes Cilium serve the LoadBalancer Services that have no class, and remove FerroLB's addresses from them."
                ),
                cure: cure.to_owned(),
                commands: vec![kubectl("delete --ignore-not-found", POOL, pool)],
            }
        };
        self.competing_pools(snapshot).iter().map(conflict).collect()
    }

    fn competing_pools(&self, snapshot: &Snapshot) -> &[DynamicObject] {
        let serves_classless = snapshot.cilium.as_ref().is_none_or(Cilium::allocates_from_pools);
        if serves_classless && snapshot.installation.classes().handle_unset {
            &self.pools
        } else {
            &[]
        }
    }

    /// The policies that announce the addresses of LoadBalancer Services.
    pub(crate) fn announcing_policies(&self) -> impl Iterator<Item = &DynamicObject> {
        self.policies
            .iter()
            .filter(|policy| is_set(policy, "loadBalancerIPs"))
    }

    /// The policies under which Cilium answers for the addresses that FerroLB announces, or will announce.
    pub(crate) fn policy_conflicts(&self, snapshot: &Snapshot) -> Vec<Conflict> {
        let is_off = |cilium: &Cilium| !cilium.is_enabled("enable-l2-announcements");
        if snapshot.cilium.as_ref().is_some_and(is_off) {
            return Vec::new();
        }
        self.announcing_policies()
            .filter_map(|policy| policy_conflict(snapshot, policy))
            .collect()
    }
}

fn policy_conflict(snapshot: &Snapshot, policy: &DynamicObject) -> Option<Conflict> {
    let written = policy.data.pointer("/spec/serviceSelector");
    let written = written.and_then(|value| LabelSelector::deserialize(value).ok());
    let selectors = [selector(&written.unwrap_or_default())];
    let classes = snapshot.installation.classes();
    let mut ours = Vec::<&ServiceKey>::new();
    let mut others = Vec::<&ServiceKey>::new();
    for (key, object) in &snapshot.services {
        let class = service::class(object);
        if class.is_some_and(|class| class != ANNOUNCED_CLASS) || !selects(&selectors, key, object.labels()) {
            continue;
        }
        // A pool without `layer2` entries can leave the announcements to Cilium.
        let is_unannounced = snapshot::ingress(object)
            .into_iter()
            .any(|address| snapshot.claims.contains_key(&address) && snapshot.owner(address).is_none());
        if classes.handles(class) && !is_unannounced {
            ours.push(key);
        } else {
            others.push(key);
        }
    }
    let selects_all = selectors.iter().all(|selector| selector.requirements.is_empty());
    let services = if !ours.is_empty() {
        short_list(&ours, MAX_NAMES)
    } else if selects_all && others.is_empty() && classes.handle_unset {
        "every new Service".to_owned()
    } else {
        return None;
    };
    let (cure, command) = if others.is_empty() {
        let cure = "Set its loadBalancerIPs to false, also in Git".to_owned();
        (cure, stop_announcing(policy))
    } else {
        let cure = format!(
            "Narrow its serviceSelector to the Services that FerroLB does not announce ({})",
            short_list(&others, MAX_NAMES)
        );
        (cure, kubectl("edit", POLICY, policy))
    };
    Some(Conflict {
        object: format!("{POLICY} {}", policy.name_any()),
        message: format!(
            "It makes Cilium announce the addresses of {services}. Two nodes can then answer for one address, which breaks connections and failover."
        ),
        cure,
        commands: vec![command],
    })
}

/// Node IPAM needs no pool. If it is the default, it overwrites the status of every Service without a class.
pub(crate) fn node_ipam_conflict(snapshot: &Snapshot) -> Option<Conflict> {
    let cilium = snapshot.cilium.as_ref()?;
    if !cilium.allocates_node_addresses() || !snapshot.installation.classes().handle_unset {
        return None;
    }
    let kubectl = format!("kubectl -n {}", shell_word(&cilium.namespace));
    Some(Conflict {
        object: cilium.to_string(),
        message:
            "Cilium's node IPAM gives the nodes' addresses to the LoadBalancer Services that have no class."
                .to_owned(),
        cure: "Set defaultLBServiceIPAM=none in Cilium's values, and apply that now".to_owned(),
        commands: vec![
            format!(
                r#"{kubectl} patch configmap {CONFIG_MAP} --type=merge -p '{{"data":{{"default-lb-service-ipam":"none"}}}}'"#
            ),
            format!("{kubectl} rollout restart deployment/cilium-operator"),
            format!("{kubectl} rollout status deployment/cilium-operator --timeout=5m"),
        ],
    })
}

/// The command that ends a policy's announcements of LoadBalancer addresses. It keeps those of `spec.externalIPs`,
/// which FerroLB does not take over.
pub(crate) fn stop_announcing(policy: &DynamicObject) -> String {
    kubectl("patch", POLICY, policy) + r#" --type=merge -p '{"spec":{"loadBalancerIPs":false}}'"#
}

fn kubectl(verb: &str, kind: &str, object: &DynamicObject) -> String {
    let name = format!("{}/{}", kind.to_lowercase(), object.name_any());
    format!("kubectl {verb} {}", shell_word(&name))
}

fn is_set(object: &DynamicObject, field: &str) -> bool {
    object.data.get("spec").and_then(|spec| spec.get(field)) == Some(&Value::Bool(true))
}

pub(super) async fn check(client: &Client, snapshot: &Snapshot) -> Result<Vec<Finding>> {
    Ok(findings(snapshot, &Objects::read(client).await?))
}

fn findings(snapshot: &Snapshot, objects: &Objects) -> Vec<Finding> {
    let mut allocators = objects.pool_conflicts(snapshot);
    allocators.extend(node_ipam_conflict(snapshot));
    let finding =
        |conflict: &Conflict| Finding::new(Reason::OtherLoadBalancer, &conflict.object, &conflict.message);
    // Without a pool, FerroLB leaves Services alone, and the commands would take them down.
    if snapshot.pools.is_empty() {
        let fix = "To replace Cilium's load balancer, follow the steps of: kubectl ferrolb setup";
        return Vec::from_iter(
            allocators
                .iter()
                .map(|it| finding(it).into_warning().with_fix(fix)),
        );
    }
    let conflicts = allocators.into_iter().chain(objects.policy_conflicts(snapshot));
    conflicts
        .map(|it| finding(&it).with_fix(format!("{}: {}", it.cure, it.commands.join(" && "))))
        .collect()
}

#[cfg(test)]
mod tests;
