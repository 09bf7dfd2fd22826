//! Several proxies in virtual time, with a pod of the Service `shop/web` on each of the first three nodes.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::{Details, FamilyDetails, FamilyReport, Step, StepDown, lease_name};
use ferrolb_runtime::index::{Change, ObjectKey};
use ipnet::IpNet;
use prometheus_client::registry::Registry;
use serde_json::{Value, from_value, json};

use super::fake::{CLIENT, Fake, Machine};
use crate::cluster::{Cluster, Event, view};
use crate::datapath::Metrics;
use crate::datapath::{Config, Datapath};
use crate::health::TICK;
use crate::health::peers::{Liveness, Replies, heartbeat_timeout};
use crate::steering::peers::Peers;
use crate::steering::{Heartbeat, Interface, Permit};

const ROUND: Duration = Duration::from_millis(50);
pub(super) const GRACE: Duration = Duration::from_secs(5);

pub(super) struct Lan {
    now: Duration,
    cluster: Cluster,
    pub(super) nodes: Vec<Node>,
    /// The Service's UID.
    pub(super) uid: &'static str,
    /// Each change of the step that the first node gives [`CLIENT`].
    pub(super) steps: Vec<Step>,
}

pub(super) struct Node {
    machine: Rc<RefCell<Machine>>,
    /// `None` for the oldest released proxy, whose rules only answer liveness probes.
    proxy: Option<Datapath<Fake>>,
    liveness: BTreeMap<IpAddr, Liveness>,
    peers: Peers,
    pub(super) is_silent: bool,
    /// It refuses liveness probes.
    pub(super) lacks_rules: bool,
    /// Its proxy hangs, and its rules answer heartbeats.
    pub(super) is_hung: bool,
    /// Its rules steer no new flows.
    pub(super) is_expired: bool,
    /// Its Lease is that of a proxy without flow tables.
    pub(super) is_older: bool,
    needs_sync: bool,
}

pub(super) fn address(node: usize) -> IpAddr {
    [10, 0, 0, node as u8 + 1].into()
}

pub(super) fn interface(index: u32, address: IpAddr) -> Interface {
    Interface {
        name: format!("eth{index}"),
        index,
        has_carrier: true,
        addresses: vec![IpNet::new(address, 24).unwrap()],
    }
}

fn name(node: usize) -> String {
    format!("n{node}")
}

fn list<V>(objects: impl IntoIterator<Item = (ObjectKey, V)>) -> Change<V> {
    Change::Reset {
        objects: objects.into_iter().collect(),
        unreadable: [].into(),
    }
}

impl Lan {
    /// The proxies have not run yet.
    pub(super) fn new(nodes: usize) -> Self {
        let mut lan = Self {
            now: Duration::ZERO,
            cluster: Cluster::default(),
            nodes: Vec::new(),
            uid: "1",
            steps: Vec::new(),
        };
        lan.absorb(Event::Report(list([])));
        lan.absorb(Event::Node(list([])));
        (0..nodes).for_each(|_| lan.add_node());
        lan.set_service("10.0.0.200", &json!({}), "Cluster");
        lan.set_pods(&Vec::from_iter(0..nodes.min(3)), &Value::Null);
        lan
    }

    /// The Service is on the direct path.
    pub(super) fn steady(nodes: usize) -> Self {
        let mut lan = Self::new(nodes);
        lan.run(5);
        assert_eq!(lan.steps, [Step::Direct]);
        lan
    }

    pub(super) fn add_node(&mut self) {
        let number = self.nodes.len();
        let node = json!({
            "metadata": {"creationTimestamp": format!("2026-01-01T00:{:02}:{:02}Z", number / 60, number % 60)},
            "status": {"addresses": [{"type": "InternalIP", "address": address(number)}]},
        });
        let node = view::node(from_value(node).unwrap());
        self.absorb(Event::Node(Change::Apply(ObjectKey::cluster(name(number)), node)));
        self.nodes.push(Node {
            machine: Rc::default(),
            proxy: None,
            liveness: BTreeMap::new(),
            peers: Peers::new(),
            is_silent: false,
            lacks_rules: false,
            is_hung: false,
            is_expired: false,
            is_older: false,
            needs_sync: true,
        });
        self.machine(number).network.interfaces = vec![interface(0, address(number))];
        self.restart(number);
    }

    pub(super) fn set_service(&mut self, vip: &str, annotations: &Value, policy: &str) {
        let key = || ObjectKey::namespaced("shop", "web");
        let claim = json!({"metadata": {"name": vip}, "spec": {"address": vip, "state": "Held", "holders": [
            {"namespace": "shop", "name": "web", "uid": self.uid, "ports": [{"protocol": "TCP", "port": 80}, {"protocol": "TCP", "port": 443}]},
        ]}});
        let service = json!({
            "metadata": {"uid": self.uid, "annotations": annotations},
            "spec": {"ports": [{"name": "a", "port": 80}, {"name": "b", "port": 443}], "externalTrafficPolicy": policy},
        });
        self.absorb(Event::Claim(list([(
            key(),
            view::holders(from_value(claim).unwrap()),
        )])));
        self.absorb(Event::Service(list([(
            key(),
            view::service(from_value(service).unwrap()),
        )])));
    }

