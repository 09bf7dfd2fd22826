//! Runs the real election and BGP planner on random clusters, and gives their reports to the monitor.

use std::net::IpAddr;

use ferrolb_core::bgp::config::{self, Peer};
use ferrolb_core::bgp::plan::{self, Planner, Speakers};
use ferrolb_core::bgp::routes::Attributes;
use ferrolb_core::k8s::node::{Boot, NodeName};
use ferrolb_core::k8s::selector::{Labels, Requirement, Selector};
use ferrolb_core::k8s::service::{ServiceKey, TrafficPolicy};
use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::{IfIndex, Interface, MacAddress};
use ferrolb_core::ownership::{Config, Diagnoses, Effect, MemberEvent, Ownership, Timing};
use ferrolb_core::placement::cluster_state::{
    Advertisement, ClaimInfo, ClusterState, EndpointState, HolderInfo, NodeInfo,
};
use ferrolb_core::time::{Now, Time, Timestamp};
use ferrolb_crds::convert::claim::ANNOUNCED;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::{Cluster, Unannounced, VIP, owned, reported};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

#[derive(Clone, Debug)]
struct World {
    has_layer2: bool,
    has_bgp: bool,
    is_local: bool,
    /// The nodes that have each property.
    speakers: Vec<NodeName>,
    selected: Vec<NodeName>,
    routed: Vec<NodeName>,
    networked: Vec<NodeName>,
    plugged_in: Vec<NodeName>,
    connected: Vec<NodeName>,
    endpoints: Vec<NodeName>,
}

fn worlds() -> impl Strategy<Value = World> {
    let nodes = |least: usize| prop::sample::subsequence(NAMES.map(NodeName::from).to_vec(), least..=3);
    // A Service without any endpoint is not FerroLB's fault, and gets no condition.
    (any::<[bool; 3]>(), [0, 0, 0, 2, 0, 0, 1].map(nodes)).prop_map(|(flags, sets)| {
        let [has_layer2, has_bgp, is_local] = flags;
        let [
            speakers,
            selected,
            routed,
            networked,
            plugged_in,
            connected,
            endpoints,
        ] = sets;
        World {
            has_layer2,
            has_bgp,
            is_local,
            speakers,
            selected,
            routed,
            networked,
            plugged_in,
            connected,
            endpoints,
        }
    })
}

fn vip() -> IpAddr {
    VIP.parse().unwrap()
}

fn selectors(label: &str) -> Vec<Selector> {
    vec![Selector {
        requirements: vec![Requirement::Exists(label.to_owned())],
    }]
}

