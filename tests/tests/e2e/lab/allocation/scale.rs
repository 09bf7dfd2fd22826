//! Creates 1,000 Services at once with all components running. Each gets a unique address, which only its
//! owner announces and answers for until the Service is deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::AddressClaim;
use ferrolb_crds::address_claim::ClaimState;
use ferrolb_crds::pool::AddressPool;
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::objects::holders;
use ferrolb_tests::lab::writes::{self, between};
use ferrolb_tests::lab::{Lab, clock, eventually};
use ferrolb_tests::timeouts::SETTLING;
use futures::{TryStreamExt, stream};
use k8s_openapi::api::core::v1::Service;
use kube::Api;
use kube::api::{DeleteParams, ListParams, PostParams};
use serde_json::json;

use crate::plugin::Plugin;

const SERVICES: usize = 1000;

/// The benchmarking range (RFC 2544), because the LAN's subnet is too small.
const POOL: &str = "198.18.0.0/22";

/// Maximum in-flight API requests.
const CONNECTIONS: usize = 4;

/// ARP requests per batch, limited so that no queue overflows on a busy machine.
const BATCH: usize = 50;

/// The time without writes that counts as steady state.
const QUIET: Duration = Duration::from_secs(1);

const CLIENT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 100);

/// The MAC addresses that answer for each VIP.
type Answers = BTreeMap<Ipv4Addr, Vec<String>>;

mod full {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread")]
        async fn thousand_services_each_have_one_owner_until_deleted() -> Result<()> {
            let lab = Lab::builder()
                .process_nodes(3)
                .keep_nodes_ready()
                .crds()
                .start()
                .await?;
            // The quarantine outlasts the test, so that released addresses can be counted.
            lab.create_pool_with("scale", json!({ "addresses": [POOL], "quarantine": "1h" }))
                .await?;
            let controllers = lab.start_controller(2, &[]).await?;
            lab.start_speakers(&[]).await?;
            let services: Api<Service> = Api::default_namespaced(lab.client());
            let lan = FramePort::open(lab.client_host()?.netns(), "eth0")?;
            let announced = tokio::task::spawn_blocking(move || watch_announcements(&lan));

            let before = writes::count(&lab.client()).await?;
            let began = clock::now();
            create(&services).await?;
            let created = began.elapsed();
            wait_allocated(&services).await?;
            let allocated = began.elapsed();
            wait_owned(&lab).await?;
            let owned = began.elapsed();
            announced.await??;
            // Two nodes may take the same VIP. The winner reports it shortly afterwards.
            writes::wait_quiet(&lab.client(), QUIET, SETTLING).await?;
            let owners = wait_owned(&lab).await?;
            println!(
                "{SERVICES} Services: created after {created:?}, all with an address after {allocated:?}, all claims with \
                 an owner after {owned:?}, all announced after {:?}",
                began.elapsed()
            );
            for (index, controller) in controllers.iter().enumerate() {
                println!(
                    "controller {index}: {} KiB",
                    controller.process()?.resident_kib()?
                );
            }
            let new = between(&before, &writes::count(&lab.client()).await?);
            let of = |what: &str| new.get(what).copied().unwrap_or(0);
            // The controller writes the claim and the Service status, and a speaker writes the owner. A busy machine
            // adds a few writes, because the leader may change or two nodes may take one VIP.
            for what in [
                "POST addressclaims",
                "PATCH services/status",
                "PATCH addressclaims/status",
            ] {
                let is_one_each = (SERVICES..SERVICES * 11 / 10).contains(&usize::try_from(of(what))?);
                assert!(is_one_each, "{what}: expected one per Service: {new:?}");
            }
            assert!(
                of("PATCH addressclaims") < SERVICES as u64 / 10,
                "a claim is right at once: {new:?}"
            );

            check_status(&lab)?;

            let fences = fences(&owners);
            ensure!(
                fences.len() == 3,
                "the VIPs are spread over all nodes: {fences:?}"
            );
            let others = || owners.iter().filter(|(vip, _)| !fences.contains_key(vip));
            let asked = others().count();
            assert_eq!(
                ask(&lab, others().map(|(vip, _)| vip), &fences)?,
                expected(asked, others(), &fences),
                "each VIP is answered by its owner alone"
            );

            delete_all_but(&services, &fences).await?;
            wait_released(&lab, &fences).await?;
            assert_eq!(
                ask(&lab, others().map(|(vip, _)| vip), &fences)?,
                expected(asked, std::iter::empty(), &fences),
                "no node should answer for released VIPs"
            );
            wait_counted(&lab, fences.len()).await
        }
    }
}

