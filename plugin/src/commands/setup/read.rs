//! Reads the facts from the API server. A failed request leaves a gap in them, and does not end the command.

use anyhow::Result;
use ferrolb_crds::{GROUP, VERSION};
use k8s_openapi::api::core::v1::Node;

use super::facts::{Access, Facts, Gap, Topic};
use crate::args::Connection;
use crate::client::{Client, Endpoint, Selector};
use crate::commands::doctor::{cilium, neighbors, pod_security};
use crate::commands::migrate;
use crate::finding::Finding;
use crate::snapshot::workload::Workload;
use crate::snapshot::{self, Snapshot};

const ALL_TOPICS: &[Topic] = &[Topic::Addresses, Topic::ServiceProxy];

#[derive(Default)]
struct Gaps {
    recorded: Vec<Gap>,
}

impl Gaps {
    /// Returns the objects, or records the error and returns none.
    fn accept<T: Default>(&mut self, what: &str, affects: &'static [Topic], result: Result<T>) -> T {
        result.unwrap_or_else(|error| {
            let finding = Finding::skipped(what, &error);
            self.recorded.push(Gap { finding, affects });
            T::default()
        })
    }
}

pub(super) async fn facts(connection: &Connection) -> Result<Facts> {
    let client = &Client::connect(connection).await?;
    // Every user may read this list. Without it, a product that is absent would look like a missing permission.
    let groups = client.send(client.kube.list_api_groups()).await?.groups;
    let is_served = |group: &str| groups.iter().any(|served| served.name == group);
    let cilium_objects = async {
        if !is_served(snapshot::cilium::GROUP) {
            return Ok(cilium::Objects::default());
        }
        cilium::Objects::read(client).await
    };
    let custom = async |group: &str, kind: &str, versions: &[&str]| {
        if !is_served(group) {
            return Ok(Vec::new());
        }
        client.list_foreign(group, kind, versions, Selector::ALL).await
    };
    let mut gaps = Gaps::default();
    let (workloads, static_pods, pods, pools, cilium_objects, felix, prometheuses) = tokio::join!(
        Workload::list(client, Selector::ALL),
        Workload::static_pods(client),
        client.readable(Selector::ALL),
        custom(GROUP, "AddressPool", &[VERSION]),
        cilium_objects,
        custom("crd.projectcalico.org", "FelixConfiguration", &["v1"]),
        custom("monitoring.coreos.com", "Prometheus", &["v1"]),
    );
    let mut facts = Facts {
        snapshot: snapshot(client, &mut gaps).await,
        workloads: gaps.accept("Workloads", ALL_TOPICS, workloads),
        pods: gaps.accept("Room on the nodes", &[], pods),
        stored_pools: gaps.accept("AddressPools", &[Topic::Addresses], pools),
        cilium_objects: gaps.accept(
            "Cilium's pools and announcements",
            &[Topic::Addresses],
            cilium_objects,
        ),
        felix_configs: gaps.accept("Calico's mode", &[Topic::ServiceProxy], felix),
        prometheuses: gaps.accept("Prometheus", &[], prometheuses),
        access: access(connection)?,
        ..Facts::default()
    };
    facts
        .workloads
        .extend(gaps.accept("Static pods", ALL_TOPICS, static_pods));
    let kube_proxy = neighbors::kube_proxy_config(client, facts.kube_proxies().first()).await;
    facts.kube_proxy_config = gaps.accept("kube-proxy's mode", &[Topic::ServiceProxy], kube_proxy);
    let rejections = pod_security::check(client, &facts.snapshot).await;
    facts.rejects_speakers = !gaps.accept("Pod security", &[], rejections).is_empty();
    for competitor in facts.competitors() {
        let preview = migrate::preview(competitor.name(), client, connection).await;
        if let Some(preview) = gaps.accept(competitor.title(), &[], preview) {
            facts.migrations.insert(competitor, preview);
        }
    }
    facts.gaps = gaps.recorded;
    Ok(facts)
}

/// The whole snapshot, or else one with at most the Nodes.
async fn snapshot(client: &Client, gaps: &mut Gaps) -> Snapshot {
    let finding = match Snapshot::read_all(client).await {
        Ok(snapshot) => match snapshot.installation.skipped.clone() {
            Some(finding) => finding,
            None => return snapshot,
        },
        Err(error) => Finding::skipped("Services and FerroLB's objects", &error),
    };
    let mut snapshot = Snapshot::default();
    snapshot.installation.skipped = Some(finding.clone());
    gaps.recorded.push(Gap {
        finding,
        affects: ALL_TOPICS,
    });
    for node in gaps.accept("Nodes", ALL_TOPICS, client.readable::<Node>(Selector::ALL).await) {
        snapshot.add_node(node);
    }
    snapshot
}

fn access(connection: &Connection) -> Result<Access> {
    let url = Endpoint::configured(connection)?.url;
    Ok(Access {
        kubeconfig: connection
            .kubeconfig
            .as_ref()
            .map(|path| path.display().to_string()),
        context: connection.context.clone().filter(|name| !name.is_empty()),
        overrides_server: connection.server.is_some() || connection.cluster.is_some(),
        server_address: url
            .host()
            .and_then(|host| host.trim_matches(['[', ']']).parse().ok()),
    })
}
