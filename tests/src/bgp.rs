//! Runs Debian's FRR, BIRD and OpenBGPD as the lab's routers. The BGP tests and the BGP benchmark share it.

use std::time::Duration;

use serde_json::{Value, json};

use crate::lab::network::LanHost;

pub(crate) mod bird;
pub(crate) mod conventional;
mod frr;
mod openbgpd;
mod peering;
mod router;
mod speakers;

pub use self::openbgpd::OpenBgpd;
pub(crate) use self::peering::Peering;
pub use self::router::{Path, Router, Software};
pub use self::speakers::Speakers;

/// The name of the pool, the `BGPPeer` and the `BGPAdvertisement`.
pub const NAME: &str = "routed";

/// The router's AS number.
pub const ROUTER_ASN: u32 = 64_512;

/// The nodes' AS number.
pub const LOCAL_ASN: u32 = 64_513;

/// A floating next hop for each node and IP family.
pub const NEXT_HOPS: [&str; 6] = [
    "192.0.2.51",
    "192.0.2.52",
    "192.0.2.53",
    "2001:db8::51",
    "2001:db8::52",
    "2001:db8::53",
];

const BFD_INTERVAL: Duration = Duration::from_millis(100);
const BFD_MULTIPLIER: u32 = 3;

/// The silence after which the router's BFD declares a node down.
pub const BFD_DETECTION_TIME: Duration = BFD_INTERVAL.saturating_mul(BFD_MULTIPLIER);

/// How traffic leaves a dead node before the hold time ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failover {
    /// The other nodes lower their MED, as with default settings.
    Med,
    /// Its floating next hops move.
    NextHops,
    /// The router's BFD drops its routes.
    Bfd,
}

/// The spec of a `BGPPeer` for the lab's router, with default settings.
pub fn peer() -> Value {
    json!({"address": LanHost::ROUTER.ipv4(), "asn": ROUTER_ASN, "localASN": LOCAL_ASN})
}

impl Failover {
    /// The spec of the `BGPPeer`.
    #[allow(clippy::indexing_slicing, reason = "assigning to a JSON field creates it")]
    pub fn peer(self) -> Value {
        let (mut spec, interval) = (peer(), BFD_INTERVAL.as_millis());
        match self {
            Self::Med => {}
            Self::NextHops => spec["nextHops"] = json!(NEXT_HOPS),
            Self::Bfd => {
                spec["bfd"] = json!({
                    "receiveIntervalMs": interval,
                    "transmitIntervalMs": interval,
                    "multiplier": BFD_MULTIPLIER,
                });
            }
        }
        spec
    }
}
