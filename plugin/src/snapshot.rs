//! The objects of a cluster at one moment.

pub(crate) mod bgp;
pub(crate) mod checks;
pub(crate) mod cilium;
pub(crate) mod control_plane;
#[cfg(test)]
pub(crate) mod fixture;
pub(crate) mod health;
pub(crate) mod installation;
pub(crate) mod node_states;
pub(crate) mod service;
pub(crate) mod target;
pub(crate) mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::{Result, bail, ensure};
use ferrolb_core::k8s::selector::Labels;
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::net::address::Family;
use ferrolb_core::reason::MoveReason;
use ferrolb_crds::address_claim::{ClaimMove, ClaimOwner};
use ferrolb_crds::convert::claim;
use ferrolb_crds::convert::endpoints::Slice;
use ferrolb_crds::convert::node::NodeRules;
use ferrolb_crds::node_state::FaultReason;
use ferrolb_crds::pool::AddressPool;
use ferrolb_crds::{AddressClaim, NodeState};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta};
use kube::ResourceExt;

use self::bgp::Bgp;
use self::cilium::Cilium;
use self::control_plane::ControlPlane;
use self::health::Health;
use self::installation::Installation;
use self::node_states::NodeStates;
pub(crate) use self::service::{ingress, service_condition};
use crate::client::{Client, Parsed, Selector, Unreadable, is_forbidden};
use crate::finding::Finding;

/// Everything that a command has read from the API server. Commands compute their findings from it without further
/// I/O.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshot {
    pub(crate) lacks_crds: bool,
    pub(crate) services: BTreeMap<ServiceKey, Service>,
    pub(crate) pools: BTreeMap<String, AddressPool>,
    pub(crate) claims: BTreeMap<IpAddr, AddressClaim>,
    /// Pools and claims that could not be parsed, for example because an older schema admitted them.
    pub(crate) unreadable: Vec<Unreadable>,
    pub(crate) nodes: BTreeMap<String, Node>,
    pub(crate) namespaces: BTreeMap<String, Labels>,
    /// The namespaces that are being deleted.
    pub(crate) terminating: BTreeSet<String>,
    /// The EndpointSlices of each Service. `None` until they are read.
    pub(crate) slices: Option<BTreeMap<ServiceKey, Vec<Slice>>>,
    /// FerroLB's own workloads and pods.
    pub(crate) installation: Installation,
    /// What each speaker reports about its node, in its NodeState object.
    pub(crate) node_states: NodeStates,
    pub(crate) bgp: Bgp,
    /// The NetworkPolicies of each namespace. Only [`Self::read_all`] sets this and the following fields.
    pub(crate) policies: BTreeMap<String, Vec<NetworkPolicy>>,
    /// What the Leases show, such as whether FerroLB still runs.
    pub(crate) health: Health,
    pub(crate) control_plane: ControlPlane,
    /// `None` without Cilium, or if its ConfigMap could not be read.
    pub(crate) cilium: Option<Cilium>,
    /// A warning for each optional resource that could not be listed.
    pub(crate) skipped: Vec<Finding>,
}

impl Snapshot {
    /// Lists the objects. An error names every missing permission.
    pub(crate) async fn read(client: &Client) -> Result<Self> {
        let (services, pools, claims, nodes, namespaces, installation, states, bgp) = tokio::join!(
            client.list(Selector::LOAD_BALANCERS),
            client.list_opt(Selector::ALL),
            client.list_opt(Selector::ALL),
            client.list(Selector::ALL),
            client.list::<Namespace>(Selector::ALL),
            Installation::read(client),
            client.list::<NodeState>(Selector::ALL),
            Bgp::read(client),
        );
        let errors = [
            services.as_ref().err(),
            pools.as_ref().err(),
            claims.as_ref().err(),
            nodes.as_ref().err(),
            namespaces.as_ref().err(),
        ];
        let forbidden = errors.into_iter().flatten().filter(|error| is_forbidden(error));
        let forbidden: Vec<_> = forbidden.map(ToString::to_string).collect();
        ensure!(forbidden.is_empty(), "{}", forbidden.join("; "));
        let pools = pools?;
        let claims = claims?;
        let mut snapshot = Self {
            lacks_crds: pools.is_none() || claims.is_none(),
            installation: installation?,
            bgp,
            ..Self::default()
        };
        for service in services? {
            snapshot.add_service(service?);
        }
        for node in nodes? {
            snapshot.add_node(node?);
        }
        for namespace in namespaces? {
            snapshot.add_namespace(namespace?.metadata);
        }
        for pool in pools.into_iter().flatten() {
            snapshot.add_pool(pool);
        }
        for claim in claims.into_iter().flatten() {
            snapshot.add_claim(claim);
        }
        match states {
            Ok(states) => snapshot.node_states = NodeStates::of(&snapshot, states.into_iter().flatten()),
            Err(error) => snapshot.node_states.skipped = Some(Finding::skipped("NodeStates", &error)),
        }
        Ok(snapshot)
    }

