//! Compares FerroLB with Cilium's own L2 announcements, in one cluster and with the same pods.
//!
//! Cilium's Services have its load balancer class, and FerroLB's have none.

use std::cell::Cell;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::datapath::CONDITION;
use serde_json::json;
use tokio::time::sleep;

use super::comparison::Comparison;
use super::load::{self, DNSMASQ, Load, NGINX};
use super::table::Table;
use crate::chart;
use crate::lab::cilium::{Mode, Release, web_service};
use crate::lab::netns::Netns;
use crate::lab::node::Node;
use crate::lab::{Lab, eventually, merge};
use crate::survival::{self, Event, Failure, Flow, Flows, outcomes};
use crate::timeouts::SETTLING;

const CILIUM_CLASS: &str = "io.cilium/l2-announcer";

const POLICIES: [&str; 2] = ["Cluster", "Local"];

const CLIENTS: survival::Load = survival::Load {
    interval: Duration::from_millis(20),
    held: 24,
    pause: Duration::from_millis(500),
};

/// Kubernetes removes a dead node's endpoints after 50 s at most.
const OBSERVED: Duration = Duration::from_secs(55);

/// Benchmark options.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Cilium's mode.
    #[arg(long, value_enum, default_value = "default")]
    mode: Mode,
    /// Pairs of samples for each rate.
    #[arg(long, default_value_t = 31, value_parser = clap::value_parser!(u32).range(1..))]
    pairs: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    FerroLb,
    Cilium,
}

/// The limits of a failover.
#[derive(Clone, Copy, Default)]
struct Budget {
    /// In seconds.
    outage: Option<f64>,
    /// Connections to surviving pods.
    broken: Option<f64>,
}

/// Measures and prints a table. If a stage fails, the table has the earlier results.
pub(super) async fn run(args: Args) -> Result<()> {
    let builder = Lab::builder().pod_nodes(3);
    let lab = builder
        .cilium(Release::from_env()?, args.mode)
        .cilium_value("defaultLBServiceIPAM=none");
    let lab = lab.start().await?;
    let mut table = Table::default();
    let result = Box::pin(measure(&mut table, &lab, &args)).await;
    print!("\n{table}");
    result?;
    super::verdict(&table.excesses())
}

async fn measure(table: &mut Table, lab: &Lab, args: &Args) -> Result<()> {
    let has_datapath = args.mode != Mode::BpfHostRouting;
    lab.run_web_everywhere()?;
    // Before FerroLB is installed, whose endpoint withdrawal would also help Cilium's Services.
    let owner = announce_with_cilium(lab).await?;
    fail_over(table, lab, Side::Cilium, owner, Budget::default()).await?;

    install_ferrolb(lab, has_datapath).await?;
    compare_rates(table, lab, has_datapath, args.pairs).await?;
    for policy in POLICIES {
        for vip in lab.wait_addresses(&Side::FerroLb.service(policy), 2).await? {
            lab.hand_over(vip, owner).await?;
        }
    }
    let budget = Budget {
        outage: Some(if has_datapath { 0.5 } else { 7.0 }),
        broken: has_datapath.then_some(0.0),
    };
    fail_over(table, lab, Side::FerroLb, owner, budget).await
}

/// Returns the node that announces all of Cilium's Services.
async fn announce_with_cilium(lab: &Lab) -> Result<&Node> {
    let ranges = [("192.0.2.150", "192.0.2.159"), ("2001:db8::150", "2001:db8::159")];
    lab.create_cilium_pool("lan", &ranges, false)?;
    for name in Side::Cilium.create_services(lab).await? {
        lab.wait_cilium_addresses(&name).await?;
    }
    // A node keeps its Leases when a second policy admits the others.
    let only_n1 = json!({
        "apiVersion": "cilium.io/v2alpha1", "kind": "CiliumL2AnnouncementPolicy", "metadata": {"name": "n1"},
        "spec": {"loadBalancerIPs": true, "nodeSelector": {"matchLabels": {"kubernetes.io/hostname": "n1"}}},
    });
    lab.apply(&only_n1.to_string())?;
    for policy in POLICIES {
        lab.cilium_lease_holder(&Side::Cilium.service(policy)).await?;
    }
    lab.create_cilium_announcements("lan")?;
    lab.node("n1")
}

