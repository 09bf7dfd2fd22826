//! A pool's `spec.gateways`. It is kept beside [`AddressPool`], whose spec is a closed struct.

use std::borrow::Cow;
use std::net::IpAddr;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::core::ObjectMeta;
use kube::{CustomResourceExt, Resource};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use crate::AddressPool;

const FIELD: &str = "gateways";

/// An AddressPool with all its fields, for reading.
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
        let mut crd = AddressPool::crd();
        let specs = crd.spec.versions.iter_mut().filter_map(|version| {
            let root = version.schema.as_mut()?.open_api_v3_schema.as_mut()?;
            root.properties.as_mut()?.get_mut("spec")?.properties.as_mut()
        });
        for fields in specs {
            fields.extend(serde_json::from_value(schema()).map(|it| (FIELD.to_owned(), it)));
        }
        crd
    }
}

fn schema() -> Value {
    json!({
        "description": "The router's addresses on the pool's network, at most one per IP family. Replies to clients on \
            other networks go there instead of following the node's routes. Needs the datapath.",
        "type": "array",
        "maxItems": 2,
        "items": {
            "type": "string",
            "maxLength": 64,
            "x-kubernetes-validations": [{
                "rule": "isIP(self) && (ip(self).isGlobalUnicast() || (ip(self).family() == 6 && ip(self).isLinkLocalUnicast()))",
                "messageExpression": "'\"' + self + '\" must be one unicast address without a prefix length or zone, \
                    such as 192.168.30.1 or fe80::1'",
            }],
        },
        "x-kubernetes-validations": [{
            "rule": "self.size() < 2 || self[0].contains(':') != self[1].contains(':')",
            "messageExpression": "'\"' + self[0] + '\" and \"' + self[1] + '\" are of the same IP family; keep one of them'",
        }],
    })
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