    /// Like [`Self::read`], with all other objects that the search for problems uses, as far as the user may list them.
    pub(crate) async fn read_all(client: &Client) -> Result<Self> {
        let (snapshot, slices, policies, leases, pods, mut cilium) = tokio::join!(
            Self::read(client),
            client.list::<EndpointSlice>(Selector::ALL),
            client.list::<NetworkPolicy>(Selector::ALL),
            client.list::<Lease>(Selector::ALL),
            ControlPlane::list(client),
            Cilium::read(client),
        );
        let mut snapshot = snapshot?;
        snapshot.skipped.extend(snapshot.node_states.skipped.take());
        if let Some(slices) = snapshot.optional("Endpoints", slices) {
            snapshot.add_slices(slices);
        }
        for policy in snapshot
            .optional("NetworkPolicies", policies)
            .into_iter()
            .flatten()
        {
            snapshot.add_policy(policy);
        }
        if let Some(leases) = snapshot.optional("Leases", leases) {
            snapshot.health = Health::of(&snapshot, &leases);
        }
        if let Some(pods) = snapshot.optional("Control plane VIP", pods) {
            snapshot.control_plane = ControlPlane::read(client, &snapshot.nodes, &pods).await;
        }
        if let Some(cilium) = &mut cilium
            && let Err(error) = cilium.read_policies(client).await
        {
            snapshot
                .skipped
                .push(Finding::skipped("Cilium's network policies", &error));
        }
        snapshot.cilium = cilium;
        Ok(snapshot)
    }

    /// The readable objects of a list. If the request has failed, records that `check` is skipped and returns
    /// `None`.
    fn optional<K>(&mut self, check: &str, listed: Result<Vec<Parsed<K>>>) -> Option<Vec<K>> {
        match listed {
            Ok(objects) => Some(objects.into_iter().flatten().collect()),
            Err(error) => {
                self.skipped.push(Finding::skipped(check, &error));
                None
            }
        }
    }

    /// Adds the EndpointSlices of all Services.
    pub(crate) async fn read_endpoints(&mut self, client: &Client) -> Result<()> {
        let slices = client.list::<EndpointSlice>(Selector::ALL).await?;
        self.add_slices(slices.into_iter().collect::<Result<_, _>>()?);
        Ok(())
    }

    fn add_slices(&mut self, slices: Vec<EndpointSlice>) {
        let known = self.slices.get_or_insert_default();
        for slice in slices.into_iter().map(Slice::from) {
            if let Some(service) = slice.service.clone() {
                known.entry(service).or_default().push(slice);
            }
        }
    }

    fn add_policy(&mut self, policy: NetworkPolicy) {
        let namespace = policy.namespace().unwrap_or_default();
        self.policies.entry(namespace).or_default().push(policy);
    }

    pub(crate) fn add_service(&mut self, service: Service) {
        let key = ServiceKey::new(service.namespace().unwrap_or_default(), service.name_any());
        self.services.insert(key, service);
    }

    pub(crate) fn add_node(&mut self, node: Node) {
        self.nodes.insert(node.name_any(), node);
    }

    pub(crate) fn add_namespace(&mut self, metadata: ObjectMeta) {
        let name = metadata.name.unwrap_or_default();
        if metadata.deletion_timestamp.is_some() {
            self.terminating.insert(name.clone());
        }
        self.namespaces.insert(name, metadata.labels.unwrap_or_default());
    }

    pub(crate) fn add_pool(&mut self, pool: Parsed<AddressPool>) {
        match pool {
            Ok(pool) => {
                self.pools.insert(pool.name_any(), pool);
            }
            Err(unreadable) => self.unreadable.push(*unreadable),
        }
    }

    pub(crate) fn add_claim(&mut self, claim: Parsed<AddressClaim>) {
        let claim = match claim {
            Ok(claim) => claim,
            Err(unreadable) => {
                self.unreadable.push(*unreadable);
                return;
            }
        };
        if let Some(address) = claim::address(&claim) {
            self.claims.insert(address, claim);
        } else {
            let misnamed = Unreadable::new("AddressClaim", &claim, "the name does not match spec.address");
            self.unreadable.push(*misnamed);
        }
    }

    pub(crate) fn require_crds(&self) -> Result<()> {
        if self.lacks_crds {
            bail!("FerroLB's CRDs are not in this cluster. Install FerroLB, or check the kubectl context");
        }
        Ok(())
    }

    /// Whether the control plane VIP is the only part of FerroLB in the cluster.
    pub(crate) fn has_only_control_plane(&self) -> bool {
        self.lacks_crds && self.installation.workloads.is_empty() && self.control_plane.is_installed()
    }

