//! Random histories of scaling, moves, pauses, reboots and loss.
//!
//! `FERROLB_MODEL_HISTORIES` sets their number, and `FERROLB_MODEL_SEED` repeats one.

use std::collections::BTreeSet;
use std::env;
use std::net::SocketAddr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};

use super::api::PORT;
use super::clients::{Clients, Expectation};
use super::proxy::{GRACE, ROUND};
use super::world::{Power, WATCH_DELAY, World};

const HISTORIES: u64 = 12;
const EVENTS: usize = 16;

/// How long the speakers take to move a VIP from a silent node.
const FAILOVER: Duration = Duration::from_millis(200);

/// New flows avoid a silent node, or an exited pod, within this time.
const DETECTION: Duration = Duration::from_millis(500);

/// A node that returns takes part in searches, and a new proxy steers, within this time.
const RETURN: Duration = Duration::from_secs(3);

/// After the end of a fault, all nodes have their notices again within this time.
const RECOVERY: Duration = Duration::from_secs(5);

/// From the start of a node's kernel to that of its pods. No pause is as long.
const BOOT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
enum Event {
    AddPod(usize),
    RemovePod,
    MakeUnready,
    Move(usize),
    Pause(usize, Duration),
    Resume(usize),
    CutPower(usize, Duration),
    Boot(usize),
    /// The proxy starts, and the kubelet replaces the pods that the node lost.
    StartPrograms(usize),
    RestartProxy(usize),
    Loss(u32, Duration),
    EndLoss,
}

/// How packets reach the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Layer2,
    /// A router prefers one node, and the claims name no owner.
    Bgp,
    /// It spreads the flows over that node and those with pods.
    Multipath,
}

struct History {
    mode: Mode,
    /// From when no fault affects the ways of packets.
    calm: Duration,
    /// Until when each node may get packets.
    involved: Vec<Duration>,
    world: World,
    clients: Clients,
    owner: usize,
    /// Since when the owner has been unable to serve.
    owner_lost: Option<Duration>,
    /// The events that end earlier ones, with their times.
    pending: Vec<(Duration, Event)>,
    /// Until when new flows, and old ones, may go unanswered.
    new_excused: Duration,
    old_excused: Duration,
    /// From when all proxies know which pods are gone.
    agreed: Duration,
    /// From when the last node that booted knows the sessions of all running nodes.
    booted: Duration,
    /// Until when each node must not pause, so that no silence lasts for the grace period.
    recovering: Vec<Duration>,
    log: Vec<(Duration, Event)>,
}

#[test]
fn random_histories_keep_every_flow_and_deliver_nothing_twice() {
    let number = |name| env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let all = 0..number("FERROLB_MODEL_HISTORIES").unwrap_or(HISTORIES);
    for seed in number("FERROLB_MODEL_SEED").map_or(all, |seed| seed..seed + 1) {
        let mut history = History::new(seed);
        history.run(Duration::from_secs(1));
        for _ in 0..EVENTS {
            let event = history.choose();
            history.apply(event);
            let pause = history
                .world
                .random
                .random_range(Duration::ZERO..Duration::from_secs(5));
            history.run(pause);
        }
        while !history.pending.is_empty() {
            history.run(Duration::from_secs(1));
        }
        history.run(RETURN * 2);
        let Clients {
            answered,
            protected,
            direct,
            ..
        } = history.clients;
        assert!(
            protected * 3 > answered && direct > 0,
            "only {protected} of {answered} packets were checked"
        );
    }
}

impl History {
    fn new(seed: u64) -> Self {
        println!("FERROLB_MODEL_SEED={seed}");
        let mut random = StdRng::seed_from_u64(seed);
        let nodes = random.random_range(2..=7);
        let pods = Vec::from_iter((0..3).map(|_| random.random_range(0..nodes)));
        let mode = [Mode::Layer2, Mode::Bgp, Mode::Layer2, Mode::Multipath][seed as usize % 4];
        println!("{mode:?}, pods on {pods:?}");
        let mut world = World::new(nodes, &pods, random);
        if mode == Mode::Layer2 {
            world.set_owner(0);
        }
        // kube-proxy serves until all proxies have rules, so the owner is a holder at first.
        world.run(Duration::from_secs(15));
        Self {
            mode,
            calm: Duration::ZERO,
            involved: vec![Duration::ZERO; nodes],
            world,
            clients: Clients::default(),
            owner: 0,
            owner_lost: None,
            pending: Vec::new(),
            new_excused: Duration::ZERO,
            old_excused: Duration::ZERO,
            agreed: Duration::ZERO,
            booted: Duration::ZERO,
            recovering: vec![Duration::ZERO; nodes],
            log: Vec::new(),
        }
    }

