//! Pool settings that were added after [`PoolSpec`](super::PoolSpec) was released. That struct cannot get more
//! fields without breaking the public API.

use super::prefix::PrefixMode;
use crate::resources::selection::ServiceSelectors;

/// Further settings of a pool, for the allocator. A setting that is omitted keeps its previous value.
///
/// The fields are private, so that a release can add more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolConfig {
    pub(crate) prefix_mode: Option<PrefixMode>,
    pub(crate) layer2_selectors: Option<ServiceSelectors>,
}

impl PoolConfig {
    /// Sets the prefix of the pool's global IPv6 entries.
    #[must_use]
    pub const fn with_prefix_mode(mut self, mode: PrefixMode) -> Self {
        self.prefix_mode = Some(mode);
        self
    }

    /// Sets all `layer2` entries of the pool, with their Service selectors.
    #[must_use]
    pub fn with_layer2_selectors(mut self, entries: ServiceSelectors) -> Self {
        self.layer2_selectors = Some(entries);
        self
    }
}
