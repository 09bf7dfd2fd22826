//! `ferrolb-speaker control-plane`: announces a VIP for the Kubernetes API server, without using the API.
//!
//! It is the speaker with another `Source`. The VIPs come from flags, the nodes from gossip, and the node's health
//! from its own API server. nftables rules deliver the traffic in place of kube-proxy.
//!
//! For example, n1 owns the VIP and translates it to its own address. When its API server shuts down, the next poll
//! of `/readyz` fails. n1 holds new connections back while the requests in flight finish, and then hands the VIP to
//! a healthy peer, which receives the clients' retransmitted SYNs.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `policy` | Every failover decision, without I/O |
//! | `readyz` | Checking the local API server |
//! | `vip` | One VIP in the kernel, which connects the modules below |
//! | `links` | The interfaces and node address for each VIP |
//! | `firewall`, `listeners` | What other programs on the node require of the rules |
//! | `rules`, `nftables` | Delivery |
//! | `status` | Faults, logs and metrics |

mod args;
mod firewall;
mod links;
mod listeners;
mod nftables;
mod policy;
mod readyz;
mod rules;
mod status;
mod vip;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::time::Time;
use ferrolb_crds::control_plane::{Fault, by_family};
use ferrolb_runtime::readiness::{Guard, Readiness};
use ferrolb_runtime::{clock, latest, logging};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use tokio::sync::watch;
use tokio::time::sleep;

pub use self::args::Args;
use self::policy::{ElectionInput, Policy};
use self::readyz::{Checker, Outcome};
use self::status::{Faults, Status};
use self::vip::Vip;
use crate::app;
use crate::observations::{Observations, Rejection};
use crate::source::{ApiState, Members, Reports, Role, Source, SourcePorts};

/// The first argument that selects this program.
pub const COMMAND: &str = "control-plane";

/// How long a key mismatch is reported after the last datagram. A peer without members sends several a second.
const MISMATCH_TTL: Duration = Duration::from_secs(10);

/// The longest time between updates, which also retry rejected rules.
const TICK: Duration = Duration::from_millis(500);

/// Runs until shutdown is requested and the VIPs are handed over.
///
/// # Errors
/// If startup or a vital task fails. The message tells the operator what to fix.
pub fn run(args: Args) -> anyhow::Result<()> {
    logging::init(&args.log)?;
    let settings = args.settings()?;
    let node = settings.node.clone();
    app::run_source(settings, async { ControlPlane::open(args, node) })
}

/// The control plane VIPs as the source of cluster state.
struct ControlPlane {
    args: Args,
    node: NodeName,
    vips: BTreeMap<IpAddr, Vip>,
    checker: Checker,
}

/// The event loop, which runs on the API thread.
struct Driver {
    args: Args,
    /// The channels to and from the protocol thread, which runs the election.
    ports: SourcePorts,
    members: watch::Receiver<Members>,
    vips: BTreeMap<IpAddr, Vip>,
    policy: Policy,
    status: Status,
    /// Ready while this node could deliver the VIP's traffic.
    delivery: Guard,
    /// The addresses of the local API server, for the checker.
    api_server: watch::Sender<Vec<SocketAddr>>,
    /// Set while the API server refuses `/readyz`, so that its health is only inferred. Holds the refusal.
    unverified: Option<String>,
    /// The last sender of gossip with another key, and when to forget it.
    key_mismatch: Option<(IpAddr, Time)>,
    /// The last input that was sent to the election.
    published: Option<ElectionInput>,
}

impl ControlPlane {
    fn open(args: Args, node: NodeName) -> anyhow::Result<Self> {
        let addresses = by_family(&args.addresses).context("--address")?;
        let mut vips = BTreeMap::new();
        for &address in addresses.values() {
            vips.insert(address, Vip::open(address, &args.ports())?);
        }
        Ok(Self {
            checker: Checker::new(addresses.into_values().collect(), args.token_file.clone())?,
            args,
            node,
            vips,
        })
    }
}

impl Source for ControlPlane {
    const ROLE: Role = Role::ControlPlane;

    fn start(
        self,
        ports: SourcePorts,
        readiness: &Readiness,
        registry: &mut Registry,
    ) -> BoxFuture<'static, ()> {
        let driver = Driver {
            policy: Policy::new(self.node, &self.args, now()),
            members: ports.members.subscribe(),
            unverified: None,
            args: self.args,
            ports,
            vips: self.vips,
            status: Status::register(registry),
            delivery: readiness.guard("delivery of the control plane VIP"),
            api_server: watch::Sender::default(),
            key_mismatch: None,
            published: None,
        };
        Box::pin(driver.run(self.checker))
    }
}

impl Driver {
    async fn run(mut self, checker: Checker) {
        let mut outcomes = checker.follow(self.api_server.subscribe());
        loop {
            self.update(now());
            let wait = self
                .policy
                .poll_timeout()
                .map_or(TICK, |at| at.saturating_since(now()).min(TICK));
            let ports = &mut self.ports;
            tokio::select! {
                () = ports.finish.requested() => return,
                () = ports.stopping.requested(), if !self.policy.is_stopping() => self.policy.stop(),
                () = latest::changed(&mut ports.answering) => {}
                () = latest::changed(&mut ports.interfaces) => {}
                () = latest::changed(&mut self.members) => {}
                Some(outcome) = outcomes.next() => self.on_outcome(outcome),
                reports = ports.reports.take() => self.on_reports(reports),
                observations = ports.observations.take() => self.on_observations(observations),
                Some(ask) = ports.state_requests.recv() => {
                    // The HTTP client may have disconnected.
                    let _gone = ask.send(self.status.state());
                }
                () = sleep(wait) => {}
            }
        }
    }

