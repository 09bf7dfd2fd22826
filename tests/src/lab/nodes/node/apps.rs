//! Starts and stops emulated pods on a process node.

use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use serde_json::Value;

use super::Node;
use crate::lab::netns::Netns;
use crate::lab::nodes::app::AppPod;

impl Node {
    /// Starts an application server and returns its Pod manifest.
    pub(crate) fn start_app(&self, app: &str) -> Result<Value> {
        let mut state = self.state.lock();
        let running = state.running.as_ref();
        let netns = running
            .with_context(|| format!("{} is powered off", self.name()))?
            .machine
            .netns
            .clone();
        // Number 1 is the gateway.
        let number = (2..=250).find(|number| !state.pods.iter().any(|pod| pod.number() == *number));
        let number = number.context("the node's pod network is full")?;
        let mut pod = AppPod::new(app, self.addresses, number);
        pod.start(&self.site.home, &self.site.artifacts, &netns)?;
        let object = pod.object();
        state.pods.push(pod);
        Ok(object)
    }

    /// The names of an application's Pods on this node, oldest first.
    pub(crate) fn app_pods(&self, app: &str) -> Vec<String> {
        let state = self.state.lock();
        let pods = state.pods.iter().filter(|pod| pod.app == app);
        pods.map(AppPod::name).collect()
    }

    /// The namespace and IPv4 address of an application's first pod on this node.
    pub fn app_network(&self, app: &str) -> Result<(Netns, Ipv4Addr)> {
        let state = self.state.lock();
        let network = state
            .pods
            .iter()
            .find(|pod| pod.app == app)
            .and_then(AppPod::network);
        network.with_context(|| format!("{app} does not run on {}", self.name()))
    }

    /// Kills a pod's server.
    pub(crate) fn stop_pod(&self, name: &str) -> Result<()> {
        let pods = &mut self.state.lock().pods;
        let index = pods.iter().position(|pod| pod.name() == name);
        let index = index.with_context(|| format!("{} has no pod {name}", self.name()))?;
        pods.remove(index).stop()
    }
}
