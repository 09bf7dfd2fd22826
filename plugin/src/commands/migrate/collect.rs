//! Collects a product's objects, its Helm values and the Services, from a cluster or from files.

use anyhow::{Result, ensure};
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_crds::GROUP;
use serde_json::{Value, json};

use super::product::{Product, Resource, Scope};
use super::source::Source;
use super::{helm, namespace, skipped};
use crate::client::{Client, Selector, is_forbidden};
use crate::finding::Finding;
use crate::manifests::{Manifest, items, text};
use crate::snapshot::Snapshot;
use crate::snapshot::target::is_name;
use crate::snapshot::workload::Workload;

/// Reads the product's configuration from the cluster. `namespace` defaults to the one that the product's
/// controller reads.
pub(super) async fn of_cluster(
    product: &Product,
    client: &Client,
    namespace: Option<&str>,
) -> Result<Source> {
    let (snapshot, mut controllers) =
        tokio::try_join!(Snapshot::read(client), Workload::list(client, Selector::ALL))?;
    // Keep the product's controllers. If the user gave a namespace, keep only those that read their configuration
    // there.
    controllers.retain(|workload| {
        (product.controlled_namespace)(workload).is_some_and(|own| namespace.is_none_or(|asked| asked == own))
    });
    let mut findings = Vec::new();
    let controlled = namespace::of_controllers(product, &controllers, &mut findings);
    let namespace = namespace.or(controlled).unwrap_or(product.default_namespace);
    ensure!(is_name(namespace), "{namespace:?} is not the name of a namespace");
    let mut objects = Vec::new();
    for resource in product.resources {
        let is_optional = matches!(resource.scope, Scope::Optional);
        match list_resource(client, resource, namespace).await {
            Err(error) if is_optional && is_forbidden(&error) => {
                findings.push(Finding::skipped(&format!("{}s", resource.kind), &error));
            }
            listed => objects.extend(listed?),
        }
    }
    findings.extend(namespace::drop_others(product, &mut objects, namespace));
    Ok(Source {
        is_cluster: true,
        namespace: namespace.to_owned(),
        objects,
        values: Vec::new(),
        snapshot,
        controller: controllers.into_iter().next(),
        findings,
    })
}

/// Selects the product's configuration from the objects of files. `namespace` defaults to the namespace of the
/// pools.
pub(super) fn of_files(
    product: &Product,
    mut objects: Vec<Manifest>,
    mut findings: Vec<Finding>,
    namespace: Option<&str>,
) -> Result<Source> {
    if let Some(namespace) = namespace::of_files(product, &objects, namespace, &mut findings)? {
        findings.extend(namespace::drop_others(product, &mut objects, &namespace));
    }
    findings.extend(skipped::check(product, &objects));
    Ok(Source {
        is_cluster: false,
        namespace: String::new(),
        values: helm::values(product, &objects, &mut findings)?,
        snapshot: snapshot_of(&objects)?,
        objects,
        controller: None,
        findings,
    })
}

async fn list_resource(client: &Client, resource: &Resource, namespace: &str) -> Result<Vec<Manifest>> {
    let &Resource {
        group,
        kind,
        versions,
        scope,
    } = resource;
    let namespace = match scope {
        Scope::Cluster | Scope::Optional => "",
        Scope::Product => namespace,
        Scope::System => "kube-system",
    };
    let listed = client.list_foreign(group, kind, versions, Selector::within(namespace));
    Ok(listed.await?.iter().map(Manifest::of_cluster).collect())
}

/// The snapshot of a cluster to which the files' Services, Namespaces, Nodes and BGPAdvertisements were applied.
fn snapshot_of(objects: &[Manifest]) -> Result<Snapshot> {
    let mut snapshot = Snapshot::default();
    for object in objects
        .iter()
        .filter(|object| object.is(GROUP, "BGPAdvertisement"))
    {
        snapshot.bgp.add_advertisement(Ok(object.parse(&object.value)?));
    }
    let mut objects: Vec<_> = objects
        .iter()
        .filter(|object| object.group().is_empty())
        .collect();
    // A Service can occur twice: as its manifest, and as exported from the cluster with its address. Sort the objects
    // with an address last, so that they replace the other copies.
    objects.sort_by_cached_key(|object| !items(&object.value, "/status/loadBalancer/ingress").is_empty());
    for object in objects {
        match object.kind() {
            "Service" if text(&object.value, "/spec/type") == "LoadBalancer" => {
                snapshot.add_service(object.parse(&as_stored(object.value.clone()))?);
            }
            "Namespace" => {
                let metadata = object.value.get("metadata").unwrap_or(&Value::Null);
                snapshot.add_namespace(object.parse(metadata)?);
            }
            "Node" => snapshot.add_node(object.parse(&object.value)?),
            _ => {}
        }
    }
    // The API server adds this label, and selectors often use it.
    for name in snapshot.services.keys().map(ServiceKey::namespace) {
        let labels = snapshot.namespaces.entry(name.to_owned()).or_default();
        labels.insert("kubernetes.io/metadata.name".to_owned(), name.to_owned());
    }
    Ok(snapshot)
}

/// Adds what the API server would, where allocation depends on it.
fn as_stored(mut service: Value) -> Value {
    let is_dual_stack = text(&service, "/spec/ipFamilyPolicy").ends_with("DualStack");
    // Only the families of the cluster IPs matter.
    let cluster_ips = match (
        is_dual_stack,
        items(&service, "/spec/ipFamilies")
            .first()
            .and_then(Value::as_str),
    ) {
        (true, _) => json!(["192.0.2.1", "2001:db8::1"]),
        (false, Some("IPv6")) => json!(["2001:db8::1"]),
        (false, _) => json!(["192.0.2.1"]),
    };
    for (parent, field, default) in [
        ("spec", "clusterIPs", cluster_ips),
        ("metadata", "namespace", "default".into()),
    ] {
        if let Some(Value::Object(fields)) = service.get_mut(parent) {
            fields.entry(field).or_insert(default);
        }
    }
    service
}
