//! Installs the CRDs, writes their objects, and reads Service addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::pool::AddressPool;
use ferrolb_crds::{AddressClaim, BGPAdvertisement, BGPPeer};
use k8s_openapi::api::core::v1::{Namespace, Service};
use kube::api::{ApiResource, DeleteParams, DynamicObject, PostParams};
use kube::{Api, Resource};
use serde_json::{Value, json};

use crate::chart;
use crate::lab::Lab;
use crate::lab::eventually::eventually;
use crate::timeouts::{REACTION, RECONCILE};

impl Lab {
    /// Installs the chart's CRDs and waits until they are served.
    pub async fn install_crds(&self) -> Result<()> {
        let directory = chart::directory().join("crds");
        self.kubectl(["apply".as_ref(), "-f".as_ref(), directory.as_os_str()])?;
        eventually(RECONCILE, "the CRDs are served", async || {
            Api::<AddressPool>::all(self.client())
                .list(&Default::default())
                .await?;
            Api::<AddressClaim>::all(self.client())
                .list(&Default::default())
                .await?;
            Api::<BGPPeer>::all(self.client())
                .list(&Default::default())
                .await?;
            Api::<BGPAdvertisement>::all(self.client())
                .list(&Default::default())
                .await?;
            Ok(())
        })
        .await
    }

    /// Resets the CRDs to the chart's version.
    pub fn replace_crds(&self) -> Result<()> {
        let directory = chart::directory().join("crds");
        self.kubectl(["replace".as_ref(), "-f".as_ref(), directory.as_os_str()])?;
        Ok(())
    }

    /// Creates a namespace unless it exists.
    pub async fn create_namespace(&self, name: &str) -> Result<()> {
        let namespace: Namespace = serde_json::from_value(json!({ "metadata": { "name": name } }))?;
        let created = Api::all(self.client())
            .create(&PostParams::default(), &namespace)
            .await;
        match created {
            Err(kube::Error::Api(status)) if status.is_already_exists() => Ok(()),
            created => Ok(created.map(|_| ())?),
        }
    }

    /// Creates a pool that any node may announce.
    pub async fn create_pool(&self, name: &str, addresses: &[&str]) -> Result<()> {
        self.create_pool_with(name, json!({ "addresses": addresses }))
            .await
    }

    /// Creates a pool with this spec.
    pub async fn create_pool_with(&self, name: &str, spec: Value) -> Result<()> {
        let pool: AddressPool = serde_json::from_value(json!({
            "apiVersion": "ferrolb.io/v1alpha1",
            "kind": "AddressPool",
            "metadata": { "name": name },
            "spec": spec,
        }))?;
        Api::all(self.client())
            .create(&PostParams::default(), &pool)
            .await?;
        Ok(())
    }

    /// Creates a cluster-scoped object, or replaces its spec. Retries, because the client's connection may predate a
    /// restart of the API server.
    pub async fn put<K: Resource<DynamicType = ()>>(&self, name: &str, spec: Value) -> Result<()> {
        let (resource, params) = (ApiResource::erase::<K>(&()), PostParams::default());
        let api = Api::<DynamicObject>::all_with(self.client(), &resource);
        eventually(
            REACTION,
            &format!("{} {name} is written", resource.kind),
            async || {
                let data = json!({"spec": spec});
                match api.get_opt(name).await? {
                    Some(old) => api.replace(name, &params, &old.data(data)).await?,
                    None => {
                        api.create(&params, &DynamicObject::new(name, &resource).data(data))
                            .await?
                    }
                };
                Ok(())
            },
        )
        .await
    }

    /// Deletes a cluster-scoped object, if it exists.
    pub async fn remove<K: Resource<DynamicType = ()>>(&self, name: &str) -> Result<()> {
        let api = Api::<DynamicObject>::all_with(self.client(), &ApiResource::erase::<K>(&()));
        match api.delete(name, &DeleteParams::default()).await {
            Err(kube::Error::Api(status)) if status.is_not_found() => Ok(()),
            deleted => Ok(deleted.map(drop)?),
        }
    }

    /// Waits until a Service in `default` has `count` addresses in its status. IPv4 comes first.
    pub async fn wait_addresses(&self, service: &str, count: usize) -> Result<Vec<IpAddr>> {
        let services: Api<Service> = Api::default_namespaced(self.client());
        let what = format!("Service {service} has {count} addresses");
        eventually(RECONCILE, &what, async || {
            let addresses = ingress(&services.get(service).await?)?;
            ensure!(addresses.len() == count, "the addresses are {addresses:?}");
            Ok(addresses)
        })
        .await
    }
}

/// The addresses in a Service's status, in order.
pub fn ingress(service: &Service) -> Result<Vec<IpAddr>> {
    let status = service
        .status
        .as_ref()
        .and_then(|status| status.load_balancer.as_ref());
    let entries = status
        .and_then(|balancer| balancer.ingress.as_deref())
        .unwrap_or_default();
    let texts = entries.iter().filter_map(|entry| entry.ip.as_deref());
    texts
        .map(|text| {
            text.parse()
                .with_context(|| format!("{text} is not an IP address"))
        })
        .collect()
}

/// Maps each address to the Services that have it in their status.
pub fn holders(services: &[Service]) -> Result<BTreeMap<IpAddr, Vec<String>>> {
    let mut holders: BTreeMap<IpAddr, Vec<String>> = BTreeMap::new();
    for service in services {
        let name = service.metadata.name.clone().unwrap_or_default();
        for address in ingress(service)? {
            holders.entry(address).or_default().push(name.clone());
        }
    }
    Ok(holders)
}
