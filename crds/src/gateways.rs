//! Reads a pool's `spec.gateways` for users of the deprecated pool type, which lacks that field. New code uses
//! [`crate::pool::AddressPool`].

#![allow(deprecated)]

use std::borrow::Cow;
use std::net::IpAddr;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::core::ObjectMeta;
use kube::{CustomResourceExt, Resource};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::AddressPool;

const FIELD: &str = "gateways";

/// An AddressPool with its gateways, for reading.
#[deprecated(note = "use `pool::AddressPool`")]
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PoolWithGateways {
    /// The other fields.
    pub pool: AddressPool,
    /// At most one per IP family.
    pub gateways: Vec<IpAddr>,
}

/// Reads the gateways from a pool's JSON. The API server has rejected invalid ones.
pub fn of_pool(object: &Value) -> Vec<IpAddr> {
    let entries = object.get("spec").and_then(|spec| spec.get(FIELD)?.as_array());
    let texts = entries.into_iter().flatten().filter_map(Value::as_str);
    texts.filter_map(|text| text.parse().ok()).collect()
}

impl PoolWithGateways {
    /// The complete definition of AddressPool.
    pub fn crd() -> CustomResourceDefinition {
        crate::pool::AddressPool::crd()
    }
}

impl<'de> Deserialize<'de> for PoolWithGateways {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let object = Value::deserialize(deserializer)?;
        Ok(Self {
            pool: AddressPool::deserialize(&object).map_err(D::Error::custom)?,
            gateways: of_pool(&object),
        })
    }
}

impl Resource for PoolWithGateways {
    type DynamicType = ();
    type Scope = <AddressPool as Resource>::Scope;

    fn kind(dynamic: &()) -> Cow<'_, str> {
        AddressPool::kind(dynamic)
    }

    fn group(dynamic: &()) -> Cow<'_, str> {
        AddressPool::group(dynamic)
    }

    fn version(dynamic: &()) -> Cow<'_, str> {
        AddressPool::version(dynamic)
    }

    fn plural(dynamic: &()) -> Cow<'_, str> {
        AddressPool::plural(dynamic)
    }

    fn meta(&self) -> &ObjectMeta {
        self.pool.meta()
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.pool.meta_mut()
    }
}