/// Installs the chart with the values that `setup` chooses.
async fn install_ferrolb(lab: &Lab, has_datapath: bool) -> Result<()> {
    // Cilium must not announce FerroLB's Services.
    let only_its_own = json!({"spec": {"serviceSelector": {"matchLabels": {"side": "cilium"}}}}).to_string();
    lab.kubectl([
        "patch",
        "ciliuml2announcementpolicies",
        "lan",
        "n1",
        "--type=merge",
        "-p",
        &only_its_own,
    ])?;
    let values = json!({
        "addressPools": [{"name": "lan", "addresses": ["192.0.2.200-192.0.2.240", "2001:db8::200-2001:db8::240"]}],
        "withdrawEndpoints": ["*"],
        "datapath": {"enabled": has_datapath, "cilium": has_datapath},
    });
    let path = lab.home().path("values.json");
    std::fs::write(&path, values.to_string())?;
    let mut install = chart::documented_install()?;
    install.extend([format!("--values={}", path.display()), "--wait".to_owned()]);
    lab.helm(install)?;
    for name in Side::FerroLb.create_services(lab).await? {
        lab.wait_addresses(&name, 2).await?;
        if has_datapath {
            wait_steered(lab, &name, SETTLING)?;
        }
    }
    Ok(())
}

fn wait_steered(lab: &Lab, service: &str, timeout: Duration) -> Result<()> {
    let condition = format!("--for=condition={CONDITION}");
    let timeout = format!("--timeout={}s", timeout.as_secs());
    lab.kubectl(["wait", "service", service, &condition, &timeout])
        .map(drop)
}

/// Unplugs the owner under traffic to both families, and plugs it in again.
async fn fail_over(table: &mut Table, lab: &Lab, side: Side, owner: &Node, budget: Budget) -> Result<()> {
    println!("Failover with {}.", side.name());
    let mut flows = Vec::new();
    for policy in POLICIES {
        let service = side.service(policy);
        for vip in lab.wait_addresses(&service, 2).await? {
            let announcer = match side {
                Side::FerroLb => lab.wait_owned(vip).await?.node,
                Side::Cilium => lab.cilium_lease_holder(&service).await?,
            };
            ensure!(announcer == owner.name(), "{announcer} announces {vip}");
            let client = "routed";
            flows.push((lab.remote_host()?, Flow { vip, policy, client }));
        }
    }
    let traffic = Flows::start(flows, CLIENTS);
    traffic.settle().await?;
    let failure = Failure {
        node: owner.name(),
        owned: Vec::new(),
    };
    let cut = Event {
        failure: Some(failure),
        ..Event::planned("unplugged")
    };
    owner.unplug()?;
    sleep(OBSERVED).await;
    traffic.settle().await?;
    let outcomes = outcomes(&[cut], &traffic.stop().await?);
    for outcome in outcomes {
        let family = if outcome.flow.vip.is_ipv4() {
            "IPv4"
        } else {
            "IPv6"
        };
        let name = |figure| {
            format!(
                "{}, policy {}, {family}: {figure}",
                side.name(),
                outcome.flow.policy
            )
        };
        table.row(
            name("new connections failed for"),
            outcome.outage.as_secs_f64(),
            "s",
            budget.outage,
        );
        table.row(
            name("kept to surviving pods"),
            outcome.kept as f64,
            "connections",
            None,
        );
        table.row(
            name("broken to surviving pods"),
            outcome.broken.len() as f64,
            "connections",
            budget.broken,
        );
    }
    owner.plug_in()?;
    lab.wait_nodes_ready(&[owner.name()], true).await?;
    lab.wait_cilium().await?;
    lab.run_web_everywhere()
}

