//! Creates claims directly, for testing speakers without a controller.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Result, ensure};
use ferrolb_core::net::address::{Family, claim_name};
use ferrolb_crds::AddressClaim;
use ferrolb_crds::pool::AddressPool;
use ferrolb_crds::pool::ConflictDetection;
use futures::{TryStreamExt, stream};
use kube::Api;
use kube::api::{ListParams, PostParams};
use serde_json::{Value, json};

use crate::lab::Lab;
use crate::lab::eventually::eventually;
use crate::timeouts::SETTLING;

/// The claims' pool. It must exist and have an advertisement of the same name.
const POOL: &str = "lan";

/// Base addresses for bulk VIPs: IPv4 in the benchmark range (RFC 2544, appendix C.2.2), IPv6 in the nodes' subnet.
const BASE_V4: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);
const BASE_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 1, 0);

/// The pool's addresses, which include all bulk VIPs.
const ADDRESSES: [&str; 2] = ["198.18.0.0/15", "2001:db8::1:0/112"];

/// Concurrent API requests.
const CONNECTIONS: usize = 4;

/// A claim that a Service holds.
pub fn claim(service: &str, vip: IpAddr, policy: &str) -> Value {
    json!({
        "apiVersion": "ferrolb.io/v1alpha1",
        "kind": "AddressClaim",
        "metadata": {"name": claim_name(vip), "labels": {"ferrolb.io/pool": POOL}},
        "spec": {
            "address": vip,
            "pool": POOL,
            "state": "Held",
            "heldBy": format!("default/{service}"),
            "holders": [{
                "namespace": "default",
                "name": service,
                "uid": "by-hand",
                "ports": [{"protocol": "TCP", "port": 80}, {"protocol": "UDP", "port": 80}],
                "externalTrafficPolicy": policy,
                "advertisements": [POOL],
            }],
        },
    })
}

/// Picks one address of the nth adjacent pair, pseudo-randomly.
fn nth(family: Family, number: u16) -> IpAddr {
    let is_second = u32::from(number).wrapping_mul(0x9e37_79b9) >> 31;
    let distance = 2 * u32::from(number) + is_second;
    match family {
        Family::V4 => Ipv4Addr::from_bits(BASE_V4.to_bits() + distance).into(),
        Family::V6 => Ipv6Addr::from_bits(BASE_V6.to_bits() + u128::from(distance)).into(),
    }
}

/// The other address of the VIP's pair.
pub(crate) fn neighbor_of(vip: Ipv4Addr) -> Ipv4Addr {
    Ipv4Addr::from_bits(vip.to_bits() ^ 1)
}

impl Lab {
    /// Creates a pool and `count` IPv4 claims.
    pub async fn create_claims(&self, count: u16) -> Result<Vec<IpAddr>> {
        self.create_claims_of(Family::V4, count).await
    }

    /// Creates a pool and `count` claims, one per pair of adjacent addresses, as if another node owned the rest.
    pub async fn create_claims_of(&self, family: Family, count: u16) -> Result<Vec<IpAddr>> {
        self.create_claims_with(family, count, ConflictDetection::None)
            .await
    }

    /// Like [`Lab::create_claims`], but the claims request a conflict probe.
    pub async fn create_probed_claims(&self, count: u16) -> Result<Vec<IpAddr>> {
        self.create_claims_with(Family::V4, count, ConflictDetection::Probe)
            .await
    }

    async fn create_claims_with(
        &self,
        family: Family,
        count: u16,
        detection: ConflictDetection,
    ) -> Result<Vec<IpAddr>> {
        let pool = json!({
            "apiVersion": "ferrolb.io/v1alpha1",
            "kind": "AddressPool",
            "metadata": {"name": POOL},
            "spec": {"addresses": ADDRESSES, "layer2": [{"name": POOL}]},
        });
        self.apply(&pool.to_string())?;
        let claims: Api<AddressClaim> = Api::all(self.client());
        let vips: Vec<IpAddr> = (1..=count).map(|number| nth(family, number)).collect();
        stream::iter(vips.iter().map(anyhow::Ok))
            .try_for_each_concurrent(CONNECTIONS, async |vip| {
                let claim = claim(&claim_name(*vip), *vip, "Cluster");
                let mut claim: AddressClaim = serde_json::from_value(claim)?;
                claim.spec.conflict_detection = Some(detection);
                claims.create(&PostParams::default(), &claim).await?;
                Ok(())
            })
            .await?;
        Ok(vips)
    }

    /// Creates a pool without layer 2, and writes `count` claims directly to etcd. Call it before the speakers start.
    pub async fn store_routed_claims(&self, family: Family, count: u16) -> Result<Vec<IpAddr>> {
        self.put::<AddressPool>(POOL, json!({"addresses": ADDRESSES, "layer2": []}))
            .await?;
        let vips: Vec<IpAddr> = (1..=count).map(|number| nth(family, number)).collect();
        let entry = |vip: &IpAddr| {
            let name = claim_name(*vip);
            let key = format!("ferrolb.io/addressclaims/{name}");
            (key, claim(&name, *vip, "Cluster"))
        };
        self.store(&Vec::from_iter(vips.iter().map(entry))).await?;
        let claims: Api<AddressClaim> = Api::all(self.client());
        eventually(SETTLING, "the API server lists the claims", async || {
            let listed = claims.list_metadata(&ListParams::default()).await?.items.len();
            ensure!(listed == vips.len(), "it lists {listed}");
            Ok(())
        })
        .await?;
        Ok(vips)
    }

    /// Waits until the running speakers announce `count` VIPs in total.
    pub async fn wait_announced(&self, count: u16) -> Result<()> {
        eventually(SETTLING, &format!("{count} VIPs are announced"), async || {
            let mut announced = 0;
            for node in self.nodes().iter().filter(|node| node.speaker().is_ok()) {
                announced += node.speaker_metric("ferrolb_speaker_announced_vips ").await?;
            }
            ensure!(announced == u64::from(count), "{announced} announced");
            Ok(())
        })
        .await
    }
}
