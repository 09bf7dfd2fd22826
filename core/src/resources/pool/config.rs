//! Pool settings that were added after [`PoolSpec`](super::PoolSpec) was released. That struct cannot get more
//! fields without breaking the public API.

use super::prefix::PrefixMode;
use crate::resources::selection::ServiceSelectors;

/// Further settings of a pool, for the allocator. A setting that is omitted keeps its previous value.
///
/// The fields are private, so that a release can add more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolConfig {
    /// See [`Self::with_prefix_mode`].
    pub(crate) prefix_mode: Option<PrefixMode>,
    /// See [`Self::with_layer2_selectors`].
    pub(crate) layer2_selectors: Option<ServiceSelectors>,
}

impl PoolConfig {
    /// Sets whether the pool allocates global IPv6 addresses in the /64 that its spec lists or, with
    /// `spec.followPrefix`, in the /64 that the LAN's routers currently advertise.
    #[must_use]
    pub const fn with_prefix_mode(mut self, mode: PrefixMode) -> Self {
        self.prefix_mode = Some(mode);
        self
    }

    /// Sets the name and `serviceSelectors` of every entry in the pool's `spec.layer2`. They decide which entries
    /// announce which Services.
    #[must_use]
    pub fn with_layer2_selectors(mut self, entries: ServiceSelectors) -> Self {
        self.layer2_selectors = Some(entries);
        self
    }
}
