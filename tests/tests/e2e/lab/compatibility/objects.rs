//! Objects that a release stored in the API server, and the working tree's programs running on them.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ferrolb_crds::pool::AddressPool;
use ferrolb_crds::{AddressClaim, BGPAdvertisement, BGPPeer, NodeState};
use ferrolb_tests::lab::node::NodeKind;
use ferrolb_tests::lab::{Lab, clock, eventually, product, writes};
use ferrolb_tests::release::Release;
use ferrolb_tests::timeouts::RECONCILE;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::{ApiResource, DynamicObject, Patch, PatchParams, PostParams, TypeMeta};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{admin, check_kept, each_release, plugin, proxy};
use crate::suite::sized;

/// Fields that the API server assigns, and that a client cannot restore.
const SERVER_FIELDS: [(&str, &[&str]); 2] = [
    (
        "metadata",
        &[
            "uid",
            "resourceVersion",
            "generation",
            "creationTimestamp",
            "ownerReferences",
        ],
    ),
    ("spec", &["clusterIP", "clusterIPs"]),
];

#[test]
fn stored_custom_resources_deserialize_without_loss() -> Result<()> {
    each_release(check_deserialization)
}

fn check_deserialization(release: &Release) -> Result<()> {
    let mut objects = stored(release)?;
    objects.retain(|object| object["apiVersion"] != "v1");
    ensure!(!objects.is_empty(), "objects.json has no custom resources");
    // Their status depends on the network, so the programs do not run on them.
    for part in ["network-changes", "checks-and-waits"] {
        if release.has(part) {
            let text = release.read(&format!("{part}.json"))?;
            objects.extend(serde_json::from_str::<Vec<Value>>(&text)?);
        }
    }
    for object in objects.into_iter().chain(node_states(release)?) {
        let parsed = match object["kind"].as_str() {
            Some("AddressPool") => json!(AddressPool::deserialize(&object)?),
            Some("AddressClaim") => json!(AddressClaim::deserialize(&object)?),
            Some("BGPPeer") => json!(BGPPeer::deserialize(&object)?),
            Some("BGPAdvertisement") => json!(BGPAdvertisement::deserialize(&object)?),
            Some("NodeState") => json!(NodeState::deserialize(&object)?),
            other => bail!("unknown kind {other:?}"),
        };
        check_kept(name(&object), &fields("", &object), &fields("", &parsed))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_objects_keep_their_addresses_and_programs_their_output() -> Result<()> {
    // The newest release has the most parts.
    for release in Release::all().skip(sized(Release::all().count() - 1, 0)) {
        let checked = check_programs(&release).await;
        checked.with_context(|| format!("release {}", release.name))?;
    }
    Ok(())
}

async fn check_programs(release: &Release) -> Result<()> {
    let builder = if release.has("proxy") {
        Lab::builder().process_nodes(3).keep_nodes_ready()
    } else {
        Lab::builder().nodes(2, NodeKind::Bare)
    };
    let lab = builder.start().await?;
    lab.install_crds().await?;
    lab.create_namespace(product::NAMESPACE).await?;
    let objects = restore(&lab, stored(release)?).await?;
    // Their speakers overwrite them, so they are not compared again.
    restore(&lab, node_states(release)?).await?;
    let secret = Secret::deserialize(&objects[0])?
        .data
        .context("the Secret is empty")?;
    fs::write(lab.home().path("gossip-key"), &secret["key"].0)?;
    let mut controllers = lab.start_controller(1, &["--service-finalizer"]).await?;
    lab.start_speakers(&["--failover-profile=relaxed"]).await?;

    // A new allocation shows that the controller is reconciling.
    lab.create_load_balancer("new", json!({})).await?;
    lab.wait_addresses("new", 2).await?;
    for claim in objects.iter().filter(|object| object["spec"]["state"] == "Held") {
        wait_announced(&lab, claim).await?;
    }
    writes::wait_quiet(&lab.client(), Duration::from_secs(1), RECONCILE).await?;
    for object in &objects {
        let current = json!(api(&lab, object)?.get(name(object)).await?);
        check_kept(name(object), &stable_fields(object), &fields("", &current))?;
    }

    let node = lab.node("n1")?;
    eventually(RECONCILE, "the admin pages match the release", async || {
        admin::check(release, "controller", async |path| {
            controllers[0].admin(path).await
        })
        .await?;
        admin::check(release, "speaker", async |path| node.speaker_admin(path).await).await
    })
    .await?;

    if release.has("proxy") {
        controllers[0].kill()?;
        let flags = ["--service-finalizer", "--datapath", "--leader-elect=false"];
        controllers = lab.start_controller(1, &flags).await?;
        proxy::check(&lab, release).await?;
    }
    if release.has("plugin") {
        plugin::check(&lab, release)?;
    }
    drop(controllers);
    Ok(())
}

/// The gossip Secret, then pools, Services, claims and the BGP objects.
fn stored(release: &Release) -> Result<Vec<Value>> {
    Ok(serde_json::from_str(&release.read("objects.json")?)?)
}

fn node_states(release: &Release) -> Result<Vec<Value>> {
    match release.has("node-state") {
        true => Ok(serde_json::from_str(&release.read("node-states.json")?)?),
        false => Ok(Vec::new()),
    }
}

/// Creates stored objects with their status, and fails if the API server prunes a field.
async fn restore(lab: &Lab, objects: Vec<Value>) -> Result<Vec<Value>> {
    let mut restored: Vec<Value> = Vec::new();
    for mut object in objects {
        for (parent, keys) in SERVER_FIELDS {
            if let Some(Value::Object(parent)) = object.get_mut(parent) {
                parent.retain(|key, _| !keys.contains(&key.as_str()));
            }
        }
        if let Some(Value::Array(holders)) = object.pointer_mut("/spec/holders") {
            for holder in holders {
                let service = restored
                    .iter()
                    .find(|other| other["kind"] == "Service" && holder["name"] == name(other));
                holder["uid"] = service.context("the holder has no Service")?["metadata"]["uid"].clone();
            }
        }
        // Restart the quarantine, which has expired since the capture.
        if object["spec"]["state"] == "Quarantined" {
            let now = Timestamp::try_from(clock::wall_clock())?;
            object["spec"]["stateSince"] = json!(format!("{now:.0}"));
        }
        let api = api(lab, &object)?;
        let mut created = api
            .create(&PostParams::default(), &DynamicObject::deserialize(&object)?)
            .await?;
        if let Some(status) = object.get("status") {
            let patch = Patch::Merge(json!({ "status": status }));
            created = api
                .patch_status(name(&object), &PatchParams::default(), &patch)
                .await?;
        }
        object["metadata"]["uid"] = json!(created.metadata.uid);
        check_kept(name(&object), &fields("", &object), &fields("", &json!(created)))?;
        restored.push(object);
    }
    Ok(restored)
}

/// Waits until a speaker owns the claim's address at a higher epoch and answers for it on the LAN.
async fn wait_announced(lab: &Lab, claim: &Value) -> Result<()> {
    let vip = IpAddr::deserialize(&claim["spec"]["address"])?;
    let client = lab.client_host()?;
    eventually(RECONCILE, &format!("{vip} is announced"), async || {
        let status = &api(lab, claim)?.get(name(claim)).await?.data["status"];
        ensure!(
            status["epoch"].as_u64() > claim["status"]["epoch"].as_u64(),
            "the epoch did not increase: {status}"
        );
        client.ask_for(vip)?;
        let mac = client.neighbor(vip)?.context("no answer")?;
        ensure!(
            status["owner"]["macAddress"] == mac,
            "{mac} answers, but the status is {status}"
        );
        Ok(())
    })
    .await
}

/// The fields that restarting the programs and adding a Service must not change.
fn stable_fields(object: &Value) -> BTreeSet<String> {
    let volatile: &[&str] = match object["kind"].as_str() {
        Some("AddressClaim") => &[".status."],
        _ => &[
            ".message =",
            ".observedGeneration =",
            ".assigned =",
            ".available =",
        ],
    };
    let mut fields = fields("", object);
    fields.retain(|field| !volatile.iter().any(|part| field.contains(part)));
    fields
}

/// Flattens an object into `path = value` entries.
pub(super) fn fields(path: &str, value: &Value) -> BTreeSet<String> {
    match value {
        Value::Object(map) => map
            .iter()
            .flat_map(|(key, item)| fields(&format!("{path}.{key}"), item))
            .collect(),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .flat_map(|(index, item)| fields(&format!("{path}[{index}]"), item))
            .collect(),
        scalar => [format!("{path} = {scalar}")].into(),
    }
}

fn api(lab: &Lab, object: &Value) -> Result<Api<DynamicObject>> {
    let resource = ApiResource::from_gvk(&TypeMeta::deserialize(object)?.try_into()?);
    Ok(match object["metadata"]["namespace"].as_str() {
        Some(namespace) => Api::namespaced_with(lab.client(), namespace, &resource),
        None => Api::all_with(lab.client(), &resource),
    })
}

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().expect("a name")
}
