//! An image registry inside the lab. It has the same loopback address on the host and on every node, where
//! container tools allow plain HTTP.

use std::fs;
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;
use serde_json::json;

use super::control_plane::{forward, start_forward};
use crate::lab::node::Node;
use crate::lab::process::{Launch, Process};
use crate::lab::{Lab, eventually, http};

/// In the control plane's namespace.
const LISTEN: &str = "127.0.0.1:5000";

/// A running registry. Dropping it stops it.
#[derive(Debug)]
pub struct Registry {
    /// Its host and port.
    pub address: String,
    /// Freeze it to delay pulls.
    pub server: Process,
    forwards: Mutex<Vec<Process>>,
}

impl Registry {
    /// Makes the registry reachable from a node, until that node is powered off.
    pub async fn connect(&self, lab: &Lab, node: &Node) -> Result<()> {
        let name = format!("fwd-registry-{}", self.forwards.lock().len());
        let mut launch = forward(&name, &lab.artifacts, &lab.control_plane.netns, LISTEN);
        launch.netns = Some(node.netns()?);
        let (process, _) = start_forward(&lab.home, &launch.args(["-listen", &self.address])).await?;
        self.forwards.lock().push(process);
        Ok(())
    }
}

impl Lab {
    /// Starts an empty registry.
    pub async fn start_registry(&self) -> Result<Registry> {
        let (home, artifacts, netns) = (&self.home, &self.artifacts, &self.control_plane.netns);
        let config = json!({
            "version": "0.1",
            "storage": {"filesystem": {"rootdirectory": home.path("registry")}},
            "http": {"addr": LISTEN},
        });
        let path = home.path("registry.yaml");
        fs::write(&path, config.to_string())?;
        let server = Launch::new("registry", netns, artifacts.registry())
            .args(["serve"])
            .args([path])
            .start(home)?;
        let (on_host, address) =
            start_forward(home, &forward("fwd-registry", artifacts, netns, LISTEN)).await?;
        let registry = Registry {
            address,
            server,
            forwards: vec![on_host].into(),
        };
        for node in &self.nodes {
            registry.connect(self, node).await?;
        }
        let answers = async || http::request(netns, "GET", LISTEN.parse()?, "/v2/").await;
        eventually(Duration::from_secs(30), "the registry answers", answers).await?;
        Ok(registry)
    }
}
