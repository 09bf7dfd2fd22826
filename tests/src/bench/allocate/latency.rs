//! Measures the latency from creating one Service to seeing its address in a watch.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::core::v1::Service;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, WatchEvent, WatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use super::objects::{namespace, service};
use crate::bench::rounds;
use crate::lab::objects::ingress;
use crate::lab::{Lab, clock};

/// Sorted latency samples.
#[derive(Debug)]
pub(super) struct Latency {
    /// From Service creation to the watch event with its address.
    pub(super) served: Vec<Duration>,
    /// A create followed by a status patch, without the controller.
    pub(super) baseline: Vec<Duration>,
}

/// Creates Services sequentially, alternating between FerroLB and the baseline.
pub(super) async fn measure(lab: &Lab, rounds: u32) -> Result<Latency> {
    let ours: Api<Service> = Api::namespaced(lab.client(), &namespace(lab, "latency").await?);
    let theirs: Api<Service> = Api::namespaced(lab.client(), &namespace(lab, "latency-bare").await?);
    let version = ours.list(&ListParams::default()).await?.metadata.resource_version;
    let version = version.context("the list has no resource version")?;
    let mut events = ours
        .watch(&WatchParams::default().timeout(290), &version)
        .await?
        .boxed();
    let mut latency = Latency {
        served: Vec::new(),
        baseline: Vec::new(),
    };
    rounds::run("allocation latency", 0..rounds, async |round| {
        let name = format!("s{round}");
        let started = clock::now();
        ours.create(&PostParams::default(), &service(&name)?).await?;
        loop {
            match events.try_next().await?.context("the watch has ended")? {
                WatchEvent::Added(service) | WatchEvent::Modified(service) => {
                    if service.name_any() == name && !ingress(&service)?.is_empty() {
                        break;
                    }
                }
                WatchEvent::Deleted(_) | WatchEvent::Bookmark(_) => {}
                WatchEvent::Error(status) => bail!("the watch failed: {}", status.message),
            }
        }
        latency.served.push(started.elapsed());

        // The controller ignores Services of another class.
        let mut baseline = service(&name)?;
        if let Some(spec) = &mut baseline.spec {
            spec.load_balancer_class = Some("example.com/nobody".to_owned());
        }
        let started = clock::now();
        theirs.create(&PostParams::default(), &baseline).await?;
        let entry = json!({ "ip": "198.19.255.255", "ipMode": "VIP" });
        let status = json!({ "status": { "loadBalancer": { "ingress": [entry] } } });
        theirs
            .patch_status(&name, &PatchParams::default(), &Patch::Strategic(status))
            .await?;
        latency.baseline.push(started.elapsed());
        Ok(())
    })
    .await?;
    for api in [&ours, &theirs] {
        api.delete_collection(&DeleteParams::default(), &ListParams::default())
            .await?;
    }
    latency.served.sort_unstable();
    latency.baseline.sort_unstable();
    Ok(latency)
}
