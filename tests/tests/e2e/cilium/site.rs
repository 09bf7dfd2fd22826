//! The cluster that the steps share, and what they ask of it.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::datapath::CONDITION;
use ferrolb_tests::lab::cilium::{Mode, NO_AGENT, Release, web_service};
use ferrolb_tests::lab::host::Host;
use ferrolb_tests::lab::{Lab, eventually, merge};
use ferrolb_tests::survival::{Answer, Event, Flow, Flows, Load, Outcome, Protocol, Session, outcomes};
use ferrolb_tests::timeouts::SETTLING;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::Api;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::cluster::install::User;
use crate::plugin::Plugin;

/// The name and the traffic policy of the two main Services. They have a pod on every node.
pub(super) const SERVICES: [(&str, &str); 2] = [("cluster", "Cluster"), ("local", "Local")];

/// Marks the objects that [`Site::restore`] deletes.
pub(super) const TEMPORARY: &str = "temporary";

const POOL: [(&str, &str); 2] = [("192.0.2.200", "192.0.2.240"), ("2001:db8::200", "2001:db8::240")];

/// Light enough for CPUs on which Cilium compiles its programs.
pub(super) const LOAD: Load = Load {
    interval: Duration::from_millis(50),
    held: 16,
    pause: Duration::from_millis(500),
};

/// Allows for two repeated SYNs.
pub(super) const PATIENCE: Duration = Duration::from_secs(4);

/// Chance leaves one of three pods without any of so many connections once in 60,000 times.
pub(super) const EVERY_POD: usize = 30;

pub(super) struct Site {
    pub(super) user: User,
    pub(super) mode: Mode,
    /// The VIPs of [`SERVICES`] with their policies.
    pub(super) vips: Vec<(IpAddr, &'static str)>,
}

/// The load balancer that translates a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Carrier {
    Datapath,
    Cilium,
}

/// Running clients, and the event whose effect they measure.
pub(super) struct Clients {
    flows: Flows,
    event: Event,
}

impl Site {
    /// Starts three nodes without FerroLB, on which Cilium allocates and announces the addresses of [`SERVICES`].
    pub(super) async fn start(mode: Mode) -> Result<Self> {
        let builder = Lab::builder().pod_nodes(3).cilium(Release::from_env()?, mode);
        let mut user = User::with(builder).await?;
        user.ssh = Some(user.lab.start_ssh().await?);
        let lab = &user.lab;
        lab.run_web_everywhere()?;
        lab.create_cilium_pool("lan", &POOL, false)?;
        let mut vips = Vec::new();
        for (name, policy) in SERVICES {
            lab.create_load_balancer(name, web_service(policy)).await?;
            let addresses = lab.wait_cilium_addresses(name).await?;
            vips.extend(addresses.into_iter().map(|vip| (vip, policy)));
        }
        Ok(Self { user, mode, vips })
    }

    pub(super) const fn lab(&self) -> &Lab {
        &self.user.lab
    }

    /// The carrier of [`SERVICES`] after `setup`.
    pub(super) fn usual_carrier(&self) -> Carrier {
        match self.mode {
            Mode::Default | Mode::LegacyHostRouting => Carrier::Datapath,
            Mode::BpfHostRouting => Carrier::Cilium,
        }
    }

    /// Undoes what a step may have left, also after its failure, and waits until clients are served as usual.
    pub(super) async fn restore(&self) -> Result<()> {
        let lab = self.lab();
        self.user.run(&format!(
            "kubectl delete services,pods,endpointslices --selector={TEMPORARY} --grace-period=1
            kubectl delete ciliumloadbalancerippools,ciliuml2announcementpolicies,ciliumnetworkpolicies --all
            kubectl annotate services --all ferrolb.io/datapath-
            kubectl label nodes --all {NO_AGENT}-"
        ))?;
        lab.wait_cilium().await?;
        self.wait_served().await
    }

