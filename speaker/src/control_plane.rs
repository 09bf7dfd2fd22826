//! `ferrolb-speaker control-plane`: announces a VIP for the Kubernetes API server, without using the API.
//!
//! It is the speaker with another `Source`. The VIPs come from flags, the nodes from gossip, and the node's health
//! from its own API server. nftables rules deliver the traffic in place of kube-proxy.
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
use self::policy::{Ballot, Policy};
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
    ports: SourcePorts,
    members: watch::Receiver<Members>,
    vips: BTreeMap<IpAddr, Vip>,
    policy: Policy,
    status: Status,
    delivery: Guard,
    api_server: watch::Sender<Vec<SocketAddr>>,
    /// The refusal of the last check, if the node counts as healthy without it.
    unverified: Option<String>,
    /// The last sender of gossip with another key, and when to forget it.
    key_mismatch: Option<(IpAddr, Time)>,
    published: Option<Ballot>,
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

    fn on_outcome(&mut self, outcome: Outcome) {
        if let Some(server) = outcome.server {
            self.vips.values_mut().for_each(|vip| vip.set_server(&server));
        }
        self.unverified = outcome.unverified;
        self.policy.record(now(), outcome.check);
        self.status.set_last_error(outcome.error);
    }

    fn on_reports(&mut self, reports: Reports) {
        for (address, desired) in reports {
            if let Some(vip) = self.vips.get_mut(&address) {
                vip.set_conflicting_host(desired.and_then(|desired| desired.conflicting_host));
            }
        }
    }

    fn on_observations(&mut self, observations: Observations) {
        let Observations { sample, rejected, .. } = observations;
        self.policy
            .add_peers(sample.into_iter().flat_map(|sample| sample.members));
        let mismatch = rejected.into_iter().find(|(_, why)| *why == Rejection::Key);
        let mismatch = mismatch.map(|(sender, _)| (sender, now() + MISMATCH_TTL));
        self.key_mismatch = self.key_mismatch.filter(|(_, until)| now() < *until).or(mismatch);
    }

    /// Brings the rules, the election's inputs and the status up to date, in that order.
    fn update(&mut self, now: Time) {
        let answering = self.ports.answering.borrow_and_update().clone();
        let plan = Arc::clone(&self.ports.plan.borrow());
        let mut faults = self.update_links();
        let members = self.members.borrow_and_update().clone();
        let locals = self.vips.iter_mut().map(|(address, vip)| {
            let announcement = plan
                .announcements
                .get(address)
                .filter(|_| answering.contains_key(address));
            (*address, vip.observe(now, &self.args, announcement))
        });
        let handlings = self.policy.update(now, &members, locals.collect());
        for (vip, handling) in self.vips.values_mut().zip(handlings.values()) {
            faults.extend(vip.deliver(self.args.ports(), handling));
        }
        faults.extend(
            self.key_mismatch
                .map(|(sender, _)| (Fault::GossipKeyMismatch, sender.to_string())),
        );
        faults.extend(
            self.unverified
                .clone()
                .map(|refusal| (Fault::ReadinessUnknown, refusal)),
        );
        self.publish(now, &faults);
        let owned = handlings
            .iter()
            .map(|(address, handling)| (*address, handling.is_owner));
        self.status.update(owned, self.policy.is_healthy(), faults);
    }

    fn update_links(&mut self) -> Faults {
        let Some(interfaces) = self.ports.interfaces.borrow_and_update().clone() else {
            return Faults::new();
        };
        let vips = self.vips.values_mut();
        let faults = vips
            .flat_map(|vip| vip.set_interfaces(&self.args.interfaces, &interfaces))
            .collect();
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
            // Probably a typing error, which a rolling update must not take to every node.
            self.delivery.missing(Fault::AddressOffLink.message());
        } else {
            self.delivery.ready();
        }
        let ballot = self.policy.ballot(now, !has_failed);
        if self.published.as_ref() != Some(&ballot) {
            self.published = Some(ballot.clone());
            self.ports.stances.send_replace(ballot.stances);
            self.ports.cluster.put(ApiState {
                facts: ballot.cluster,
                named_owners: BTreeMap::new(),
            });
        }
    }
}

fn now() -> Time {
    Time::from_origin(clock::boottime())
}
