//! Runs the BGP thread of n1, one of two nodes, against scripted routers on loopback.

mod router;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::bgp::config::Advertisement;
use ferrolb_core::bgp::failure::Failure;
use ferrolb_core::bgp::routes::Community;
use ferrolb_core::k8s::service::{ServiceKey, TrafficPolicy};
use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::IfIndex;
use ferrolb_core::placement::cluster_state::{ClaimInfo, EndpointState, HolderInfo, Hosts, NodeInfo};
use ferrolb_runtime::shutdown::{self, ShutdownTrigger};
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::time::{Instant, timeout};

use self::router::{Link, NOTIFICATION, Route, Router, UPDATE, message};
use super::status::Status;
use super::*;
use crate::announcer::answering::{Answered, Answering};
use crate::source::Members;

const OWN: [u8; 4] = [127, 0, 0, 1];
const FLOATING: [u8; 4] = [192, 0, 2, 50];

struct Speaker {
    snapshot: watch::Sender<Arc<Snapshot>>,
    members: watch::Sender<Members>,
    answering: watch::Sender<Answering>,
    statuses: watch::Receiver<Statuses>,
    registry: Registry,
    stop: ShutdownTrigger,
    thread: oneshot::Receiver<()>,
    /// Takes the probe that follows a timeout.
    _probed: TcpListener,
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(30), future)
        .await
        .expect("it happens in time")
}

fn vip(number: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(0xc612_0001 + number)
}

fn mk_claim(traffic_policy: TrafficPolicy) -> Arc<ClaimInfo> {
    Arc::new(ClaimInfo {
        version: 1,
        pool: "routed".to_owned(),
        holders: vec![HolderInfo {
            service: ServiceKey::new("default", "web"),
            traffic_policy,
            advertisements: Vec::new(),
        }],
        detects_conflicts: false,
        status_epoch: 0,
        status_owner: None,
        move_to: None,
    })
}

/// The Service's only endpoint is on n1.
fn mk_snapshot(routers: &[&Router], vips: u32) -> Snapshot {
    let mut snapshot = Snapshot::default();
    snapshot.config.advertisements.push(Advertisement::new("all"));
    snapshot.config.pools.insert("routed".to_owned(), BTreeMap::new());
    snapshot
        .config
        .peers
        .extend(routers.iter().map(|router| router.peer.clone()));
    let (cluster, claim) = (&mut snapshot.cluster, mk_claim(TrafficPolicy::Cluster));
    cluster.are_endpoints_listed = true;
    cluster.nodes = ["n1", "n2"].map(|name| (name.into(), NodeInfo::default())).into();
    cluster.claims = (0..vips)
        .map(|number| (vip(number).into(), Arc::clone(&claim)))
        .collect();
    let hosts = Hosts::from([("n1".into(), EndpointState::Ready)]);
    let services = BTreeMap::from([(ServiceKey::new("default", "web"), hosts)]);
    cluster.local_endpoints.insert(Family::V4, services);
    snapshot
}

impl Speaker {
    /// A speaker that has not synced with the others.
    async fn unsynced(initial: Snapshot) -> Self {
        let (snapshot, members) = (watch::Sender::default(), watch::Sender::default());
        let (answering, statuses) = (watch::Sender::default(), watch::Sender::default());
        let (stop, stopping) = shutdown::channel();
        let probed = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let inputs = Inputs {
            node: "n1".into(),
            snapshot: snapshot.subscribe(),
            members: members.subscribe(),
            interfaces: watch::channel(Some(Arc::default())).1,
            answering: answering.subscribe(),
            steered_services: watch::channel(Arc::default()).1,
            routing: watch::Sender::default(),
            stopping,
            probe_port: probed.local_addr().unwrap().port(),
        };
        let mut registry = Registry::default();
        let speaker = Self {
            statuses: statuses.subscribe(),
            thread: start(inputs, statuses, BgpMetrics::register(&mut registry)).unwrap(),
            snapshot,
            members,
            answering,
            registry,
            stop,
            _probed: probed,
        };
        speaker.edit(|snapshot| *snapshot = initial);
        speaker
    }

    async fn new(initial: Snapshot) -> Self {
        let speaker = Self::unsynced(initial).await;
        speaker.sync();
        speaker
    }

