//! Three nodes whose IPv6 addresses and default routes come from router advertisements.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ferrolb_tests::lab::product::{Controller, NAMESPACE};
use ferrolb_tests::lab::{Lab, clock, eventually, throughout};
use ferrolb_tests::timeouts::{REACTION, RECONCILE, SETTLING};
use serde_json::json;

use super::router::address;
use crate::plugin::Plugin;

/// From the nodes' new addresses until clients reach every Service.
const LIMIT: Duration = Duration::from_secs(10);

/// Each Service's name, port, last IPv4 byte and IPv6 suffix.
const SERVICES: [(&str, u16, u8, u16); 5] = [
    ("plain", 80, 200, 0x200),
    ("shared", 80, 201, 0x201),
    ("sharer", 81, 201, 0x201),
    ("reserved", 80, 202, 0x208),
    ("requested", 80, 209, 0x209),
];

pub(super) struct Site {
    pub(super) controller: Controller,
    pub(super) lab: Lab,
}

impl Site {
    /// The only pod is on `n2`. The Nodes list their addresses in prefix 0, and never another.
    pub(super) async fn start() -> Result<Self> {
        let lab = Lab::builder()
            .process_nodes(3)
            .keep_nodes_ready()
            .crds()
            .start()
            .await?;
        for (node, number) in lab.nodes().iter().zip(11..) {
            let netns = node.netns()?;
            netns.sysctl(&[("net/ipv6/conf/eth0/accept_ra", "2")])?;
            netns.ip(&[
                "route del default via 2001:db8::1",
                &format!("address del {}/64 dev eth0", node.lan().ipv6()),
                &format!("token set ::{number} dev eth0"),
            ])?;
            // The pod network must not depend on the prefix.
            for peer in (1..=3).filter(|peer| peer + 10 != number) {
                let via = format!("fe80::fe:ff:fe00:{:x}", peer + 10);
                netns.ip(&[&format!(
                    "route replace fd00:10:244:{peer}::/64 via {via} dev eth0"
                )])?;
            }
        }
        lab.create_namespace(NAMESPACE).await?;
        lab.run_app("web", &["n2"]).await?;
        // Behind kube-proxy's masquerading, a fast client reuses ports in TIME_WAIT, and the pod drops some of its SYNs.
        let (pod, _) = lab.node("n2")?.app_network("web")?;
        pod.sysctl(&[("net/ipv4/tcp_max_tw_buckets", "0")])?;
        let mut controller = lab.controller(0, &["--leader-elect=false"]);
        controller.start()?;
        Ok(Self { controller, lab })
    }