/// Both sides serve the same pods through the same node, under policy Cluster.
async fn compare_rates(table: &mut Table, lab: &Lab, has_datapath: bool, pairs: u32) -> Result<()> {
    println!("Rates, {pairs} pairs each.");
    let mut servers = Vec::new();
    for node in lab.nodes() {
        let (name, pid) = (node.name(), node.pod_process("testapp serve")?);
        let netns = Netns::of_process(lab.home().id(), &format!("{name}-web"), pid)?;
        servers.push(load::start_servers(lab, &name, &netns)?);
    }
    let sides = [Side::FerroLb, Side::Cilium];
    let [ours, theirs] = sides.map(|side| side.service("rates"));
    let (our_vip, their_vip) = (
        first_address(lab, &ours).await?,
        first_address(lab, &theirs).await?,
    );
    lab.pin(our_vip, lab.node(&lab.cilium_lease_holder(&theirs).await?)?)
        .await?;
    for vip in [our_vip, their_vip] {
        // Cilium may have moved the address, and sends only one gratuitous ARP packet.
        lab.router()?.forget_neighbor(vip)?;
        eventually(SETTLING, &format!("{vip} serves every client"), async || {
            let (_, failed) = Load::Connections.run(lab, vip)?;
            ensure!(failed == 0, "{failed} connections failed");
            Ok(())
        })
        .await?;
    }
    let names = sides.map(Side::name);
    for (load, what) in Load::ALL {
        let sides = [our_vip, their_vip].map(|vip| (vip, Cell::new(0)));
        let rates = Comparison::of(pairs, sides.each_ref(), |(vip, failures)| {
            let (rate, failed) = load.run(lab, *vip)?;
            failures.set(failures.get() + failed);
            Ok(rate)
        })?;
        // Failures of the baseline would flatter the ratio.
        for (name, (_, failures)) in names.iter().zip(sides) {
            table.row(
                format!("{what}, {name}"),
                failures.get().into(),
                "failed",
                Some(0.0),
            );
        }
        if has_datapath {
            // After a fallback, Cilium would have been compared with itself.
            wait_steered(lab, &ours, Duration::from_secs(2))?;
        }
        rates.report(table, what, names, "/s");
        table.row_at_least(&format!("{what} vs. Cilium"), rates.ratio, "x", 0.9);
    }
    Ok(())
}

async fn first_address(lab: &Lab, service: &str) -> Result<IpAddr> {
    let vips = lab.wait_addresses(service, 2).await?;
    vips.first().copied().context("no address")
}

impl Side {
    const fn name(self) -> &'static str {
        match self {
            Self::FerroLb => "FerroLB",
            Self::Cilium => "Cilium",
        }
    }

    fn service(self, purpose: &str) -> String {
        format!("{}-{purpose}", self.name()).to_lowercase()
    }

    /// Creates a Service for each policy and one for the rates, and returns their names.
    async fn create_services(self, lab: &Lab) -> Result<Vec<String>> {
        let ports = json!([
            {"name": "tcp", "protocol": "TCP", "port": 80, "targetPort": NGINX},
            {"name": "udp", "protocol": "UDP", "port": 53, "targetPort": DNSMASQ},
        ]);
        let rates = json!({"selector": {"app": "web"}, "ports": ports});
        let policies = POLICIES.map(|policy| (policy, web_service(policy)));
        let class = (self == Self::Cilium).then_some(CILIUM_CLASS);
        let mut names = Vec::new();
        for (purpose, mut spec) in policies.into_iter().chain([("rates", rates)]) {
            let name = self.service(purpose);
            merge(&mut spec, json!({"loadBalancerClass": class}));
            lab.create_load_balancer(&name, spec).await?;
            let label = json!({"metadata": {"labels": {"side": self.name().to_lowercase()}}});
            lab.patch_service(&name, &label).await?;
            names.push(name);
        }
        Ok(names)
    }
}