    fn sync(&self) {
        self.members
            .send_modify(|members| members.speakers = [("n1".into(), true), ("n2".into(), true)].into());
    }

    /// Changes the snapshot. Every peer selects this node, and the Secret is empty.
    fn edit(&self, edit: impl FnOnce(&mut Snapshot)) {
        let mut snapshot = Snapshot::clone(&self.snapshot.borrow());
        edit(&mut snapshot);
        snapshot.targets.clear();
        for peer in snapshot.config.peers.clone() {
            let key = peer.password_key.clone();
            let credentials = key.map_or(Credentials::Known(None), Credentials::Missing);
            snapshot
                .targets
                .insert(peer.name.clone(), Target { peer, credentials });
        }
        self.snapshot.send_replace(Arc::new(snapshot));
    }

    fn answer_for(&self, address: [u8; 4]) {
        let answered = Answered {
            epoch: 1,
            interfaces: [IfIndex(2)].into_iter().collect(),
        };
        self.answering.send_replace([(address.into(), answered)].into());
    }

    async fn status(&self, peer: &str, is_met: impl Fn(&Status) -> bool) -> Status {
        let mut statuses = self.statuses.clone();
        let found = within(statuses.wait_for(|all| all.get(peer).is_some_and(&is_met))).await;
        found.unwrap()[peer].clone()
    }

    async fn fails_with(&self, peer: &str, reason: &str) -> Status {
        self.status(peer, |status| {
            status.failure.as_ref().is_some_and(|it| it.reason() == reason)
        })
        .await
    }

    fn metrics(&self) -> String {
        let mut text = String::new();
        encode(&mut text, &self.registry).unwrap();
        text
    }
}

impl Drop for Speaker {
    fn drop(&mut self) {
        self.stop.request();
    }
}

fn uses(link: &Link, next_hop: [u8; 4], metric: Option<u32>) -> bool {
    let mut routes = link.routes.values();
    !link.routes.is_empty() && routes.all(|route| (route.next_hop, route.metric) == (next_hop, metric))
}

#[tokio::test]
async fn sends_ten_thousand_routes() {
    let router = Router::new("router").await;
    let speaker = Speaker::new(mk_snapshot(&[&router], 10_000)).await;
    let mut link = router.establish(0).await;
    link.until(|link| link.has_end_of_rib).await;
    assert_eq!(link.routes.len(), 10_000);
    assert!(uses(&link, OWN, None));
    assert_eq!(
        speaker.status("router", |status| status.is_synced).await.routes,
        10_000
    );
    assert!(speaker.metrics().contains("bgp_session_up{peer=\"router\"} 1"));
}

#[tokio::test]
async fn connects_only_once_the_state_is_complete() {
    let router = Router::new("router").await;
    let speaker = Speaker::unsynced(mk_snapshot(&[&router], 1)).await;
    let connects = async || timeout(Duration::from_millis(200), router.accept()).await.is_ok();
    assert!(!connects().await, "the other speakers are unknown");
    speaker.edit(|snapshot| snapshot.cluster.are_endpoints_listed = false);
    speaker.sync();
    assert!(!connects().await, "the endpoints are unknown");
    speaker.edit(|snapshot| snapshot.cluster.are_endpoints_listed = true);
    router.establish(0).await.until(|link| link.has_end_of_rib).await;
}

#[tokio::test]
async fn only_a_change_of_its_own_settings_ends_a_session() {
    let router = Router::new("router").await;
    let speaker = Speaker::new(mk_snapshot(&[&router], 2)).await;
    let mut link = router.establish(0).await;
    link.until(|link| link.has_end_of_rib).await;
    speaker.members.send_modify(|members| members.metric = Some(7));
    link.until(|link| uses(link, OWN, Some(7))).await;
    speaker.edit(|snapshot| snapshot.config.peers[0].next_hops = [FLOATING.into()].into());
    link.until(|link| uses(link, OWN, Some(100))).await;
    speaker.answer_for(FLOATING);
    link.until(|link| uses(link, FLOATING, None)).await;
    speaker.edit(|snapshot| snapshot.config.advertisements.clear());
    link.until(|link| link.routes.is_empty()).await;

    speaker.edit(|snapshot| snapshot.config.peers[0].hold_time = Duration::from_secs(30));
    assert_eq!(link.ended().await, Some([6, 6]));
    let mut link = router.establish(0).await;
    link.until(|link| link.has_end_of_rib).await;
    speaker.edit(|snapshot| snapshot.config.peers.clear());
    assert_eq!(link.ended().await, Some([6, 3]));
    within(speaker.statuses.clone().wait_for(BTreeMap::is_empty))
        .await
        .unwrap();
    assert!(!speaker.metrics().contains("router"));
}

