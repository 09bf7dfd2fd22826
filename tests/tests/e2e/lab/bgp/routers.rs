//! What three routers learn from two nodes. In `--full`, FRR and BIRD swap places, so each has every kind of session.
//!
//! | peer | host | session |
//! |---|---|---|
//! | `edge` | the router | eBGP with four-byte AS numbers and a password |
//! | `inner` | the LAN's client | iBGP over IPv6 |
//! | `far` | the client behind the router | multihop eBGP, with `n1` only |

mod failures;
mod paused_upgrade;

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::pool::AddressPool;
use ferrolb_crds::{BGPAdvertisement, BGPPeer};
use ferrolb_tests::bgp::{Path, Router, Software};
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::{REACTION, SETTLING};
use k8s_openapi::api::core::v1::Service;
use kube::Api;
use serde_json::{Value, json};

use super::{address, only, wait_announced_condition, wait_session};
use crate::suite::sized;

const EDGE_LOCAL_ASN: u32 = 4_200_000_002;
const INNER_ASN: u32 = 64_512;
const FAR_LOCAL_ASN: u32 = 64_513;

/// The only addresses of the pool `hosts`.
const HOSTS: [&str; 2] = ["203.0.113.1", "2001:db8:2::1"];

/// The pool `blocks`, which is advertised as a whole.
const BLOCKS: [&str; 2] = ["203.0.113.128/25", "2001:db8:3::/120"];

/// The only address of the pool `both`, which also uses layer 2.
const BOTH: &str = "192.0.2.200";

struct Routers {
    edge: Router,
    inner: Router,
    far: Router,
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn frr_and_bird_learn_the_routes_and_failures_are_named() -> Result<()> {
        let builder = Lab::builder()
            .bare_nodes(2)
            .controllers(1, &["--announce-timeout=2"]);
        // The search for passwords should cover the debug messages.
        let lab = builder.speakers(&["--log-level=debug"]).start().await?;
        // FRR does not reach a peer or a next hop through a default route.
        lab.remote_host()?.netns().ip(&[
            "route add 192.0.2.0/24 via 198.51.100.1",
            "route add 2001:db8::/64 via 2001:db8:1::1",
        ])?;
        create_services(&lab).await?;
        configure_peers(&lab).await?;
        advertise(&lab).await?;
        wait_announced_condition(&lab, "hosts", Some("NoBGPSession")).await?;

        let places = [(Software::Bird, Software::Frr), (Software::Frr, Software::Bird)];
        for (outer, inner) in places.into_iter().take(sized(1, 2)) {
            let routers = Routers {
                edge: Router::start(&lab, lab.router()?, outer, "edge").await?,
                inner: Router::start(&lab, lab.client_host()?, inner, "inner").await?,
                far: Router::start(&lab, lab.remote_host()?, outer, "far").await?,
            };
            routers.wait_learned(&lab).await?;
            wait_announced_condition(&lab, "hosts", None).await?;
            routers.check_bfd(&lab).await?;
            routers.wait_learned(&lab).await?;
            paused_upgrade::check(&lab, &routers.edge).await?;
            routers.wait_learned(&lab).await?;
            drop(routers.far);
            failures::check(&lab).await?;
            configure_peers(&lab).await?;
        }
        Ok(())
    }
}

/// The spec of a peer. Only BFD can remove a failed node's routes within a test's timeouts.
fn peer(name: &str) -> Value {
    let mut spec = match name {
        "edge" => json!({
            "address": LanHost::ROUTER.ipv4(),
            "asn": 4_200_000_001_u32,
            "localASN": EDGE_LOCAL_ASN,
            "passwordKey": "edge",
        }),
        "inner" => json!({"address": LanHost::CLIENT.ipv6(), "asn": INNER_ASN, "localASN": INNER_ASN}),
        _ => json!({
            "address": "198.51.100.100",
            "asn": 64_514,
            "localASN": FAR_LOCAL_ASN,
            "nodeSelectors": only("n1"),
        }),
    };
    spec["holdTimeSeconds"] = json!(180);
    spec["bfd"] = json!({});
    spec
}

async fn configure_peers(lab: &Lab) -> Result<()> {
    failures::set_password(lab, failures::PASSWORDS[0]).await?;
    for name in ["edge", "inner", "far"] {
        lab.put::<BGPPeer>(name, peer(name)).await?;
    }
    // The plugin reads the nodes' subnets from their NodeStates.
    for node in ["n1", "n2"] {
        wait_session(lab, node, "inner", |_| true).await?;
    }
    Ok(())
}

/// Creates a Service in each pool, with the pool's name. No advertisement selects `quiet`.
async fn create_services(lab: &Lab) -> Result<()> {
    let services: Api<Service> = Api::default_namespaced(lab.client());
    let hosts = [format!("{}/32", HOSTS[0]), format!("{}/128", HOSTS[1])];
    for (name, pool, families) in [
        ("hosts", json!({"addresses": hosts, "layer2": []}), 2),
        ("blocks", json!({"addresses": BLOCKS, "layer2": []}), 2),
        ("both", json!({"addresses": [format!("{BOTH}/32")]}), 1),
        ("quiet", json!({"addresses": ["192.0.2.210/32"]}), 1),
    ] {
        lab.put::<AddressPool>(name, pool).await?;
        let policy = if families == 2 {
            "RequireDualStack"
        } else {
            "SingleStack"
        };
        let service = json!({
            "metadata": {"name": name, "annotations": {"ferrolb.io/address-pool": name}},
            "spec": {"type": "LoadBalancer", "ipFamilyPolicy": policy, "ports": [{"port": 80}]},
        });
        services
            .create(&Default::default(), &serde_json::from_value(service)?)
            .await?;
        lab.wait_addresses(name, families).await?;
    }
    Ok(())
}

