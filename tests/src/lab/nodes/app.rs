//! Emulates a pod on a process node: a server in its own namespace behind a veth, and a Pod object from which the
//! control plane derives EndpointSlices.

use std::net::{Ipv4Addr, Ipv6Addr};

use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::agent::POD_ADDRESSES;
use crate::lab::artifacts::Artifacts;
use crate::lab::home::Home;
use crate::lab::lean;
use crate::lab::netns::Netns;
use crate::lab::network::NodeAddresses;
use crate::lab::process::{Launch, Process};

/// The server's TCP and UDP port.
pub(crate) const APP_PORT: u16 = 8080;

/// An emulated pod.
#[derive(Debug)]
pub(crate) struct AppPod {
    pub(crate) app: String,
    node: NodeAddresses,
    number: u8,
    running: Option<(Netns, Process)>,
}

impl AppPod {
    pub(crate) fn new(app: &str, node: NodeAddresses, number: u8) -> Self {
        Self {
            app: app.to_owned(),
            node,
            number,
            running: None,
        }
    }

    /// The name of the Pod object.
    pub(crate) fn name(&self) -> String {
        format!("{}-{}-{}", self.app, self.node.name(), self.number)
    }

    /// The host part of the pod's addresses.
    pub(crate) fn number(&self) -> u8 {
        self.number
    }

    /// The namespace and IPv4 address, while the pod runs.
    pub(crate) fn network(&self) -> Option<(Netns, Ipv4Addr)> {
        let (netns, _) = self.running.as_ref()?;
        Some((netns.clone(), self.addresses().0))
    }

    /// Creates the namespace, links it to the node and starts the server.
    pub(crate) fn start(&mut self, home: &Home, artifacts: &Artifacts, node: &Netns) -> Result<()> {
        let role = format!("{}p{}", self.node.name(), self.number);
        let pod = node.create_sibling(home.id(), &role)?;
        let ((gateway4, gateway6), (ipv4, ipv6)) = (self.node.pod(1), self.addresses());
        // Named like a CNI plugin's interface, so that speakers ignore it.
        let link = format!("veth-p{}", self.number);
        // The kernel removes an earlier pod's namespace asynchronously, so its link may or may not be gone.
        let _ = node.ip(&[&format!("link del {link}")]);
        node.ip(&[
            &format!("link add {link} type veth peer name eth0 netns {}", pod.name()),
            &format!("addr add {gateway4}/32 dev {link}"),
            &format!("addr add {gateway6}/128 dev {link} nodad"),
            &format!("link set {link} up"),
            &format!("route add {ipv4}/32 dev {link} src {gateway4}"),
            &format!("route add {ipv6}/128 dev {link}"),
        ])?;
        pod.ip(&[
            &format!("addr add {ipv4}/32 dev eth0"),
            &format!("addr add {ipv6}/128 dev eth0 nodad"),
            "link set eth0 up",
            &format!("route add {gateway4}/32 dev eth0"),
            &format!("route add {gateway6}/128 dev eth0"),
            &format!("route add default via {gateway4}"),
            &format!("route add default via {gateway6}"),
        ])?;
        let launch = Launch::new(self.name(), &pod, artifacts.testapp())
            .args([
                "serve",
                &format!("-http=:{APP_PORT}"),
                &format!("-udp=:{APP_PORT}"),
            ])
            .env("POD_NAME", self.name())
            .env("NODE_NAME", self.node.name());
        self.running = Some((pod, lean::prioritize(launch).start(home)?));
        Ok(())
    }

    /// Sends the server a signal.
    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        let (_, server) = self.running.as_ref().context("the pod does not run")?;
        server.signal(signal)
    }

    /// Kills the server and removes the namespace.
    pub(crate) fn stop(&mut self) -> Result<()> {
        if let Some((netns, process)) = self.running.take() {
            drop(process);
            netns.delete()?;
        }
        Ok(())
    }

    /// The Pod manifest.
    pub(crate) fn object(&self) -> Value {
        let (ipv4, ipv6) = self.addresses();
        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "name": self.name(),
                "labels": { "app": self.app },
                "annotations": { POD_ADDRESSES: format!("{ipv4},{ipv6}") },
            },
            "spec": {
                "nodeName": self.node.name(),
                "automountServiceAccountToken": false,
                "containers": [{
                    "name": "testapp",
                    "image": "ferrolb.test/testapp:1",
                    "ports": [
                        { "name": "tcp", "containerPort": APP_PORT, "protocol": "TCP" },
                        { "name": "udp", "containerPort": APP_PORT, "protocol": "UDP" },
                    ],
                }],
                "tolerations": [{ "operator": "Exists" }],
            },
        })
    }

    fn addresses(&self) -> (Ipv4Addr, Ipv6Addr) {
        self.node.pod(self.number)
    }
}
