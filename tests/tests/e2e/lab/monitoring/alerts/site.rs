//! Three process nodes and two controllers, which Prometheus scrapes over the management network.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::Result;
use ferrolb_crds::pool::AddressPool;
use ferrolb_tests::lab::Lab;
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::host::Host;
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::lab::product::Controller;
use ferrolb_tests::survival::DATAPATH_SPEAKER_FLAGS;
use k8s_openapi::api::core::v1::Service;
use kube::Api;
use kube::api::PostParams;
use serde_json::{Value, from_value, json};

use super::monitor::{Monitor, Rules, target};

pub(super) const NODES: [&str; 3] = ["n1", "n2", "n3"];

pub(super) struct Site {
    pub(super) controllers: Vec<Controller>,
    pub(super) has_datapath: bool,
    pub(super) lab: Lab,
}

impl Site {
    pub(super) async fn start(has_datapath: bool) -> Result<(Self, Monitor)> {
        let (controller, speaker): (&[&str], &[&str]) = match has_datapath {
            true => (&["--datapath"], &DATAPATH_SPEAKER_FLAGS),
            false => (&[], &["--failover-profile=auto"]),
        };
        let builder = Lab::builder()
            .process_nodes(3)
            .default_node_timers()
            .workload_controllers();
        let lab = builder.candidates(&NODES).start().await?;
        let controllers = lab.start_controller(2, controller).await?;
        lab.start_speakers(&[speaker, &["--metrics-bind=[::]:7982"]].concat())
            .await?;
        if has_datapath {
            lab.start_datapath(&["--metrics-bind=[::]:7984"]).await?;
        }
        let monitor = Monitor::start(lab.home(), controllers[0].admin_address().0, Rules::Services)?;
        let site = Self {
            controllers,
            has_datapath,
            lab,
        };
        monitor.scrape(&site.targets("old")).await?;
        Ok((site, monitor))
    }

    pub(super) fn targets(&self, revision: &str) -> Vec<Value> {
        let controllers = self.controllers.iter().zip(NODES);
        let mut targets = Vec::from_iter(
            controllers.map(|(it, node)| target("controller", node, revision, it.admin_address().1)),
        );
        for node in self.lab.nodes() {
            let pod = |component, port| {
                target(
                    component,
                    &node.name(),
                    revision,
                    (node.management(), port).into(),
                )
            };
            targets.push(pod("speaker", 7982));
            targets.extend(self.has_datapath.then(|| pod("proxy", 7984)));
        }
        targets
    }

    /// Creates a dual-stack Service with a pod on each of these nodes, and returns its IPv4 address.
    pub(super) async fn app(&self, name: &str, nodes: &[&str], spec: Value) -> Result<IpAddr> {
        self.lab.run_app(name, nodes).await?;
        self.lab.create_load_balancer(name, spec).await?;
        let vip = self.lab.wait_addresses(name, 2).await?[0];
        self.lab.wait_owner(vip, None).await?;
        Ok(vip)
    }

    pub(super) async fn annotate(&self, service: &str, key: &str, value: &str) -> Result<()> {
        let patch = json!({"metadata": {"annotations": {format!("ferrolb.io/{key}"): value}}});
        self.lab.patch_service(service, &patch).await
    }

    /// Creates or replaces a pool that Services must request.
    pub(super) async fn pool(&self, name: &str, addresses: &str, layer2: Value) -> Result<()> {
        let spec = json!({"addresses": [addresses], "autoAssign": false, "layer2": layer2});
        self.lab.put::<AddressPool>(name, spec).await
    }

    /// Creates the Services `POOL0`, `POOL1` and so on, without pods.
    pub(super) async fn fill(&self, pool: &str, family: &str, count: u8) -> Result<()> {
        let services = Api::<Service>::default_namespaced(self.lab.client());
        for number in 0..count {
            let service = json!({
                "metadata": {"name": format!("{pool}{number}"), "annotations": {"ferrolb.io/address-pool": pool}},
                "spec": {"type": "LoadBalancer", "ipFamilies": [family], "ports": [{"port": 80}]},
            });
            services
                .create(&PostParams::default(), &from_value(service)?)
                .await?;
        }
        self.lab.wait_addresses(&format!("{pool}0"), 1).await.map(drop)
    }
}

/// The `layer2` entries with which only these nodes announce a pool.
pub(super) fn on_nodes(nodes: &[&str]) -> Value {
    let hostname = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": nodes});
    json!([{"name": "lan", "nodeSelectors": [{"matchExpressions": [hostname]}]}])
}

/// Broadcasts a DHCPREQUEST with which a host accepts the router's offer of an address.
pub(super) fn lease(host: &Host, address: Ipv4Addr) -> Result<()> {
    let ethernet = [[0xff; 6], [2, 0xfe, 0, 0, 0, 0x99]].concat();
    let ip = [
        0x45, 0, 1, 28, 0, 0, 0, 0, 64, 17, 0x79, 0xd2, 0, 0, 0, 0, 255, 255, 255, 255,
    ];
    let udp = [0, 68, 0, 67, 1, 8, 0, 0];
    let bootp = [&[1, 1, 6][..], &[0; 233], &[99, 130, 83, 99]].concat();
    let (address, server) = (address.octets(), LanHost::ROUTER.ipv4().octets());
    let options = [&[53, 1, 3, 50, 4][..], &address, &[54, 4], &server, &[255]].concat();
    let frame = [&ethernet[..], &[8, 0], &ip, &udp, &bootp, &options].concat();
    FramePort::open(host.netns(), "eth0")?.send(&frame)
}