/// `kubectl ferrolb status` still fits on one screen.
fn check_status(lab: &Lab) -> Result<()> {
    let began = clock::now();
    let status = Plugin::of(lab).expect("status", 0, &["and 990 more"])?.stdout;
    println!("kubectl ferrolb status took {:?}", began.elapsed());
    ensure!(status.lines().count() <= 40, "{status}");
    Ok(())
}

/// Creates all Services at once.
async fn create(services: &Api<Service>) -> Result<()> {
    let numbers = stream::iter((0..SERVICES).map(anyhow::Ok));
    numbers
        .try_for_each_concurrent(CONNECTIONS, async |number| {
            let service = serde_json::from_value(json!({
                "apiVersion": "v1",
                "kind": "Service",
                "metadata": {
                    "name": format!("s{number}"),
                    // Hidden from kube-proxy, where 1,000 updates would cost more than the rest of the test.
                    "labels": { "service.kubernetes.io/service-proxy-name": "nobody" },
                },
                "spec": {
                    "type": "LoadBalancer",
                    "allocateLoadBalancerNodePorts": false,
                    "ports": [{ "port": 80 }],
                },
            }))?;
            services.create(&PostParams::default(), &service).await?;
            Ok(())
        })
        .await
}

/// Waits until every Service has an address of its own.
async fn wait_allocated(services: &Api<Service>) -> Result<()> {
    eventually(SETTLING, "every Service has an address", async || {
        let holders = holders(&services.list(&ListParams::default()).await?.items)?;
        let double = holders.iter().find(|(_, names)| names.len() > 1);
        ensure!(double.is_none(), "{double:?} is allocated twice");
        ensure!(holders.len() == SERVICES, "{} have one", holders.len());
        Ok(())
    })
    .await
}

/// Waits until every claim names its owner; returns the owners' MAC addresses.
async fn wait_owned(lab: &Lab) -> Result<BTreeMap<Ipv4Addr, String>> {
    eventually(SETTLING, "every claim names its owner", async || {
        let mut owners = BTreeMap::new();
        for claim in claims(lab).await? {
            if let Some(owner) = claim.status.and_then(|status| status.owner) {
                owners.insert(claim.spec.address.parse()?, lab.node(&owner.node)?.lan().mac());
            }
        }
        ensure!(owners.len() == SERVICES, "{} do", owners.len());
        Ok(owners)
    })
    .await
}

async fn claims(lab: &Lab) -> Result<Vec<AddressClaim>> {
    let claims: Api<AddressClaim> = Api::all(lab.client());
    Ok(claims.list(&ListParams::default()).await?.items)
}

/// One VIP per owner, requested last. A reply for it shows that the node has processed all earlier requests.
fn fences(owners: &BTreeMap<Ipv4Addr, String>) -> BTreeMap<Ipv4Addr, String> {
    let by_owner: BTreeMap<&String, &Ipv4Addr> = owners.iter().map(|(vip, mac)| (mac, vip)).collect();
    by_owner
        .into_iter()
        .map(|(mac, vip)| (*vip, mac.clone()))
        .collect()
}

async fn delete_all_but(services: &Api<Service>, kept: &BTreeMap<Ipv4Addr, String>) -> Result<()> {
    let holders = holders(&services.list(&ListParams::default()).await?.items)?;
    let is_kept = |vip: &IpAddr| matches!(vip, IpAddr::V4(vip) if kept.contains_key(vip));
    let names = holders
        .into_iter()
        .filter(|(vip, _)| !is_kept(vip))
        .flat_map(|(_, names)| names);
    stream::iter(names.map(anyhow::Ok))
        .try_for_each_concurrent(CONNECTIONS, async |name| {
            services.delete(&name, &DeleteParams::default()).await?;
            Ok(())
        })
        .await
}

/// Waits until all other addresses are quarantined, which happens once their owners have withdrawn.
async fn wait_released(lab: &Lab, kept: &BTreeMap<Ipv4Addr, String>) -> Result<()> {
    eventually(SETTLING, "all other addresses are quarantined", async || {
        let claims = claims(lab).await?;
        let busy = claims
            .iter()
            .filter(|claim| claim.spec.state != Some(ClaimState::Quarantined))
            .count();
        ensure!(busy == kept.len(), "{busy} are not");
        Ok(())
    })
    .await
}