    /// Faults overlap, but one node with a pod stays healthy.
    fn choose(&mut self) -> Event {
        let nodes = 0..self.world.nodes.len();
        let healthy = Vec::from_iter(nodes.filter(|node| self.is_healthy(*node)));
        let (random, pods) = (&mut self.world.random, &self.world.pods);
        let node = *healthy.choose(random).unwrap();
        let is_spare = pods
            .values()
            .any(|pod| pod.is_ready && pod.node != node && healthy.contains(&pod.node));
        let spare_pods = pods
            .values()
            .filter(|pod| pod.is_ready && healthy.contains(&pod.node))
            .count();
        let mut up_to = |most| random.random_range(Duration::from_millis(100)..most);
        let (pause, outage) = (up_to(GRACE - Duration::from_secs(1)), up_to(GRACE * 3));
        match random.random_range(0..16) {
            0..=1 if spare_pods > 1 => Event::RemovePod,
            2..=4 => Event::Move(node),
            5..=7 if is_spare => Event::Pause(node, pause),
            8..=9 if is_spare => Event::CutPower(node, outage),
            10 if is_spare => Event::RestartProxy(node),
            11 if self.world.loss == 0 => Event::Loss(random.random_range(1..=10), outage),
            12 if spare_pods > 1 => Event::MakeUnready,
            _ => Event::AddPod(node),
        }
    }

    fn apply(&mut self, event: Event) {
        let now = self.world.now;
        self.log.push((now, event));
        match event {
            Event::AddPod(node) => self.world.add_pod(node),
            Event::RemovePod => self.change_pod(World::remove_pod),
            Event::MakeUnready => self.change_pod(World::make_unready),
            Event::Move(node) => self.move_to(node),
            Event::Pause(node, length) => {
                self.world.nodes[node].power = Power::Paused;
                self.pending.push((now + length, Event::Resume(node)));
            }
            Event::CutPower(node, length) => {
                self.world.cut_power(node);
                self.clients.forget_node(node);
                self.pending.push((now + length, Event::Boot(node)));
            }
            Event::Resume(node) => self.world.nodes[node].power = Power::On,
            Event::Boot(node) => {
                self.world.nodes[node].power = Power::On;
                self.pending.push((now + BOOT, Event::StartPrograms(node)));
            }
            Event::StartPrograms(node) => {
                self.world.pods.retain(|_, pod| pod.node != node);
                self.world.add_pod(node);
                self.world.start_proxy(node);
                self.booted = now + RETURN;
            }
            Event::RestartProxy(node) => self.world.start_proxy(node),
            Event::Loss(percent, length) => {
                self.world.loss = percent;
                self.pending.push((now + length, Event::EndLoss));
            }
            Event::EndLoss => self.world.loss = 0,
        }
        if now < self.booted {
            self.clients
                .exempt_sessions_of(|node| self.world.nodes[node].power == Power::Paused);
        }
        self.excuse(event);
    }

    fn change_pod(&mut self, change: fn(&mut World, SocketAddr)) {
        let pods = self
            .world
            .pods
            .iter()
            .filter(|(_, pod)| pod.is_ready && self.is_healthy(pod.node));
        let pods = Vec::from_iter(pods.map(|(address, _)| *address));
        let pod = *pods.choose(&mut self.world.random).unwrap();
        change(&mut self.world, pod);
    }

    fn move_to(&mut self, node: usize) {
        self.owner = node;
        if self.mode == Mode::Layer2 {
            self.world.set_owner(node);
        }
    }

    fn entries(&self) -> Vec<usize> {
        let ready = self
            .world
            .pods
            .values()
            .filter(|pod| pod.is_ready && self.mode == Mode::Multipath);
        let nodes = ready.map(|pod| pod.node).filter(|node| self.is_healthy(*node));
        Vec::from_iter(BTreeSet::from_iter(nodes.chain([self.owner])))
    }