#[tokio::test]
async fn shutdown_leaves_the_router_its_routes_as_a_last_resort() {
    let mut router = Router::new("router").await;
    router.peer.next_hops.insert(FLOATING.into());
    let snapshot = mk_snapshot(&[&router], 2);
    let mut speaker = Speaker::new(snapshot).await;
    speaker.answer_for(FLOATING);
    let mut link = router.establish(0).await;
    link.until(|link| link.routes.len() == 2 && uses(link, FLOATING, None))
        .await;
    speaker.stop.request();
    assert_eq!(link.ended().await, None);
    let kept = Route {
        next_hop: OWN,
        metric: Some(100),
        community: None,
        is_incomplete: true,
    };
    assert_eq!(link.routes, BTreeMap::from([(vip(0), kept), (vip(1), kept)]));
    within(&mut speaker.thread).await.unwrap();
}

#[tokio::test]
async fn an_unhealthy_node_advertises_while_the_healthy_one_has_no_session() {
    let router = Router::new("router").await;
    let speaker = Speaker::new(mk_snapshot(&[&router], 1)).await;
    let mut link = router.establish(0).await;
    link.until(|link| link.routes.len() == 1).await;
    speaker
        .members
        .send_modify(|members| _ = members.speakers.insert("n1".into(), false));
    link.until(|link| link.routes.is_empty()).await;
    speaker
        .members
        .send_modify(|members| members.without_session.push("n2".into()));
    link.until(|link| link.routes.len() == 1).await;
}

#[tokio::test]
async fn names_each_failure_and_recovers() {
    let router = Router::new("router").await;
    let speaker = Speaker::new(mk_snapshot(&[&router], 1)).await;
    drop(router.accept().await);
    speaker.fails_with("router", "ConnectionRefused").await;
    let mut link = router.accept().await;
    link.send(&message(NOTIFICATION, &[2, 2])).await;
    speaker.fails_with("router", "WrongLocalASN").await;
    let mut link = router.establish(0).await;
    link.until(|link| link.has_end_of_rib).await;
    drop(link);
    speaker.fails_with("router", "ConnectionLost").await;

    let _link = router.establish(0).await;
    speaker.status("router", |status| status.is_synced).await;
    speaker.edit(|snapshot| {
        let vip: IpAddr = "2001:db8::1".parse().unwrap();
        snapshot
            .cluster
            .claims
            .insert(vip, mk_claim(TrafficPolicy::Cluster));
    });
    assert_eq!(
        speaker.fails_with("router", "NoNextHop").await.families,
        [Family::V4]
    );
    speaker.edit(|snapshot| snapshot.config.peers[0].password_key = Some("absent".to_owned()));
    assert!(
        speaker
            .fails_with("router", "PasswordMissing")
            .await
            .is_established()
    );
    speaker.edit(|snapshot| {
        snapshot.config.peers[0].password_key = None;
        snapshot.cluster.claims.retain(|vip, _| vip.is_ipv4());
    });
    let is_recovered = |status: &Status| status.is_established() && status.failure.is_none();
    speaker.status("router", is_recovered).await;
    let counter = "bgp_session_failures_total{peer=\"router\",reason=\"WrongLocalASN\"} 1";
    assert!(speaker.metrics().contains(counter));
}

#[tokio::test]
async fn reports_too_many_communities_while_they_last() {
    let router = Router::new("router").await;
    let mut snapshot = mk_snapshot(&[&router], 1);
    snapshot.config.advertisements[0].communities = (0..331).map(Community::Standard).collect();
    let speaker = Speaker::new(snapshot).await;
    let _link = router.establish(0).await;
    let status = speaker.fails_with("router", "TooManyCommunities").await;
    assert_eq!((status.is_established(), status.routes), (true, 0));
    speaker.edit(|snapshot| snapshot.config.advertisements[0].communities.clear());
    let is_recovered = |status: &Status| status.routes == 1 && status.failure.is_none();
    speaker.status("router", is_recovered).await;
}