    /// Starts FerroLB once the router advertises prefix 0, with a pool that is written in it.
    pub(super) async fn serve(&self, has_datapath: bool) -> Result<()> {
        let lab = &self.lab;
        self.wait_slaac(0).await?;
        let mut flags = vec!["--failover-profile=relaxed"];
        flags.extend(has_datapath.then_some("--proxy-health-url=http://127.0.0.1:7983/readyz"));
        lab.launch_speakers(&flags)?;
        let pool = json!({
            "addresses": ["192.0.2.200-192.0.2.209", "2001:db8::200/120"], "followPrefix": true,
            "layer2": [{"preferredNodes": [{"weight": 1, "selector": {"matchLabels": {"kubernetes.io/hostname": "n1"}}}]}],
        });
        lab.create_pool_with("lan", pool).await?;
        let reservation = json!({"address": "2001:db8::208", "reserved": true, "reservedFor": [{"namespace": "default", "name": "reserved"}]});
        lab.put::<ferrolb_crds::AddressClaim>("2001-0db8-0000-0000-0000-0000-0000-0208", reservation)
            .await?;
        for (name, port, ..) in SERVICES {
            let annotations = match name {
                "shared" | "sharer" => json!({"ferrolb.io/sharing-key": "k"}),
                "requested" => json!({"ferrolb.io/load-balancer-ips": "192.0.2.209,2001:db8::209"}),
                _ => json!({}),
            };
            let service = json!({
                "apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "annotations": annotations},
                "spec": {
                    "type": "LoadBalancer", "ipFamilyPolicy": "RequireDualStack", "selector": {"app": "web"},
                    "ports": [{"port": port, "targetPort": 8080}],
                },
            });
            lab.apply(&service.to_string())?;
            lab.wait_addresses(name, 2).await?;
        }
        if has_datapath {
            lab.start_datapath(&[]).await?;
        }
        eventually(
            SETTLING,
            "the pool has a prefix, and n1 owns its addresses",
            async || {
                let status = lab.kubectl(["get", "addresspool", "lan", "-o=jsonpath={.status.prefix}"])?;
                ensure!(status == r#"{"current":"2001:db8::/64"}"#, "{status}");
                ensure!(lab.owned([192, 0, 2, 200].into()).await?.node == "n1");
                self.check_served(0).await
            },
        )
        .await
    }

    /// Returns when the last node got an address in the prefix.
    pub(super) async fn wait_slaac(&self, prefix: u16) -> Result<Instant> {
        eventually(RECONCILE, "the nodes have SLAAC addresses", async || {
            for (node, suffix) in self.lab.nodes().iter().zip(0x11..) {
                let own = node.exec("ip", &["-6", "address", "show", "dev", "eth0"])?;
                ensure!(own.contains(&address(prefix, suffix).to_string()), "{own}");
            }
            Ok(clock::now())
        })
        .await
    }

    async fn check_addresses(&self, prefix: u16) -> Result<()> {
        for (name, _, host, suffix) in SERVICES {
            let addresses = self.lab.wait_addresses(name, 2).await?;
            ensure!(
                addresses == [IpAddr::from([192, 0, 2, host]), address(prefix, suffix)],
                "{name} has {addresses:?}"
            );
        }
        Ok(())
    }

    /// A release without `followPrefix` keeps only the suffixes that are requested or reserved.
    pub(super) async fn check_rolled_back(&self) -> Result<()> {
        for (name, _, host, suffix) in SERVICES {
            let addresses = self.lab.wait_addresses(name, 2).await?;
            let mut suffixes = if matches!(name, "reserved" | "requested") {
                suffix..=suffix
            } else {
                0x200..=0x207
            };
            let ipv4 = IpAddr::from([192, 0, 2, host]);
            ensure!(
                suffixes.any(|it| addresses == [ipv4, address(0, it)]),
                "{name} has {addresses:?}"
            );
        }
        Ok(())
    }

    pub(super) async fn check_served(&self, prefix: u16) -> Result<()> {
        self.check_addresses(prefix).await?;
        for (_, port, _, suffix) in SERVICES {
            self.lab
                .remote_host()?
                .http_get(address(prefix, suffix), port)
                .await?;
            self.lab.oracle()?.expect(address(prefix, suffix));
        }
        Ok(())
    }

    /// Checks that a routed client reaches every Service in a new prefix in time, and from then on.
    pub(super) async fn follows(&self, prefix: u16) -> Result<()> {
        let known = self.wait_slaac(prefix).await?;
        eventually(SETTLING, "the Services have moved", || self.check_served(prefix)).await?;
        let took = known.elapsed();
        println!("prefix {prefix:x} was reachable after {took:.1?}");
        ensure!(took <= LIMIT, "prefix {prefix:x} took {took:?}");
        throughout(LIMIT, "the Services stay reachable", || self.check_served(prefix)).await
    }

    pub(super) async fn stays(&self, prefix: u16, despite: &str) -> Result<()> {
        throughout(LIMIT, &format!("nothing moves despite {despite}"), || {
            self.check_addresses(prefix)
        })
        .await
    }

    /// Only the datapath shows the client's address to a pod on another node than the VIP.
    pub(super) async fn wait_steered(&self, prefix: u16) -> Result<()> {
        self.lab.wait_datapath().await?;
        eventually(REACTION, "the datapath serves IPv6", async || {
            let vip = address(prefix, 0x200);
            let served = self.lab.remote_host()?.http_get(vip, 80).await?;
            ensure!(served.client.ip() == address(1, 0x100), "{served:?}");
            ensure!(self.lab.owned(vip).await?.node != served.node);
            Ok(())
        })
        .await
    }

    /// Waits until the only finding of `doctor` about the pool has this text, or until there is none.
    pub(super) async fn wait_doctor(&self, text: Option<&str>) -> Result<()> {
        eventually(REACTION, &format!("doctor reports {text:?}"), async || {
            let report = tokio::task::block_in_place(|| Plugin::of(&self.lab).json("doctor"))?;
            let all = report["findings"].as_array().into_iter().flatten();
            let found = all.filter(|it| it["object"] == "AddressPool lan");
            let matches = found.map(|it| text.is_some_and(|text| it.to_string().contains(text)));
            ensure!(matches.eq(text.map(|_| true)), "{report}");
            Ok(())
        })
        .await
    }
}
