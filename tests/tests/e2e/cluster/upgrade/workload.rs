//! The Services and client traffic that an upgrade must not disturb.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::objects::ingress;
use ferrolb_tests::lab::prober::{Prober, ProberOptions};
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::SETTLING;
use futures::TryStreamExt;
use futures::future::try_join_all;
use k8s_openapi::api::core::v1::{Secret, Service};
use kube::api::{WatchEvent, WatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::cluster::fixtures;

pub(super) struct Workload {
    secret: Secret,
    /// Each Service as it was when it got its addresses.
    services: Vec<Service>,
    clients: Vec<(IpAddr, u16, Prober)>,
}

impl Workload {
    /// Creates shared, reserved and dual-stack Services and starts sending UDP traffic to them.
    pub(super) async fn start(lab: &Lab) -> Result<Self> {
        let mut workload = Self {
            secret: gossip_secret(lab).await?,
            services: Vec::new(),
            clients: Vec::new(),
        };
        lab.apply(include_str!("workload.yaml"))?;
        fixtures::run_web(lab, &["n1", "n2", "n3"])?;
        let spec = json!({ "selector": { "app": "web" }, "ipFamilyPolicy": "SingleStack" });
        lab.create_load_balancer("reserved", spec).await?;
        workload.add_service(lab, "dual-stack").await?;
        let reserved = workload.track(lab, "reserved", 1, 80).await?;
        assert_eq!(reserved, [IpAddr::from([192, 0, 2, 215])]);
        let shared = workload.track(lab, "shared-a", 1, 80).await?;
        assert_eq!(workload.track(lab, "shared-b", 1, 81).await?, shared);
        Ok(workload)
    }

    /// Adds a dual-stack Service, which must get unused addresses.
    pub(super) async fn add_service(&mut self, lab: &Lab, name: &str) -> Result<()> {
        let used = self.vips();
        lab.create_load_balancer(name, json!({ "selector": { "app": "web" } }))
            .await?;
        for vip in self.track(lab, name, 2, 80).await? {
            ensure!(!used.contains(&vip), "{name} got {vip}, which is in use");
        }
        Ok(())
    }

    pub(super) fn vips(&self) -> Vec<IpAddr> {
        let vips: BTreeSet<_> = self.clients.iter().map(|(vip, ..)| *vip).collect();
        vips.into_iter().collect()
    }

    /// Fails if an address or the gossip Secret changed at any time, or a datagram was lost.
    pub(super) async fn finish(self, lab: &Lab) -> Result<()> {
        ensure!(
            gossip_secret(lab).await? == self.secret,
            "the gossip Secret changed"
        );
        try_join_all(self.services.iter().map(|service| check_history(lab, service))).await?;
        for (vip, port, prober) in self.clients {
            lab.client_host()?.http_get(vip, port).await?;
            let report = prober.stop()?;
            let lost: Vec<_> = report.lost_at().collect();
            println!("{vip} port {port}: {} datagrams sent", report.sent());
            ensure!(lost.is_empty(), "{vip} port {port} lost datagrams at {lost:?}");
        }
        Ok(())
    }

    /// Waits until a Service is reachable on `count` addresses and starts a client for each.
    async fn track(&mut self, lab: &Lab, name: &str, count: usize, port: u16) -> Result<Vec<IpAddr>> {
        let vips = lab.wait_addresses(name, count).await?;
        self.services
            .push(Api::default_namespaced(lab.client()).get(name).await?);
        let client = lab.client_host()?;
        let options = ProberOptions {
            interval: Duration::from_millis(20),
            ..ProberOptions::default()
        };
        for &vip in &vips {
            // Any node may become the owner, so every kube-proxy must have programmed the Service.
            let nodes = lab.nodes().iter().map(Node::as_host);
            for host in [lab.client_host()].into_iter().chain(nodes) {
                let host = host?;
                eventually(SETTLING, &format!("{vip} serves {name}"), || {
                    host.http_get(vip, port)
                })
                .await?;
            }
            lab.oracle()?.expect(vip);
            let prober = client.probe(vip, port, options)?;
            prober.wait_for_answers(1, SETTLING).await?;
            self.clients.push((vip, port, prober));
        }
        Ok(vips)
    }
}

/// Replays all later revisions of a Service, to catch an address that changed only briefly.
async fn check_history(lab: &Lab, original: &Service) -> Result<()> {
    let api: Api<Service> = Api::default_namespaced(lab.client());
    let name = original.name_any();
    let params = WatchParams::default()
        .fields(&format!("metadata.name={name}"))
        .timeout(2);
    let since = original.resource_version().context("no resourceVersion")?;
    let mut events: Vec<_> = api.watch(&params, &since).await?.try_collect().await?;
    events.push(WatchEvent::Modified(api.get(&name).await?));
    for event in events {
        match event {
            WatchEvent::Modified(service) => {
                assert_eq!(ingress(&service)?, ingress(original)?, "addresses of {name}");
            }
            WatchEvent::Bookmark(_) => {}
            event => bail!("{name}: unexpected {event:?}"),
        }
    }
    Ok(())
}

async fn gossip_secret(lab: &Lab) -> Result<Secret> {
    Ok(Api::namespaced(lab.client(), chart::NAMESPACE)
        .get("ferrolb-gossip")
        .await?)
}