    /// Handles the result of a poll of `/readyz`.
    fn on_outcome(&mut self, outcome: Outcome) {
        // A poll that opened a new connection has also learned which VIPs the API server's certificate lacks, and on
        // which node addresses it refuses connections.
        if let Some(server) = outcome.server {
            self.vips.values_mut().for_each(|vip| vip.set_server(&server));
        }
        self.unverified = outcome.unverified;
        self.policy.record(now(), outcome.check);
        self.status.set_last_error(outcome.error);
    }

    /// Takes the address conflicts from the election's status of each VIP. There is no claim to write the rest to.
    fn on_reports(&mut self, reports: Reports) {
        for (address, desired) in reports {
            if let Some(vip) = self.vips.get_mut(&address) {
                vip.set_conflicting_host(desired.and_then(|desired| desired.conflicting_host));
            }
        }
    }

    /// Learns the peers that gossip has found, and the senders whose key differs.
    fn on_observations(&mut self, observations: Observations) {
        let Observations { sample, rejected, .. } = observations;
        self.policy
            .add_peers(sample.into_iter().flat_map(|sample| sample.members));
        // Keep one sender until it expires, so that several senders do not make the fault alternate.
        if self.key_mismatch.is_none_or(|(_, until)| until <= now()) {
            let mismatch = rejected.into_iter().find(|(_, why)| *why == Rejection::Key);
            self.key_mismatch = mismatch.map(|(sender, _)| (sender, now() + MISMATCH_TTL));
        }
    }

    /// Brings the rules, the election's inputs and the status up to date, in that order.
    fn update(&mut self, now: Time) {
        let answering = self.ports.answering.borrow_and_update().clone();
        let plan = Arc::clone(&self.ports.plan.borrow());
        let mut faults = self.update_links();
        let members = self.members.borrow_and_update().clone();
        let mut observed = BTreeMap::new();
        for (address, vip) in &mut self.vips {
            // A planned announcement counts only once the announcer answers for it.
            let announcement = if answering.contains_key(address) {
                plan.announcements.get(address)
            } else {
                None
            };
            observed.insert(*address, vip.observe(now, &self.args, announcement));
        }
        // The policy turns what this node observes about each VIP into how its packets are treated.
        let handlings = self.policy.update(now, &members, observed);
        // Write each VIP's nftables rules. Both maps are keyed by VIP, so their values line up.
        for (vip, handling) in self.vips.values_mut().zip(handlings.values()) {
            faults.extend(vip.deliver(self.args.ports(), handling));
        }
        if let Some((sender, _)) = self.key_mismatch {
            faults.insert((Fault::GossipKeyMismatch, sender.to_string()));
        }
        if let Some(refusal) = &self.unverified {
            faults.insert((Fault::ReadinessUnknown, refusal.clone()));
        }
        self.publish(now, &faults);
        let owned = handlings
            .iter()
            .map(|(address, handling)| (*address, handling.is_owner));
        self.status.update(owned, self.policy.is_healthy(), faults);
    }

    /// Finds each VIP's link and node address, and points the checker at those addresses. Returns the links' faults.
    fn update_links(&mut self) -> Faults {
        let Some(interfaces) = self.ports.interfaces.borrow_and_update().clone() else {
            return Faults::new();
        };
        let mut faults = Faults::new();
        for vip in self.vips.values_mut() {
            faults.extend(vip.set_interfaces(&self.args.interfaces, &interfaces));
        }
        let own = self.vips.values().filter_map(Vip::node_address);
        let own: Vec<_> = own
            .map(|own| SocketAddr::new(own, self.args.api_server_port))
            .collect();
        // Without a link the checks continue at the last addresses, so that the node is healthy when the link returns.
        if !own.is_empty() {
            self.api_server.send_replace(own);
        }
        faults
    }

    /// Updates readiness, and sends the election its input if that has changed.
    fn publish(&mut self, now: Time, faults: &Faults) {
        let has = |wanted: Fault| faults.iter().any(|(fault, _)| *fault == wanted);
        let has_failed = has(Fault::DeliveryFailed);
        if has_failed {
            self.delivery.missing(Fault::DeliveryFailed.message());
        } else if has(Fault::PortNotMapped) {
            self.delivery.missing(Fault::PortNotMapped.message());
        } else if self.vips.values().all(|vip| vip.node_address().is_none()) {
            self.delivery.missing(Fault::NoInterface.message());
        } else if has(Fault::AddressOffLink) && self.args.interfaces.is_empty() {
            // The VIP is outside the node's subnets, and no interface was named for it, so it is probably mistyped.
            // Staying unready stops a rolling update before it reaches every node.
            self.delivery.missing(Fault::AddressOffLink.message());
        } else {
            self.delivery.ready();
        }
        let has_rules = !has_failed;
        let election_input = self.policy.election_input(now, has_rules);
        if self.published.as_ref() != Some(&election_input) {
            self.published = Some(election_input.clone());
            self.ports.stances.send_replace(election_input.stances);
            self.ports.cluster.put(ApiState {
                facts: election_input.cluster,
                named_owners: BTreeMap::new(),
            });
        }
    }
}

fn now() -> Time {
    Time::from_origin(clock::boottime())
}