    /// The nodes that attract traffic, or have a pod or a flow, or lately did.
    fn involved(&mut self) -> BTreeSet<usize> {
        let World { now, nodes, pods, .. } = &self.world;
        for (number, until) in self.involved.iter_mut().enumerate() {
            let has_flow = nodes[number]
                .machine
                .borrow()
                .netfilter
                .conntrack
                .keys()
                .any(|flow| flow.frontend.port == PORT);
            if has_flow || pods.values().any(|pod| pod.node == number) {
                *until = *now + Duration::from_secs(25);
            } else if number == self.owner {
                *until = (*now + WATCH_DELAY + ROUND * 2).max(*until);
            }
        }
        (0..nodes.len())
            .filter(|node| *now <= self.involved[*node])
            .collect()
    }

    fn excuse(&mut self, event: Event) {
        let is_on =
            |node: usize| self.world.nodes[node].power == Power::On && self.world.nodes[node].proxy.is_some();
        let (new, old) = match event {
            // A node that does not know its new pod yet leaves a flow to kube-proxy, which may choose a dead one.
            Event::AddPod(_) if !(0..self.world.nodes.len()).all(is_on) => {
                (WATCH_DELAY + ROUND, Duration::ZERO)
            }
            Event::AddPod(_) | Event::MakeUnready | Event::Move(_) | Event::RestartProxy(_) => {
                (Duration::ZERO, Duration::ZERO)
            }
            Event::RemovePod | Event::StartPrograms(_) => (WATCH_DELAY + DETECTION, Duration::ZERO),
            Event::Pause(_, length) => (DETECTION, length + RETURN),
            Event::CutPower(..) => (DETECTION, DETECTION),
            Event::Loss(_, length) => (length + DETECTION, length + DETECTION),
            // The node has missed what happened to the others meanwhile.
            Event::Resume(_) if !(0..self.world.nodes.len()).all(is_on) => (DETECTION, DETECTION),
            Event::Resume(_) | Event::Boot(_) | Event::EndLoss => (Duration::ZERO, Duration::ZERO),
        };
        let now = self.world.now;
        self.new_excused = self.new_excused.max(now + new);
        self.old_excused = self.old_excused.max(now + old);
        match event {
            Event::RemovePod | Event::MakeUnready => self.agreed = now + WATCH_DELAY + ROUND,
            Event::AddPod(_) | Event::Move(_) => {}
            _ => self.calm = now + RECOVERY,
        }
        if let Event::Resume(node) | Event::StartPrograms(node) | Event::RestartProxy(node) = event {
            self.recovering[node] = now + RETURN;
        }
    }

    fn run(&mut self, length: Duration) {
        let end = self.world.now + length;
        while self.world.now < end {
            self.world.step();
            let now = self.world.now;
            let due = Vec::from_iter(self.pending.extract_if(.., |(at, _)| *at <= now));
            due.into_iter().for_each(|(_, event)| self.apply(event));
            self.fail_over();
            let expected = Expectation {
                serves_new_flows: now > self.new_excused,
                steers_new_flows: now > self.agreed,
                serves_old_flows: now > self.old_excused,
                involved: Some(self.involved()).filter(|_| now > self.calm && self.pending.is_empty()),
            };
            let entries = self.entries();
            self.clients.step(&mut self.world, &entries, &expected);
            for (_, details) in self.world.nodes.iter().filter_map(|node| node.lease.as_ref()) {
                let is_direct =
                    details.all.is_none() && details.services.is_empty() && details.clients.is_empty();
                assert!(is_direct, "D6: {details:?}");
            }
        }
    }

    fn fail_over(&mut self) {
        let (now, owner) = (self.world.now, &self.world.nodes[self.owner]);
        let is_lost = owner.power != Power::On || owner.proxy.is_none();
        self.owner_lost = is_lost.then(|| self.owner_lost.unwrap_or(now));
        // A node that has booted no longer answers for the VIP, although its proxy does not run yet.
        if self
            .owner_lost
            .is_some_and(|since| now >= since + FAILOVER || owner.power == Power::On)
        {
            let candidates =
                Vec::from_iter((0..self.world.nodes.len()).filter(|node| self.is_healthy(*node)));
            let next = candidates.into_iter().choose(&mut self.world.random).unwrap();
            self.move_to(next);
        }
    }

    fn is_healthy(&self, number: usize) -> bool {
        let node = &self.world.nodes[number];
        node.power == Power::On && node.proxy.is_some() && self.world.now >= self.recovering[number]
    }
}

impl Drop for History {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!(
                "{} nodes, owner {}, at {:?}, after:",
                self.world.nodes.len(),
                self.owner,
                self.world.now
            );
            self.log
                .iter()
                .for_each(|(at, event)| println!("{at:>8.2?} {event:.2?}"));
        }
    }
}