#[tokio::test]
async fn a_router_that_stops_reading_delays_no_other_and_gets_no_backlog() {
    const CHANGES: u32 = 30;
    let (healthy, stalled) = (Router::new("healthy").await, Router::new("stalled").await);
    let speaker = Speaker::new(mk_snapshot(&[&healthy, &stalled], 10_000)).await;
    let (mut healthy, mut stalled) = (healthy.establish(0).await, stalled.establish(0).await);
    let has = |link: &Link, change: u32| {
        link.routes
            .get(&vip(9_999))
            .is_some_and(|it| it.community == Some(change))
    };
    for change in 1..=CHANGES {
        let communities = [Community::Standard(change)].into();
        speaker.edit(|snapshot| snapshot.config.advertisements[0].communities = communities);
        healthy.until(|link| has(link, change)).await;
    }
    stalled.until(|link| has(link, CHANGES)).await;
    assert_eq!(stalled.routes, healthy.routes);
    assert!(
        stalled.bytes < healthy.bytes / 2,
        "{} of {} bytes",
        stalled.bytes,
        healthy.bytes
    );
}

/// Sends an endless table.
async fn flood(router: &Router, sent: &Cell<usize>) {
    let attributes = [
        0, 0, 0, 18, 64, 1, 1, 0, 64, 2, 4, 2, 1, 252, 0, 64, 3, 4, 10, 0, 0, 1,
    ];
    let prefixes = (0..=255).flat_map(|third| [24, 10, 1, third]);
    let updates = message(UPDATE, &Vec::from_iter(attributes.into_iter().chain(prefixes))).repeat(64);
    let mut link = router.establish(0).await;
    loop {
        link.stream
            .write_all(&updates)
            .await
            .expect("the session stays up");
        sent.set(sent.get() + updates.len());
    }
}

/// Ends every session with these bytes, or by closing it.
async fn disrupt(router: &Router, bytes: &[u8], sessions: &Cell<usize>) {
    loop {
        let mut link = router.establish(0).await;
        sessions.set(sessions.get() + 1);
        if !bytes.is_empty() {
            link.send(bytes).await;
            link.ended().await;
        }
    }
}

#[tokio::test]
async fn keepalives_continue_beside_a_full_table_garbage_and_a_flapping_router() {
    let routers =
        futures::future::join_all(["healthy", "full", "garbage", "flapping"].map(Router::new)).await;
    let speaker = Speaker::new(mk_snapshot(&Vec::from_iter(&routers), 1_000)).await;
    let (flooded, garbled, flaps) = (Cell::new(0), Cell::new(0), Cell::new(0));
    let began = Instant::now();
    let healthy = async {
        let mut link = routers[0].establish(3).await;
        for count in 2..=5 {
            let next = timeout(
                Duration::from_secs(3),
                link.until(|link| link.keepalives >= count),
            );
            next.await.expect("a keepalive within the hold time");
        }
        let statuses = speaker.statuses.borrow().clone();
        ["healthy", "full", "garbage"].map(|peer| statuses[peer].failure.as_ref().map(Failure::reason))
    };
    let reasons = tokio::select! {
        reasons = healthy => reasons,
        () = flood(&routers[1], &flooded) => unreachable!(),
        () = disrupt(&routers[2], &[0x55; 100], &garbled) => unreachable!(),
        () = disrupt(&routers[3], &[], &flaps) => unreachable!(),
    };
    assert_eq!(reasons, [None, None, Some("ProtocolError")]);
    // The router's own send buffer holds up to 4 MB.
    let budget = (began.elapsed().as_secs_f64() + 1.0) * 8.2e6;
    assert!(
        (1e6..budget).contains(&(flooded.get() as f64)),
        "{flooded:?} bytes"
    );
    for sessions in [garbled.get(), flaps.get()] {
        assert!((2..12).contains(&sessions), "{sessions} sessions");
    }
}
