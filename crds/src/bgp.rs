//! The `BGPPeer` and `BGPAdvertisement` resources. Administrators write them, and each node reports its sessions in
//! its `NodeState`.

mod advertisement;
mod coverage;
mod peer;
pub(crate) mod schema;

pub use self::advertisement::{BGPAdvertisement, BGPAdvertisementSpec};
pub use self::coverage::advertising_nodes;
pub use self::peer::{BGPPeer, BGPPeerSpec, BfdSettings, IpFamily};

/// The Secret in FerroLB's namespace that holds the TCP MD5 passwords. The speakers may read no other.
pub const PASSWORDS_SECRET: &str = "ferrolb-bgp";