    /// Waits until each VIP of [`SERVICES`] serves the routed client many times in a row.
    pub(super) async fn wait_served(&self) -> Result<()> {
        let client = self.lab().remote_host()?;
        for (vip, _) in &self.vips {
            eventually(SETTLING, &format!("{vip} is served"), async || {
                for _ in 0..EVERY_POD {
                    client.http_get(*vip, 80).await?;
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Waits until all new connections to [`SERVICES`] have this carrier.
    pub(super) async fn wait_carried_by(&self, carrier: Carrier) -> Result<()> {
        // After a change of Cilium's mode, the proxies take 30 s to trust it.
        let limit = SETTLING * 2;
        let client = self.lab().remote_host()?;
        eventually(limit, &format!("the carrier is {carrier:?}"), async || {
            self.check_carried_by(&client, carrier).await
        })
        .await
    }

    pub(super) async fn check_carried_by(&self, client: &Host, carrier: Carrier) -> Result<()> {
        for (vip, _) in &self.vips {
            for _ in 0..6 {
                let found = self.carrier(client, SocketAddr::new(*vip, 80)).await?;
                ensure!(
                    found == carrier,
                    "a connection to {vip} has the carrier {found:?}"
                );
            }
        }
        Ok(())
    }

    /// Makes a connection. Cilium translates before netfilter, so only the datapath leaves its VIP in conntrack.
    pub(super) async fn carrier(&self, client: &Host, server: SocketAddr) -> Result<Carrier> {
        let (session, answer) = request(client, server, Protocol::Tcp).await?;
        let Session::Tcp(stream) = &session else {
            unreachable!("it was opened over TCP");
        };
        let (vip, port) = (server.ip().to_string(), stream.local_addr()?.port().to_string());
        let list = ["--dump", "--proto=tcp", "--orig-dst", &vip, "--sport", &port];
        let entries = self.lab().node(&answer.node)?.exec("conntrack", &list)?;
        Ok(if entries.is_empty() {
            Carrier::Cilium
        } else {
            Carrier::Datapath
        })
    }

    /// Gives the VIPs of [`SERVICES`] to one node.
    pub(super) async fn move_to(&self, node: &str) -> Result<()> {
        for (vip, _) in &self.vips {
            self.lab().hand_over(*vip, self.lab().node(node)?).await?;
        }
        Ok(())
    }

    /// The flows of the routed client to [`SERVICES`].
    pub(super) fn flows(&self) -> Result<Vec<(Host, Flow)>> {
        Ok(self.flows_from(&self.lab().remote_host()?, "routed"))
    }

    pub(super) fn flows_from(&self, host: &Host, client: &'static str) -> Vec<(Host, Flow)> {
        let flows = self
            .vips
            .iter()
            .map(|&(vip, policy)| Flow { vip, policy, client });
        flows.map(|flow| (host.clone(), flow)).collect()
    }

    /// Creates a Service for the pods `web` that the next step does not see. `patch` is merged into it.
    pub(super) fn create_service(&self, name: &str, patch: &Value) -> Result<()> {
        let mut service = json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": {"name": name, "labels": {TEMPORARY: ""}},
            "spec": {
                "type": "LoadBalancer", "ipFamilyPolicy": "RequireDualStack", "selector": {"app": "web"},
                "ports": [{"port": 80, "targetPort": 8080}],
            },
        });
        merge(&mut service, patch.clone());
        self.lab().apply(&service.to_string())
    }

    /// Creates the only pod of the application `one`, which the next step does not see.
    pub(super) fn run_one_pod(&self, node: &str) -> Result<()> {
        let container = json!({
            "name": "web", "image": "ferrolb.test/testapp:1", "args": ["serve"],
            "env": [{"name": "NODE_NAME", "value": node}], "resources": {"requests": {"cpu": "100m"}},
        });
        self.run_pod("one", node, &container)
    }

    pub(super) fn run_pod(&self, name: &str, node: &str, container: &Value) -> Result<()> {
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name, TEMPORARY: ""}},
            "spec": {"nodeName": node, "containers": [container]},
        });
        self.lab().apply(&pod.to_string())?;
        let ready = ["wait", "pod", name, "--for=condition=Ready", "--timeout=90s"];
        self.lab().kubectl(ready).map(drop)
    }

    /// A Service's datapath condition.
    pub(super) async fn condition(&self, service: &str) -> Result<Condition> {
        let services: Api<Service> = Api::default_namespaced(self.lab().client());
        let status = services.get(service).await?.status.unwrap_or_default();
        let mut conditions = status.conditions.into_iter().flatten();
        let condition = conditions.find(|condition| condition.type_ == CONDITION);
        condition.with_context(|| format!("{service} has no datapath condition"))
    }

    /// The findings of `kubectl ferrolb doctor`.
    pub(super) fn findings(&self) -> Result<Vec<Value>> {
        let report = Plugin::of(self.lab()).json("doctor")?;
        report["findings"].as_array().cloned().context("no findings")
    }

    /// Keeps the pods' logs and the objects among the lab's logs.
    pub(super) fn save_state(&self, name: &str) {
        let directory = self.lab().home().logs().join(name);
        let save = || {
            fs::create_dir_all(&directory)?;
            for node in self.lab().nodes() {
                let (from, to) = (node.pod_logs(), directory.join(node.name()));
                self.user.run(&format!("cp -r {from:?} {to:?}"))?;
            }
            let kinds = "services,endpointslices,pods,leases,events";
            let objects = self
                .lab()
                .kubectl(["get", kinds, "--all-namespaces", "-o=yaml"])?;
            anyhow::Ok(fs::write(directory.join("objects.yaml"), objects)?)
        };
        if let Err(error) = save() {
            println!("cannot save the cluster's state: {error:#}");
        }
    }
}