async fn advertise(lab: &Lab) -> Result<()> {
    let labeled = ["addresspool/blocks", "bgppeer/edge", "bgppeer/inner"];
    lab.kubectl([&["label"], &labeled[..], &["aggregated=yes"]].concat())?;
    let selectors = json!([{"matchLabels": {"aggregated": "yes"}}]);
    let hosts = json!({
        "pools": ["hosts"],
        "localPreference": 200,
        "communities": ["65000:100", "no-export", "4200000000:1:2"],
    });
    let preferred = json!({
        "pools": ["hosts"],
        "nodeSelectors": only("n1"),
        "localPreference": 300,
        "communities": ["65000:7"],
    });
    let blocks = json!({
        "poolSelectors": selectors,
        "peerSelectors": selectors,
        "aggregationLength": 25,
        "aggregationLengthV6": 120,
    });
    let both = json!({"pools": ["both"], "peers": ["edge", "inner"]});
    for (name, spec) in [
        ("hosts", hosts),
        ("preferred", preferred),
        ("blocks", blocks),
        ("both", both),
    ] {
        lab.put::<BGPAdvertisement>(name, spec).await?;
    }
    Ok(())
}

impl Routers {
    async fn wait_learned(&self, lab: &Lab) -> Result<()> {
        let nodes = [lab.node("n1")?.lan(), lab.node("n2")?.lan()];
        eventually(SETTLING, "the routers have the routes", async || {
            check_paths(&self.edge, Some(EDGE_LOCAL_ASN), &nodes).context("edge")?;
            check_paths(&self.inner, None, &nodes).context("inner")?;
            check_paths(&self.far, Some(FAR_LOCAL_ASN), &nodes[..1]).context("far")?;
            self.check_forwarding(nodes)
        })
        .await?;
        // The routers filter, so only these counts show that the nodes send nothing else.
        for (node, peer, routes) in [
            ("n1", "edge", 5),
            ("n2", "edge", 5),
            ("n1", "inner", 5),
            ("n2", "inner", 5),
            ("n1", "far", 2),
        ] {
            wait_session(lab, node, peer, |session| {
                session.is_established() && session.routes == routes && session.bfd.as_deref() == Some("Up")
            })
            .await?;
        }
        lab.wait_node_state("n2", |report| report.bgp.len() == 2).await?;
        lab.wait_owner(BOTH.parse()?, None).await?;
        lab.oracle()?.expect(BOTH.parse()?);
        Ok(())
    }

    fn check_forwarding(&self, nodes: [LanHost; 2]) -> Result<()> {
        for (vip, uplink) in HOSTS.into_iter().zip(["198.51.100.1", "2001:db8:1::1"]) {
            let vip: IpAddr = vip.parse()?;
            let both = nodes.map(|node| address(node, vip.is_ipv4()));
            check_gateways(&self.edge, vip, &both)?;
            // Local preference counts only in iBGP.
            check_gateways(&self.inner, vip, &both[..1])?;
            check_gateways(&self.far, vip, &[uplink.parse()?])?;
        }
        for router in [&self.edge, &self.inner] {
            check_gateways(router, BOTH.parse()?, &nodes.map(|node| address(node, true)))?;
            for block in BLOCKS {
                let paths = router.paths(block)?;
                ensure!(paths.len() == nodes.len(), "{block} has {paths:?}");
            }
        }
        Ok(())
    }

    /// Cuts `n1` off until every router has dropped its routes.
    async fn check_bfd(&self, lab: &Lab) -> Result<()> {
        let (n1, n2) = (lab.node("n1")?, lab.node("n2")?.lan());
        n1.cut_link()?;
        eventually(REACTION, "BFD removes the routes of n1", async || {
            for vip in HOSTS {
                let vip: IpAddr = vip.parse()?;
                check_gateways(&self.edge, vip, &[address(n2, vip.is_ipv4())])?;
                check_gateways(&self.inner, vip, &[address(n2, vip.is_ipv4())])?;
                check_gateways(&self.far, vip, &[])?;
            }
            Ok(())
        })
        .await?;
        wait_session(lab, "n1", "edge", |session| !session.is_established()).await?;
        n1.restore_link()
    }
}

/// Compares every attribute of the paths to [`HOSTS`]. Without an AS number, the session is `inner`'s.
fn check_paths(router: &Router, local_asn: Option<u32>, nodes: &[LanHost]) -> Result<()> {
    let all = ["65000:100", "65535:65281", "4200000000:1:2", "65000:7"];
    // Two advertisements select n1.
    let by_node = [(300, &all[..]), (200, &all[..3])];
    for vip in HOSTS {
        let vip: IpAddr = vip.parse()?;
        let mut expected = Vec::new();
        for (&node, (preference, communities)) in nodes.iter().zip(by_node) {
            expected.push(Path {
                peer: address(node, local_asn.is_some()),
                next_hop: address(node, vip.is_ipv4()),
                as_path: Vec::from_iter(local_asn),
                local_preference: local_asn.map_or(preference, |_| 100),
                communities: communities.iter().map(|&it| it.to_owned()).collect(),
            });
        }
        let found = router.paths(vip)?;
        ensure!(found == expected, "{vip} has {found:#?} instead of {expected:#?}");
    }
    Ok(())
}

fn check_gateways(router: &Router, vip: IpAddr, expected: &[IpAddr]) -> Result<()> {
    let found = router.gateways(vip)?;
    let expected: BTreeSet<_> = expected.iter().copied().collect();
    ensure!(
        found == expected,
        "{vip} is routed via {found:?} instead of {expected:?}"
    );
    Ok(())
}
