//! Rejects claims whose name does not match their address.
//!
//! CRD validation prevents this, but an older version may have stored such a claim. Failing deserialization
//! gives it the same handling as any other malformed claim.

use std::borrow::Cow;

use kube::Resource;
use kube::core::ObjectMeta;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

use super::address;
use crate::address_claim::AddressClaim;

/// A claim that deserializes only if its name matches its address.
#[derive(Clone, Debug)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct NamedClaim(pub AddressClaim);

impl<'de> Deserialize<'de> for NamedClaim {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let claim = AddressClaim::deserialize(deserializer)?;
        if address(&claim).is_some() {
            return Ok(Self(claim));
        }
        Err(D::Error::custom(format!(
            "the claim's name \"{}\" does not match its spec.address \"{}\", and neither can be changed: delete it",
            claim.metadata.name.as_deref().unwrap_or_default(),
            claim.spec.address
        )))
    }
}

impl Resource for NamedClaim {
    type DynamicType = <AddressClaim as Resource>::DynamicType;
    type Scope = <AddressClaim as Resource>::Scope;

    fn kind(dynamic: &Self::DynamicType) -> Cow<'_, str> {
        AddressClaim::kind(dynamic)
    }

    fn group(dynamic: &Self::DynamicType) -> Cow<'_, str> {
        AddressClaim::group(dynamic)
    }

    fn version(dynamic: &Self::DynamicType) -> Cow<'_, str> {
        AddressClaim::version(dynamic)
    }

    fn plural(dynamic: &Self::DynamicType) -> Cow<'_, str> {
        AddressClaim::plural(dynamic)
    }

    fn meta(&self) -> &ObjectMeta {
        self.0.meta()
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.0.meta_mut()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rejects_name_that_does_not_match_the_address() {
        let read = |name: &str, address: &str| {
            let object = json!({"metadata": {"name": name}, "spec": {"address": address}});
            serde_json::from_value::<NamedClaim>(object).map_err(|error| error.to_string())
        };
        assert!(read("192.0.2.1", "192.0.2.1").is_ok());
        assert!(read("2001-0db8-0000-0000-0000-0000-0000-0001", "2001:db8::1").is_ok());
        assert_eq!(
            read("192.0.2.1", "192.0.2.9").expect_err("they disagree"),
            "the claim's name \"192.0.2.1\" does not match its spec.address \"192.0.2.9\", and neither can be \
             changed: delete it"
        );
        for (name, address) in [("web", "192.0.2.9"), ("192.0.2.1", ""), ("192.0.2.1", "web")] {
            assert!(read(name, address).is_err(), "{name} {address}");
        }
    }
}
