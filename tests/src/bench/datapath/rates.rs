//! Compares request rates with kube-proxy's. Both serve the same pods through the same owner.

use std::cell::Cell;
use std::time::Duration;

use anyhow::Result;
use ferrolb_crds::datapath::CONDITION;
use serde_json::json;

use super::announced::{POOL, Service};
use super::service::APP;
use super::{Comparison, SIDES};
use crate::bench::load::{self, DNSMASQ, Load, NGINX};
use crate::bench::table::Table;
use crate::lab::Lab;
use crate::lab::process::Process;
use crate::timeouts::SETTLING;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const OWNER: [&str; 1] = ["n1"];

/// The settings under which the rates are compared.
struct Case {
    /// The suffix of its Services' names.
    name: &'static str,
    title: &'static str,
    policy: &'static str,
    masquerades: bool,
    /// The lowest acceptable ratio to kube-proxy's rate.
    budget: Option<f64>,
}

const CLUSTER: Case = Case {
    name: "cluster",
    title: "under policy Cluster",
    policy: "Cluster",
    masquerades: false,
    budget: Some(0.95),
};

const LOCAL: Case = Case {
    name: "local",
    title: "under policy Local",
    policy: "Local",
    masquerades: false,
    budget: None,
};

const MASQUERADED: Case = Case {
    name: "masqueraded",
    title: "with datapath.masquerade",
    policy: "Cluster",
    masquerades: true,
    budget: Some(0.9),
};

pub(super) async fn measure(table: &mut Table, pairs: u32) -> Result<()> {
    let builder = Lab::builder().process_nodes(3).keep_nodes_ready().pool(&[POOL]);
    let lab = builder
        .candidates(&OWNER)
        .controllers(1, &["--datapath"])
        .speakers(&[])
        .start()
        .await?;
    let servers = NODES.iter().map(|node| start_servers(&lab, node));
    let _servers = servers.collect::<Result<Vec<_>>>()?;
    lab.start_datapath(&[]).await?;
    compare(table, &lab, &CLUSTER, pairs).await?;
    compare(table, &lab, &LOCAL, pairs.div_ceil(3)).await?;
    for node in lab.nodes() {
        node.term_datapath().await?;
        node.set_datapath_flags(&["--masquerade"]);
        node.start_datapath()?;
    }
    // `Lab::start_datapath` would wait in vain for the baselines' Services to be steered.
    lab.wait_datapath().await?;
    compare(table, &lab, &MASQUERADED, pairs).await
}

async fn compare(table: &mut Table, lab: &Lab, case: &Case, pairs: u32) -> Result<()> {
    let Case { title, policy, .. } = *case;
    println!("Rates {title}, {pairs} pairs each.");
    let [direct, baseline] = SIDES.map(|side| format!("{side}-{}", case.name));
    let services = [
        Service::create(lab, &direct, policy, [NGINX, DNSMASQ]).await?,
        Service::create(lab, &baseline, policy, [NGINX, DNSMASQ]).await?,
    ];
    let opt_out = json!({"metadata": {"annotations": {"ferrolb.io/datapath": "false"}}});
    lab.patch_service(&baseline, &opt_out).await?;
    for service in &services {
        service.place(&NODES).await?;
    }
    let ([direct, baseline], is_local) = (&services, policy == "Local");
    case.wait_steered(direct, SETTLING).await?;
    baseline
        .wait_served(if is_local { &OWNER } else { &NODES }, is_local, SETTLING)
        .await?;
    for (load, what) in Load::ALL {
        let what = format!("{what} {title}");
        let sides = [direct, baseline].map(|service| (service, Cell::new(0)));
        let rates = Comparison::of(pairs, sides.each_ref(), |(service, failures)| {
            let (rate, failed) = load.run(lab, service.vip)?;
            failures.set(failures.get() + failed);
            Ok(rate)
        })?;
        // Failures of the baseline would flatter the ratio.
        for (side, (_, failures)) in SIDES.iter().zip(sides) {
            table.row(
                format!("{what}, {side}"),
                failures.get().into(),
                "failed",
                Some(0.0),
            );
        }
        // After a fallback, kube-proxy would have been compared with itself.
        case.wait_steered(direct, Duration::from_secs(2)).await?;
        rates.report(table, &what, SIDES, "/s");
        let what = format!("{what} vs. kube-proxy");
        match case.budget {
            Some(budget) => table.row_at_least(&what, rates.ratio, "x", budget),
            None => table.row(what, rates.ratio, "x", None),
        }
    }
    Ok(())
}

impl Case {
    /// Waits until the datapath, not kube-proxy, spreads a Service's flows over all pods.
    async fn wait_steered(&self, service: &Service<'_>, timeout: Duration) -> Result<()> {
        service.wait_served(&NODES, !self.masquerades, timeout).await?;
        // A masqueraded source does not tell the two apart, but the Service's condition does.
        let is_steered = format!("--for=condition={CONDITION}");
        let timeout = format!("--timeout={}s", timeout.as_secs());
        let wait = ["wait", "service", &service.name, &is_steered, &timeout];
        service.lab.kubectl(wait).map(drop)
    }
}

/// Starts a pod with nginx and dnsmasq.
fn start_servers(lab: &Lab, node: &str) -> Result<[Process; 2]> {
    lab.node(node)?.start_app(APP)?;
    let (netns, _) = lab.node(node)?.app_network(APP)?;
    load::start_servers(lab, node, &netns)
}