/// Waits until the pool counts this many addresses as allocated and the others as quarantined.
async fn wait_counted(lab: &Lab, kept: usize) -> Result<()> {
    let pools: Api<AddressPool> = Api::all(lab.client());
    eventually(SETTLING, "the pool counts right", async || {
        let status = pools.get("scale").await?.status.context("no status")?;
        let counted = status.capacity.context("nothing is counted")?.ipv4;
        let kept = i64::try_from(kept)?;
        let resting = i64::try_from(SERVICES)? - kept;
        ensure!(
            (counted.assigned, counted.quarantined) == (kept, resting)
                && counted.available == counted.total - kept - resting,
            "{counted:?}"
        );
        Ok(())
    })
    .await
}

/// Waits until both gratuitous forms have been seen of every VIP.
fn watch_announcements(lan: &FramePort) -> Result<()> {
    let mut seen: BTreeMap<Ipv4Addr, BTreeSet<u16>> = BTreeMap::new();
    while seen.values().filter(|operations| operations.len() == 2).count() < SERVICES {
        let is_gratuitous = |frame: &[u8]| Arp::read(frame).is_some_and(|arp| arp.about == arp.to);
        let frames = lan.receive(SETTLING, is_gratuitous, |kept| kept.len() == BATCH);
        let frames = frames.with_context(|| format!("{} VIPs have been announced", seen.len()))?;
        for arp in frames.iter().filter_map(|frame| Arp::read(frame)) {
            seen.entry(arp.about).or_default().insert(arp.operation);
        }
    }
    Ok(())
}

/// Sends one ARP request per VIP, and requests for the fences after each batch. Returns all replies.
fn ask<'a>(
    lab: &Lab,
    vips: impl Iterator<Item = &'a Ipv4Addr>,
    fences: &BTreeMap<Ipv4Addr, String>,
) -> Result<Answers> {
    let mut answers = Answers::new();
    let vips: Vec<_> = vips.collect();
    // Opens a new socket each time, because an unread one fills up and drops replies.
    let lan = FramePort::open(lab.client_host()?.netns(), "eth0")?;
    for batch in vips.chunks(BATCH) {
        for vip in batch.iter().copied().chain(fences.keys()) {
            lan.send(&request(*vip))?;
        }
        let is_answer = |frame: &[u8]| Arp::read(frame).is_some_and(|arp| arp.to == CLIENT);
        let about = |frame: &Vec<u8>| Arp::read(frame).map(|arp| arp.about);
        let frames = lan.receive(SETTLING, is_answer, |kept| {
            let mut fences = fences.keys();
            fences.all(|fence| kept.iter().any(|frame| about(frame) == Some(*fence)))
        })?;
        for arp in frames.iter().filter_map(|frame| Arp::read(frame)) {
            answers.entry(arp.about).or_default().push(arp.mac);
        }
    }
    Ok(answers)
}

/// What [`ask`] returns when these VIPs are answered by their owners alone.
fn expected<'a>(
    asked: usize,
    answered: impl Iterator<Item = (&'a Ipv4Addr, &'a String)>,
    fences: &BTreeMap<Ipv4Addr, String>,
) -> Answers {
    let mut expected: Answers = answered.map(|(vip, mac)| (*vip, vec![mac.clone()])).collect();
    for (vip, mac) in fences {
        expected.insert(*vip, vec![mac.clone(); asked.div_ceil(BATCH)]);
    }
    expected
}

/// An ARP message that is about the pool's addresses.
struct Arp {
    operation: u16,
    mac: String,
    about: Ipv4Addr,
    to: Ipv4Addr,
}

impl Arp {
    fn read(frame: &[u8]) -> Option<Self> {
        if frame.get(12..14)? != [8, 6] || frame.get(28..30)? != [198, 18] {
            return None;
        }
        let address = |at: usize| {
            let bytes: [u8; 4] = frame.get(at..at + 4)?.try_into().ok()?;
            Some(Ipv4Addr::from(bytes))
        };
        let mac: Vec<_> = frame
            .get(22..28)?
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        Some(Self {
            operation: u16::from_be_bytes(frame.get(20..22)?.try_into().ok()?),
            mac: mac.join(":"),
            about: address(28)?,
            to: address(38)?,
        })
    }
}

/// An ARP request from the client for this address.
fn request(vip: Ipv4Addr) -> Vec<u8> {
    const OWN: [u8; 6] = [2, 0xfe, 0, 0, 0, 0x64];
    let header = [0, 1, 8, 0, 6, 4, 0, 1];
    [
        &[0xff; 6][..],
        &OWN,
        &[8, 6],
        &header,
        &OWN,
        &CLIENT.octets(),
        &[0; 6],
        &vip.octets(),
    ]
    .concat()
}