impl World {
    fn entries(&self) -> Vec<&'static str> {
        Vec::from_iter(self.has_layer2.then_some("all"))
    }

    fn state(&self) -> ClusterState {
        let service = ServiceKey::new("default", "web");
        let holder = HolderInfo {
            service: service.clone(),
            traffic_policy: if self.is_local {
                TrafficPolicy::Local
            } else {
                TrafficPolicy::Cluster
            },
            advertisements: self.entries().into_iter().map(str::to_owned).collect(),
        };
        let entry = |name: &str| Advertisement {
            name: name.to_owned(),
            node_selectors: selectors("selected"),
            interfaces: Vec::new(),
            preferred_nodes: Vec::new(),
        };
        let claim = ClaimInfo {
            version: 1,
            pool: "home".to_owned(),
            holders: vec![holder],
            detects_conflicts: false,
            status_epoch: 0,
            status_owner: None,
            move_to: None,
        };
        let node = |name: NodeName| {
            let labels = [("selected", &self.selected), ("routed", &self.routed)].into_iter();
            let labels = labels.filter(|(_, nodes)| nodes.contains(&name));
            let info = NodeInfo {
                ready: true,
                network_unavailable: !self.networked.contains(&name),
                labels: labels
                    .map(|(label, _)| (label.to_owned(), String::new()))
                    .collect(),
                ..NodeInfo::default()
            };
            (name, info)
        };
        let hosts = self
            .endpoints
            .iter()
            .map(|node| (node.clone(), EndpointState::Ready));
        ClusterState {
            complete: true,
            are_endpoints_listed: true,
            claims: [(vip(), claim.into())].into(),
            pools: [("home".to_owned(), self.entries().into_iter().map(entry).collect())].into(),
            nodes: NAMES.map(NodeName::from).map(node).into(),
            local_endpoints: [(Family::V4, [(service, hosts.collect())].into())].into(),
            ..ClusterState::default()
        }
    }

    fn start(&self, (host, node): (u8, &NodeName)) -> Ownership {
        let (boot, mut state) = (Boot(1), self.state());
        let mut ownership = Ownership::new(
            Config {
                node: node.clone(),
                boot,
                timing: Timing::default(),
            },
            Time::ZERO,
        );
        state
            .interfaces
            .extend(self.plugged_in.contains(node).then(|| Interface {
                index: IfIndex(2),
                name: "eth0".to_owned(),
                mac: MacAddress([2, 0, 0, 0, 0, host]),
                port_macs: Vec::new(),
                addresses: vec![format!("192.0.2.{host}/24").parse().unwrap()],
                default_routes: Vec::new(),
            }));
        ownership.handle_cluster_state(Time::ZERO, state.into());
        for node in self.speakers.iter().filter(|peer| *peer != node).cloned() {
            ownership.handle_member(Time::ZERO, &MemberEvent::Up { node, boot });
        }
        ownership
    }

    /// Whether a node answers ARP after 12 s, and the diagnosis.
    fn elect(&self) -> (bool, Option<Unannounced>) {
        let mut group = Vec::from_iter((11..).zip(&self.speakers).map(|node| self.start(node)));
        let mut diagnoses = Diagnoses::default();
        for time in (0..12_000).step_by(100).map(Time::from_millis) {
            for (index, from) in self.speakers.iter().enumerate() {
                group[index].handle_timeout(time);
                while let Some(effect) = group[index].poll_effect() {
                    if let Effect::Send { to, message } = effect {
                        group[self.speakers.binary_search(&to).unwrap()].handle_message(
                            time,
                            from,
                            Boot(1),
                            message,
                        );
                    }
                }
            }
            if let Some(reporter) = group.first() {
                diagnoses.update(
                    reporter,
                    Now {
                        time,
                        wall: Timestamp(0),
                    },
                );
            }
        }
        let is_answered = group
            .iter()
            .any(|speaker| !speaker.plan().announcements.is_empty());
        let diagnosis = diagnoses.conditions().next();
        (
            is_answered,
            diagnosis.map(|(_, it)| Unannounced::from_code(&it.reason)),
        )
    }

    /// Whether the cluster has the fault that a reason names.
    fn has_cause(&self, reason: Unannounced) -> bool {
        let layer2 = self.selected.iter().filter(|_| self.has_layer2);
        let selected = layer2.chain(self.routed.iter().filter(|_| self.has_bgp));
        let any_lacks = |nodes: &[NodeName]| selected.clone().any(|node| !nodes.contains(node));
        match reason {
            Unannounced::NoAdvertisement => !self.has_layer2 && !self.has_bgp,
            Unannounced::NoLocalEndpoint => self.is_local && any_lacks(&self.endpoints),
            Unannounced::NoInterface => self.has_layer2 && any_lacks(&self.plugged_in),
            Unannounced::SpeakerDown => {
                any_lacks(&self.speakers) || !self.has_layer2 && any_lacks(&self.connected)
            }
            Unannounced::NodeNotSelected => self.selected.is_empty(),
            Unannounced::NoEligibleNode => self.networked.len() < NAMES.len(),
            Unannounced::NoSpeaker => self.speakers.is_empty(),
            Unannounced::NoBGPSession => {
                self.has_bgp && !self.with_session().any(|node| self.routed.contains(node))
            }
            _ => false,
        }
    }

    fn with_session(&self) -> impl Iterator<Item = &NodeName> {
        self.connected
            .iter()
            .filter(|node| self.has_bgp && self.speakers.contains(node))
    }

    /// Whether the router has a route, and the status of the claim if it has no owner.
    fn route(&self, diagnosis: Option<Unannounced>) -> (bool, Value) {
        let peer = Peer::new("router", [192, 0, 2, 254].into(), 64512, 64513);
        let mut advertisement = config::Advertisement::new("routed");
        advertisement.node_selectors = selectors("routed");
        let mut config = plan::Config::default();
        config.peers.push(peer.clone());
        config.advertisements.push(advertisement);
        config.pools.insert("home".to_owned(), Labels::new());
        let (state, speakers) = (
            self.state(),
            Speakers::from_iter(self.with_session().map(|node| (node.clone(), true))),
        );
        let planner = Planner::new(&config, &state, &speakers);
        let next_hops = [(Family::V4, Attributes::via(peer.address.ip()))].into();
        let has_route = speakers
            .keys()
            .any(|node| !planner.plan(node, &peer, &next_hops).routes.is_empty());
        let reason = match self.has_bgp && !self.has_layer2 {
            true => planner.unannounced(vip()),
            false => diagnosis.map(|layer2| planner.combined_reason(vip(), layer2)),
        };
        (has_route, status(reason.map(Unannounced::as_str)))
    }
}

fn status(reason: Option<&str>) -> Value {
    reason.map_or(json!({}), |reason| reported(ANNOUNCED, "False", reason))
}

fn check(world: &World) {
    let (is_answered, diagnosis) = world.elect();
    let (has_route, unowned) = world.route(diagnosis);
    let mut cluster = Cluster::with_pool(&world.entries(), if is_answered { owned() } else { unowned });
    if world.has_bgp {
        cluster.add_bgp();
        cluster.set_pod(
            "speaker",
            world.with_session().any(|node| world.routed.contains(node)),
        );
    }
    let (writes, is_served) = (cluster.run(15), is_answered || has_route);
    let has_condition = cluster
        .cache
        .services
        .iter()
        .any(|(_, service)| service.announced.is_some());
    assert_eq!(
        (has_condition, cluster.reasons.is_empty()),
        (!is_served, is_served),
        "{writes:?} {world:?}"
    );
    assert!(
        cluster.reasons.iter().all(|reason| world.has_cause(*reason)),
        "{:?}",
        cluster.reasons
    );
    assert!(cluster.run(5).is_empty(), "the condition should be stable");
}

/// Random clusters rarely have both modes, a session and no owner.
#[test]
fn the_condition_is_right_for_any_two_nodes_with_both_modes_and_policy_local() {
    for bits in 0..=u8::MAX {
        let both = || ["n1", "n2"].map(NodeName::from).to_vec();
        let [selected, networked, plugged_in, connected] = [0, 2, 4, 6].map(|first| {
            let nodes = (first..).zip(both()).filter(|(bit, _)| bits & (1 << bit) != 0);
            nodes.map(|(_, node)| node).collect()
        });
        check(&World {
            has_layer2: true,
            has_bgp: true,
            is_local: true,
            speakers: both(),
            selected,
            routed: both(),
            networked,
            plugged_in,
            connected,
            endpoints: vec!["n1".into()],
        });
    }
}

proptest! {
    #[test]
    fn a_service_has_the_condition_exactly_while_no_node_serves_it(world in worlds()) {
        check(&world);
    }
}
