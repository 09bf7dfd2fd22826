//! The router of a scenario: its sessions with the nodes, and its routes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};

use super::Speakers;
use super::router::{Connection, Router};
use crate::lab::node::Node;
use crate::lab::{Lab, eventually};
use crate::timeouts::SETTLING;

/// A router that forwards the VIPs to the nodes.
pub(crate) struct Peering<'a> {
    lab: &'a Lab,
    router: &'a Router,
    vips: Vec<IpAddr>,
    /// The router's connections at the last comparison.
    connections: BTreeSet<Connection>,
    tag: u16,
}

impl<'a> Peering<'a> {
    /// Fails unless every node has a session.
    pub(crate) fn new(lab: &'a Lab, router: &'a Router, vips: Vec<IpAddr>) -> Result<Self> {
        let connections = router.connections()?;
        ensure!(
            connections.len() == lab.nodes().len(),
            "expected a connection from each node: {connections:?}"
        );
        Ok(Self {
            lab,
            router,
            vips,
            connections,
            tag: 0,
        })
    }

    pub(crate) const fn router(&self) -> &'a Router {
        self.router
    }

    /// The nodes, apart from the `affected` ones, whose sessions were closed since the last call.
    pub(crate) fn closed_sessions(&mut self, affected: &[&Node]) -> Result<Vec<IpAddr>> {
        let open = self.router.connections()?;
        let is_affected = |address: &IpAddr| affected.iter().any(|node| *address == node.lan().ipv4());
        let closed = self
            .connections
            .difference(&open)
            .map(|connection| connection.node);
        let closed = closed.filter(|address| !is_affected(address)).collect();
        self.connections = open;
        Ok(closed)
    }

    pub(crate) async fn busiest_node(&self, turn: usize) -> Result<&'a Node> {
        let lab = self.lab;
        let entries = eventually(SETTLING, "the next hops are resolved", async || {
            let vips = self.vips.iter().copied();
            vips.map(|vip| self.router.entry_nodes(lab, vip))
                .collect::<Result<Vec<_>>>()
        })
        .await?;
        let nodes = lab.nodes().iter().cycle().skip(turn).take(lab.nodes().len());
        let load = |node: &&Node| {
            entries
                .iter()
                .filter(|names| names.contains(&node.name()))
                .count()
        };
        nodes.max_by_key(load).context("the lab has no nodes")
    }

    /// Gives all routes a new community, and waits until the router has it from every node.
    pub(crate) async fn retag(&mut self, speakers: &mut Speakers) -> Result<()> {
        self.tag += 1;
        let lab = self.lab;
        let expected = BTreeSet::from([speakers.set_tag(lab, self.tag).await?]);
        eventually(SETTLING, &format!("all routes have {expected:?}"), async || {
            for &vip in &self.vips {
                let paths = self.router.paths(vip)?;
                let tagged = paths.iter().filter(|path| path.communities == expected);
                ensure!(tagged.count() == lab.nodes().len(), "{vip} has {paths:?}");
            }
            Ok(())
        })
        .await
    }
}