    pub(super) fn set_pods(&mut self, nodes: &[usize], hints: &Value) {
        let pod = |node: &usize| json!({"addresses": [format!("10.2.0.{node}")], "nodeName": name(*node), "hints": hints});
        let slice = json!({
            "metadata": {"namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv4", "ports": [{"name": "a", "port": 8080}, {"name": "b", "port": 8443}],
            "endpoints": Vec::from_iter(nodes.iter().map(pod)),
        });
        let slice = view::slice(from_value(slice).unwrap());
        self.absorb(Event::Slice(list([(
            ObjectKey::namespaced("shop", "web"),
            slice,
        )])));
    }

    pub(super) fn restart(&mut self, number: usize) {
        let config = Config {
            node: name(number),
            probe_port: 7978,
            masquerade_mark: 0x4000,
            grace: GRACE,
            heartbeat_timeout: heartbeat_timeout(ROUND),
        };
        let node = &mut self.nodes[number];
        let (backend, metrics) = (
            Fake(Rc::clone(&node.machine)),
            Metrics::register(&mut Registry::default()),
        );
        node.proxy = Some(Datapath::new(Family::V4, config, backend, metrics, self.now));
        node.liveness.clear();
    }

    pub(super) fn downgrade(&mut self, number: usize) {
        self.nodes[number].proxy = None;
        self.publish(number, None);
    }

    pub(super) fn machine(&self, number: usize) -> RefMut<'_, Machine> {
        self.nodes[number].machine.borrow_mut()
    }

    pub(super) fn report(&self, number: usize) -> (FamilyReport, FamilyDetails) {
        self.nodes[number].proxy.as_ref().unwrap().report().unwrap()
    }

    /// What the first node reports about the Service.
    pub(super) fn step_down(&self) -> Option<StepDown> {
        self.report(0).1.step_down("shop/web").cloned()
    }

    pub(super) fn run(&mut self, seconds: u32) {
        self.run_for(Duration::from_secs(seconds.into()));
    }

    pub(super) fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.now += ROUND;
            (0..self.nodes.len()).for_each(|number| self.round(number));
            if self.nodes[0]
                .proxy
                .as_ref()
                .is_some_and(|proxy| proxy.report().is_some())
            {
                let step = self.machine(0).step(CLIENT.into());
                self.steps.push(step);
                self.steps.dedup();
            }
        }
    }

    fn round(&mut self, number: usize) {
        let select = |has: fn(&Node) -> bool| {
            Vec::from_iter(
                (0..self.nodes.len())
                    .filter(|node| has(&self.nodes[*node]))
                    .map(address),
            )
        };
        let (silent, refusing) = (select(|node| node.is_silent), select(|node| node.lacks_rules));
        let (hung, expired) = (select(|node| node.is_hung), select(|node| node.is_expired));
        self.machine(number).now = self.now;
        let node = &mut self.nodes[number];
        let Some(proxy) = node.proxy.as_mut().filter(|_| !node.is_hung) else {
            return;
        };
        if self.now.as_millis().is_multiple_of(TICK.as_millis()) {
            node.needs_sync |= proxy.tick(&self.cluster, self.now);
            let targets = proxy.peers(&self.cluster);
            node.liveness
                .retain(|peer, _| targets.iter().any(|(target, _)| target == peer));
            for (peer, target) in targets {
                node.liveness
                    .entry(peer)
                    .or_insert(Liveness::new(ROUND, GRACE, target.had_rules));
            }
        }
        let mut peers = Peers::new();
        for (peer, liveness) in &mut node.liveness {
            let is_refused = refusing.contains(peer);
            let answers = !node.is_silent && !silent.contains(peer) && !is_refused;
            let is_permitted =
                |permit: &Permit| answers && (*permit != Permit::New || !expired.contains(peer));
            let replies = Replies {
                permits: Permit::ALL.into_iter().filter(is_permitted).collect(),
                is_refused,
                is_standby: answers && hung.contains(peer),
            };
            liveness.record(&replies, true);
            peers.extend(liveness.state().map(|state| (*peer, state)));
        }
        if std::mem::take(&mut node.needs_sync) || peers != node.peers {
            node.peers.clone_from(&peers);
            proxy.sync(&self.cluster, peers, self.now);
            if let Some((report, mut details)) = proxy.report() {
                details.has_flow_tables &= !node.is_older;
                details.retained.take_if(|_| node.is_older);
                let details = Details::new(details, FamilyDetails::default());
                self.publish(number, Some(view::Report::new(details, [&report])));
            }
        }
    }

    fn publish(&mut self, number: usize, report: Option<view::Report>) {
        let key = ObjectKey::namespaced("ferrolb-system", lease_name(&name(number)));
        self.absorb(Event::Report(Change::Apply(key, report)));
    }

    /// As if every proxy had restarted and could list nothing.
    pub(super) fn forget_cluster(&mut self) {
        self.cluster = Cluster::default();
        (0..self.nodes.len()).for_each(|number| self.restart(number));
    }

    pub(super) fn heartbeat(&self, number: usize) -> Heartbeat {
        let proxy = self.nodes[number].proxy.as_ref().unwrap();
        proxy.heartbeat(&self.cluster).unwrap().1
    }

    pub(super) fn absorb(&mut self, event: Event) {
        let has_changed = self.cluster.absorb(event);
        self.nodes
            .iter_mut()
            .for_each(|node| node.needs_sync |= has_changed);
    }
}
