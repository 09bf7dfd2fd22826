//! The [`LabBuilder`] options that deploy FerroLB and a Service in a new lab.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::lab::{Lab, LabBuilder};

/// The name of the Service and the application that [`LabBuilder::web`] creates.
pub const WEB: &str = "web";

/// The addresses of [`WEB`], which are the first of the default pool.
pub const VIPS: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 200)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x200)),
];

const DEFAULT_POOL: [&str; 2] = ["192.0.2.200-192.0.2.240", "2001:db8::200-2001:db8::240"];

/// What to deploy once the nodes are Ready.
#[derive(Clone, Debug, Default)]
pub(crate) struct Setup {
    crds: bool,
    pool: Option<Vec<String>>,
    candidates: Option<Vec<String>>,
    controllers: Option<(u16, Vec<String>)>,
    speakers: Option<Vec<String>>,
    web: Option<(Vec<String>, Value)>,
}

impl LabBuilder {
    /// Installs the CRDs. The other options here imply it.
    #[must_use]
    pub fn crds(mut self) -> Self {
        self.setup.crds = true;
        self
    }

    /// Starts controller replicas, which [`Lab::controllers`] returns. A test that kills or restarts them calls
    /// [`Lab::start_controller`] instead.
    #[must_use]
    pub fn controllers(mut self, replicas: u16, flags: &[&str]) -> Self {
        self.setup.controllers = Some((replicas, owned(flags)));
        self.crds()
    }

    /// Starts a speaker on every node.
    #[must_use]
    pub fn speakers(mut self, flags: &[&str]) -> Self {
        self.setup.speakers = Some(owned(flags));
        self.crds()
    }

    /// Creates the pool `lan` with these addresses.
    #[must_use]
    pub fn pool(mut self, addresses: &[&str]) -> Self {
        self.setup.pool = Some(owned(addresses));
        self.crds()
    }

    /// Lets only these nodes announce the pool `lan`, in an advertisement of the same name.
    #[must_use]
    pub fn candidates(mut self, nodes: &[&str]) -> Self {
        self.setup.candidates = Some(owned(nodes));
        self.default_pool()
    }

    /// Creates the dual-stack Service [`WEB`], with TCP and UDP port 80 and a pod on each of these nodes.
    ///
    /// The lab starts once the controller has allocated [`VIPS`] and, if there are speakers, a client is served.
    #[must_use]
    pub fn web(self, nodes: &[&str]) -> Self {
        self.web_with(nodes, json!({}))
    }

    /// Like [`LabBuilder::web`]; `spec` adds fields to the Service or replaces them.
    #[must_use]
    pub fn web_with(mut self, nodes: &[&str], spec: Value) -> Self {
        self.setup.web = Some((owned(nodes), spec));
        self.setup.controllers.get_or_insert((1, Vec::new()));
        self.default_pool()
    }

    fn default_pool(mut self) -> Self {
        self.setup.pool.get_or_insert_with(|| owned(&DEFAULT_POOL));
        self.crds()
    }
}

impl Setup {
    pub(crate) async fn deploy(self, lab: &mut Lab) -> Result<()> {
        if self.crds {
            lab.install_crds().await?;
        }
        if let Some(addresses) = self.pool {
            let mut spec = serde_json::Map::from_iter([("addresses".to_owned(), json!(addresses))]);
            if let Some(nodes) = self.candidates {
                let hostname = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": nodes});
                let layer2 = json!([{"name": "lan", "nodeSelectors": [{"matchExpressions": [hostname]}]}]);
                spec.insert("layer2".to_owned(), layer2);
                lab.candidates = nodes;
            }
            lab.create_pool_with("lan", spec.into()).await?;
        }
        if let Some((nodes, spec)) = &self.web {
            lab.run_app(WEB, &borrowed(nodes)).await?;
            lab.create_load_balancer(WEB, spec.clone()).await?;
        }
        if let Some((replicas, flags)) = self.controllers {
            lab.controllers = lab.start_controller(replicas, &borrowed(&flags)).await?;
        }
        if self.web.is_some() {
            let vips = lab.wait_addresses(WEB, VIPS.len()).await?;
            ensure!(vips == VIPS, "the pool must start with {VIPS:?}, not {vips:?}");
        }
        match (self.speakers, self.web) {
            (None, _) => Ok(()),
            (Some(flags), None) => lab.start_speakers(&borrowed(&flags)).await,
            (Some(flags), Some(_)) => lab.start_serving(&VIPS, &borrowed(&flags)).await,
        }
    }
}

impl Lab {
    /// Starts the speakers once every candidate's kube-proxy forwards the VIPs, and waits until a client is served.
    pub async fn start_serving(&self, vips: &[IpAddr], speaker_flags: &[&str]) -> Result<()> {
        for node in &self.candidates {
            self.node(node)?.wait_forwards(vips).await?;
        }
        self.start_speakers(speaker_flags).await?;
        for vip in vips {
            self.wait_served(*vip).await?;
        }
        Ok(())
    }
}

fn owned(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|&text| text.to_owned()).collect()
}

fn borrowed(texts: &[String]) -> Vec<&str> {
    texts.iter().map(String::as_str).collect()
}
