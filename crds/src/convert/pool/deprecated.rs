//! Conversions of the deprecated pool types. Each converts to the current type and calls its method.

#![allow(deprecated)]

use std::time::Duration;

use ferrolb_core::placement::cluster_state::Advertisement;
use ferrolb_core::resources::pool::{Pool, PoolStatus};

use crate::{AddressPool, AddressPoolSpec, AddressPoolStatus, pool};

/// The advertisements of a pool.
#[deprecated(note = "use `pool::AddressPoolSpec::advertisements`")]
pub fn advertisements(spec: &AddressPoolSpec) -> Vec<Advertisement> {
    pool::AddressPoolSpec::from(spec.clone()).advertisements()
}

/// The quarantine period, or `None` if it is not a valid duration.
#[deprecated(note = "use `pool::AddressPoolSpec::quarantine`")]
pub fn quarantine(spec: &AddressPoolSpec) -> Option<Duration> {
    pool::AddressPoolSpec::from(spec.clone()).quarantine()
}

/// Converts a pool for the allocator.
#[deprecated(note = "use `pool::AddressPool::to_core`")]
pub fn pool(object: &AddressPool) -> Pool {
    pool::AddressPool::from(object.clone()).to_core()
}

/// Converts a pool status to its API form.
#[deprecated(note = "use `pool::AddressPoolStatus::from`")]
pub fn api_status(status: &PoolStatus) -> AddressPoolStatus {
    let pool::AddressPoolStatus {
        capacity, conditions, ..
    } = status.into();
    AddressPoolStatus { capacity, conditions }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_released_type_converts_without_loss() {
        let selectors = json!([{"matchLabels": {"a": "b"}}]);
        let spec = json!({
            "addresses": ["192.0.2.0/24"], "exclude": ["192.0.2.1"], "autoAssign": false, "avoidBuggyIPs": true,
            "quarantine": "5m", "conflictDetection": "None", "sharing": "CrossNamespace",
            "allocation": {"priority": 1, "namespaces": ["a"], "serviceSelectors": selectors, "maxPerNamespace": 2},
            "layer2": [{"name": "a", "nodeSelectors": selectors, "interfaces": ["eth0"]}],
        });
        let released: AddressPoolSpec = serde_json::from_value(spec.clone()).unwrap();
        assert_eq!(json!(pool::AddressPoolSpec::from(released)), spec);
    }
}
