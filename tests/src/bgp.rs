//! Runs Debian's FRR, BIRD and OpenBGPD as the lab's routers, and a cluster that advertises its Services to one of them. The
//! BGP tests and the BGP benchmark share it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_crds::{AddressPool, BGPAdvertisement, BGPPeer};
use serde_json::{Value, json};

use crate::lab::network::LanHost;
use crate::lab::node::Node;
use crate::lab::{Lab, eventually};
use crate::survival::{APP, DATAPATH_SPEAKER_FLAGS, Flow, Load, Traffic};
use crate::timeouts::SETTLING;

pub(crate) mod bird;
pub(crate) mod conventional;
mod frr;
mod openbgpd;
mod router;
mod scenario;
mod speakers;

pub use self::openbgpd::OpenBgpd;
pub use self::router::{Path, Router, Software};
pub use self::scenario::{Round, Scenario};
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

/// The application of the Service with a single pod.
const SOLO: &str = "solo";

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

/// Three nodes with the datapath, and dual-stack Services in subnets of their own.
pub struct Stage {
    /// The VIPs of the Services with a pod on every node: IPv4 and IPv6 of policy Cluster, then of policy Local.
    flows: Vec<Flow>,
    /// The VIPs of a Service with policy Local and a pod on `n1` only.
    solo: Vec<Flow>,
    lab: Lab,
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

impl Stage {
    /// Starts everything but the speakers and the router. A dead node stays Ready, as it does for 40 s in a real
    /// cluster.
    pub async fn start(proxy_flags: &[&str]) -> Result<Self> {
        let builder = Lab::builder().process_nodes(3).keep_nodes_ready();
        let lab = builder.controllers(1, &["--datapath"]).start().await?;
        let pool = json!({"addresses": ["203.0.113.16/28", "2001:db8:2::10/124"], "layer2": []});
        lab.put::<AddressPool>(NAME, pool).await?;
        lab.run_app(APP, &["n1", "n2", "n3"]).await?;
        lab.run_app(SOLO, &["n1"]).await?;
        let mut flows = create_service(&lab, "cluster", APP, "Cluster").await?;
        flows.extend(create_service(&lab, "local", APP, "Local").await?);
        let solo = create_service(&lab, SOLO, SOLO, "Local").await?;
        lab.start_datapath(proxy_flags).await?;
        Ok(Self { flows, solo, lab })
    }

    /// Starts FerroLB's speakers as the chart does when the datapath is enabled.
    pub async fn start_speakers(&self) -> Result<()> {
        self.lab.start_speakers(&DATAPATH_SPEAKER_FLAGS).await
    }

    /// Advertises all pools to the router, and starts it. An earlier router must have been dropped.
    pub async fn start_router(&self, software: Software, failover: Failover) -> Result<Router> {
        self.lab.put::<BGPAdvertisement>(NAME, json!({})).await?;
        self.lab.put::<BGPPeer>(NAME, failover.peer()).await?;
        Router::start(&self.lab, self.lab.router()?, software, NAME).await
    }

    /// Waits until the router forwards to all floating next hops, and through them to every node.
    pub async fn wait_next_hops(&self, router: &Router) -> Result<()> {
        let all = NEXT_HOPS.map(str::parse::<IpAddr>);
        let all = all.into_iter().collect::<Result<BTreeSet<_>, _>>()?;
        eventually(SETTLING, "the router uses the floating next hops", async || {
            let mut used = BTreeSet::new();
            for vip in self.vips() {
                used.extend(router.gateways(vip)?);
            }
            ensure!(used == all, "it uses {used:?}");
            Ok(())
        })
        .await?;
        router
            .wait_entry_nodes(&self.lab, &self.vips(), &self.node_names())
            .await
    }

    /// The lab.
    pub const fn lab(&self) -> &Lab {
        &self.lab
    }

    /// The names of all nodes.
    pub fn node_names(&self) -> BTreeSet<String> {
        self.lab.nodes().iter().map(Node::name).collect()
    }

    /// The VIPs of the Services with a pod on every node.
    pub fn vips(&self) -> Vec<IpAddr> {
        self.flows.iter().map(|flow| flow.vip).collect()
    }

    /// The VIPs of the Service with policy Local and a pod on `n1` only.
    pub fn solo_vips(&self) -> Vec<IpAddr> {
        self.solo.iter().map(|flow| flow.vip).collect()
    }

    /// Starts traffic from behind the router to some of the VIPs.
    pub async fn traffic(&self, vips: &[IpAddr], load: Load) -> Result<Traffic> {
        let host = self.lab.remote_host()?;
        let flows = self.flows.iter().chain(&self.solo);
        let flows = flows.filter(|flow| vips.contains(&flow.vip));
        let traffic = Traffic::start(flows.map(|flow| (host.clone(), flow.clone())), load)?;
        traffic.settle().await?;
        Ok(traffic)
    }
}

async fn create_service(lab: &Lab, name: &str, app: &str, policy: &'static str) -> Result<Vec<Flow>> {
    let spec = json!({"selector": {"app": app}, "externalTrafficPolicy": policy});
    lab.create_load_balancer(name, spec).await?;
    let vips = lab.wait_addresses(name, 2).await?;
    let client = "routed";
    Ok(vips.into_iter().map(|vip| Flow { vip, policy, client }).collect())
}