/// Opens a session and makes one request.
pub(super) async fn request(
    client: &Host,
    server: SocketAddr,
    protocol: Protocol,
) -> Result<(Session, Answer)> {
    let exchange = async {
        let mut session = Session::open(client, server, protocol).await?;
        let answer = session.exchange(1).await?;
        Ok((session, answer))
    };
    let result = timeout(PATIENCE, exchange).await;
    result.with_context(|| format!("no answer from {server} over {protocol:?}"))?
}

/// Adds an address of each family to a client, for a step that must not meet the fallbacks of an earlier one.
pub(super) fn add_addresses(client: &Host, addresses: [&str; 2]) -> Result<[IpAddr; 2]> {
    let [ipv4, ipv6] = addresses;
    // Deprecated, so that the client's other connections keep their source address.
    client.netns().ip(&[
        &format!("address replace {ipv4}/24 dev eth0"),
        &format!("address replace {ipv6}/64 dev eth0 nodad preferred_lft 0"),
    ])?;
    Ok([ipv4.parse()?, ipv6.parse()?])
}

/// Makes requests at the same time, from the source address of the server's family. Returns the answers.
pub(super) async fn answers(
    client: &Host,
    sources: [IpAddr; 2],
    server: SocketAddr,
    protocol: Protocol,
) -> Result<Vec<Answer>> {
    let source = sources[usize::from(server.is_ipv6())];
    let exchange = async move || {
        Session::connect_from(source, server, protocol)
            .await?
            .exchange(1)
            .await
    };
    let thread = client.netns().start_thread(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let requests = (0..EVERY_POD).map(|_| async { timeout(PATIENCE, exchange()).await.ok()?.ok() });
        let answers = runtime.block_on(futures::future::join_all(requests));
        Ok(answers.into_iter().flatten().collect())
    });
    tokio::task::spawn_blocking(|| thread.join().unwrap()).await?
}

impl Clients {
    /// Starts the flows. The event begins once they are steady.
    pub(super) async fn start(flows: Vec<(Host, Flow)>, event: &str) -> Result<Self> {
        // Otherwise the held connections could still be opening when the event begins.
        for (host, Flow { vip, .. }) in &flows {
            eventually(SETTLING, &format!("{vip} is served"), || host.http_get(*vip, 80)).await?;
        }
        let flows = Flows::start(flows, LOAD);
        flows.settle().await?;
        let event = Event::planned(event);
        Ok(Self { flows, event })
    }

    /// Waits until the flows are steady again, and prints and returns what became of them.
    pub(super) async fn stop(self) -> Result<Vec<Outcome>> {
        let settled = self.flows.settle().await;
        let outcomes = outcomes(&[self.event], &self.flows.stop().await?);
        print(&outcomes);
        settled?;
        Ok(outcomes)
    }
}

pub(super) fn print(outcomes: &[Outcome]) {
    for outcome in outcomes {
        let (event, flow) = (&outcome.event.name, &outcome.flow);
        let (failed, attempts) = (outcome.failed.len(), outcome.attempts);
        let (first, last) = (outcome.first_failure, outcome.outage);
        let (kept, broken) = (outcome.kept, outcome.broken.len());
        println!(
            "  {event}, {flow}: {failed} of {attempts} new connections failed, from {first:.1?} to {last:.1?}; \
             {kept} kept, {broken} broken"
        );
    }
}

/// Fails if a connection broke, or a new one failed although no node did.
pub(super) fn check_unharmed(outcomes: &[Outcome]) -> Result<()> {
    let damage = Vec::from_iter(outcomes.iter().flat_map(Outcome::damage));
    ensure!(damage.is_empty(), "{}", damage.join("\n"));
    for outcome in outcomes {
        ensure!(outcome.kept > 0, "{} held no connection", outcome.flow);
    }
    Ok(())
}
