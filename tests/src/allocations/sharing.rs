//! Decides whether two Services may share an address.

use std::collections::{BTreeMap, BTreeSet};

use ferrolb_core::k8s::service::TrafficPolicy;
use ferrolb_core::resources::claim::Holder;
use ferrolb_crds::annotation::sharing_key;
use k8s_openapi::api::core::v1::{Service, ServicePort};
use kube::ResourceExt;

/// A Service's sharing settings: its key, its ports, and its selector under traffic policy Local.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharingSettings {
    key: Option<String>,
    ports: BTreeSet<(String, i32)>,
    local: Option<BTreeMap<String, String>>,
}

impl SharingSettings {
    /// Reads the settings from a Service.
    pub fn of_service(service: &Service) -> Self {
        let spec = service.spec.clone().unwrap_or_default();
        let is_local = spec.external_traffic_policy.as_deref() == Some("Local");
        let port = |port: ServicePort| (port.protocol.unwrap_or_else(|| "TCP".to_owned()), port.port);
        Self {
            key: sharing_key(service.annotations()).map(|(_, key)| key.to_owned()),
            ports: spec.ports.into_iter().flatten().map(port).collect(),
            local: is_local.then(|| spec.selector.unwrap_or_default()),
        }
    }

    /// Reads the settings from a claim's holder.
    pub(super) fn of_holder(holder: &Holder) -> Self {
        let is_local = holder.traffic_policy == TrafficPolicy::Local;
        Self {
            key: holder.sharing_key.clone(),
            ports: holder
                .ports
                .iter()
                .map(|port| (port.protocol.as_str().to_owned(), i32::from(port.port)))
                .collect(),
            local: is_local.then(|| holder.selector.clone()),
        }
    }

    /// Whether both have the same key, disjoint ports and the same local endpoints.
    pub fn goes_with(&self, other: &Self) -> bool {
        self.key.is_some()
            && self.key == other.key
            && self.ports.is_disjoint(&other.ports)
            && self.local == other.local
    }
}