    /// The name of the program that forwards the connections which the datapath does not steer.
    pub(crate) fn service_proxy(&self) -> &'static str {
        match self.cilium.as_ref().and_then(Cilium::replaces_kube_proxy) {
            Some(true) => "Cilium",
            _ => "kube-proxy",
        }
    }

    pub(crate) fn pool_of(&self, claim: &AddressClaim) -> Option<&AddressPool> {
        self.pools.get(claim.spec.pool.as_ref()?)
    }

    /// The node that a claim's status names.
    pub(crate) fn owner(&self, address: IpAddr) -> Option<&str> {
        Some(&self.owner_details(address)?.node)
    }

    /// The owner in a claim's status, unless that is left over from speakers that are gone.
    pub(crate) fn owner_details(&self, address: IpAddr) -> Option<&ClaimOwner> {
        if self.health.is_stopped {
            return None;
        }
        let status = self.claims.get(&address)?.status.as_ref()?;
        status.owner.as_ref()
    }

    /// The subnet of the owner's interface that contains the address.
    pub(crate) fn subnet(&self, address: IpAddr) -> Option<&str> {
        self.claims.get(&address)?.status.as_ref()?.subnet.as_deref()
    }

    /// Whether a node has a ready speaker. `None` if that is unknown.
    pub(crate) fn has_ready_speaker(&self, node: &str) -> Option<bool> {
        if self.health.is_stopped {
            Some(false)
        } else {
            self.installation.has_ready_speaker(node)
        }
    }

    /// Whether a node's speaker works, and its pod is unready only because it waits for a BGP session.
    pub(crate) fn awaits_session(&self, node: &str) -> bool {
        let report = self.node_states.current.get(node);
        report.is_some_and(|report| node_states::awaits_session(self, node, report))
    }

    /// Whether a node is known to have no working speaker.
    pub(crate) fn is_speaker_down(&self, node: &str) -> bool {
        self.has_ready_speaker(node) == Some(false) && !self.awaits_session(node)
    }

    /// The settings that a node's speaker reports, or else the settings of the speakers' DaemonSet.
    pub(crate) fn node_rules(&self, node: &str) -> NodeRules {
        match self.node_states.current.get(node) {
            Some(report) => NodeRules {
                drains_cordoned: report.settings.drain_cordoned,
                ignores_exclude_label: report.settings.ignore_exclude_label,
            },
            None => self.installation.node_rules(),
        }
    }

    /// The InternalIPs that a node's speaker or proxy finds on none of its interfaces.
    pub(crate) fn lost_addresses(&self, node: &str) -> BTreeSet<IpAddr> {
        // The speaker lists the addresses as text in a fault of its NodeState. The proxy lists them in its Lease.
        let reported = self.node_states.fault(node, FaultReason::NodeAddressMissing);
        let reported = reported.into_iter().flatten().flat_map(|text| text.parse());
        let of_proxy = self.health.lost_addresses.get(node).into_iter().flatten();
        of_proxy.copied().chain(reported).collect()
    }

    /// Whether nothing suggests that other nodes cannot reach a node.
    pub(crate) fn is_reachable(&self, node: &str) -> bool {
        Family::ALL
            .into_iter()
            .all(|family| !self.is_unreachable(node, family))
    }

    /// Whether no speaker hears a node, or the node has lost its InternalIP of this family.
    pub(crate) fn is_unreachable(&self, node: &str, family: Family) -> bool {
        let mut lost = self.lost_addresses(node).into_iter();
        self.node_states.silent.contains_key(node) || lost.any(|address| Family::of(address) == family)
    }
}

pub(crate) fn is_node_ready(node: &Node) -> bool {
    let mut conditions = node
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

pub(crate) fn internal_ips(node: &Node) -> impl Iterator<Item = IpAddr> {
    let entries = node
        .status
        .iter()
        .flat_map(|status| status.addresses.iter().flatten());
    let internal = entries.filter(|entry| entry.type_ == "InternalIP");
    internal.filter_map(|entry| entry.address.parse().ok())
}

pub(crate) fn claim_condition<'a>(claim: &'a AddressClaim, type_: &str) -> Option<&'a Condition> {
    let mut conditions = claim.status.as_ref()?.conditions.iter();
    conditions.find(|condition| condition.type_ == type_)
}

/// The Services that a claim is allocated to.
pub(crate) fn holders(claim: &AddressClaim) -> impl Iterator<Item = ServiceKey> {
    let holders = claim.spec.holders.iter();
    holders.map(|holder| ServiceKey::new(&holder.namespace, &holder.name))
}

/// The claim's last change of owner. The first announcement of an address is not one.
pub(crate) fn last_move(claim: &AddressClaim) -> Option<ClaimMove> {
    let moved = claim.status.as_ref()?.last_move.clone()?;
    (moved.reason != MoveReason::Unowned.as_str()).then_some(moved)
}
