//! Routes the replies from a pool's VIPs through that pool's gateway, for one IP family.
//!
//! An nftables table marks the replies, and policy routing sends marked packets to the gateway. Both stay in force
//! across a restart of the proxy.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use anyhow::{Context, Result};
use ferrolb_core::net::address::Family;
use tracing::warn;

use super::command::Scope;
use super::routing::{self, Routing};
use super::rtnetlink;
use super::table::Table;
use crate::rules::Role;
use crate::rules::plan::replies;
use crate::steering::Host;
use crate::steering::gateways::{Exits, Gateways, Wanted};

pub(crate) struct ReplyRouting {
    gateways: Gateways,
    table: Table,
    routing: Routing,
    socket: rtnetlink::Socket,
    /// Whether this process or an earlier one has left anything in the kernel.
    is_installed: bool,
    /// A message for each gateway that this node cannot use.
    unused: BTreeSet<String>,
}

impl ReplyRouting {
    pub(crate) fn open(family: Family) -> io::Result<Self> {
        let table = Table::open(Scope::new(family, Role::Replies))?;
        let socket = rtnetlink::Socket::open()?;
        let routing = Routing::inherit(&socket, family);
        Ok(Self {
            gateways: Gateways::default(),
            is_installed: table.exists() || routing.has_inherited(),
            routing,
            table,
            socket,
            unused: BTreeSet::new(),
        })
    }

    pub(crate) const fn is_installed(&self) -> bool {
        self.is_installed
    }

    /// Describes the gateways that this node cannot use.
    pub(crate) fn unused(&self) -> Vec<String> {
        self.unused.iter().cloned().collect()
    }

    /// Keeps the previous process's routes and routing rules while the pools are unknown, as in an API server outage.
    pub(crate) fn repair_inherited(&self) {
        self.routing.repair_inherited(&self.socket);
    }

    /// Installs the routing for the `wanted` gateways, and returns whether [`Self::unused`] changed. Without a `host`,
    /// as while the node lacks its address, the routes stay as they are.
    pub(crate) fn update(&mut self, now: Duration, host: Option<&Host>, wanted: &[Wanted<'_>]) -> bool {
        // A problem that affects all gateways is reported for the first one only.
        let describe = |problem: &str| wanted.first().map(|first| first.describe(problem));
        let mut unused = BTreeSet::new();
        if let Some(host) = host {
            let resolve = |link, address| self.socket.resolve(link, address);
            let (exits, unusable) = self.gateways.decide(now, host, wanted, resolve);
            unused = unusable;
            if let Err(error) = self.install(host, &exits) {
                unused.extend(describe(&format!("was rejected by the kernel: {error:#}")));
            }
        } else {
            unused.extend(describe("needs the datapath, which is off for this IP family"));
        }
        for gateway in unused.difference(&self.unused) {
            warn!(
                event = "gateway_unused",
                gateway, "Replies follow the node's own routes instead of a pool's gateway"
            );
        }
        let has_changed = unused != self.unused;
        self.unused = unused;
        has_changed
    }

    fn install(&mut self, host: &Host, exits: &Exits<'_>) -> Result<()> {
        if exits.is_empty() {
            return self.remove();
        }
        self.is_installed = true;
        // The routes and routing rules. They depend on whether each interface has a strict reverse path filter.
        let entries = replies::routing(exits, routing::is_strict);
        self.routing
            .apply(&self.socket, &entries)
            .context("policy routing")?;
        // If another program has changed the table, this makes `apply` reload it.
        self.table.detect_damage();
        self.table.apply(replies::ruleset(host, exits)).map(drop)
    }

    pub(crate) fn remove(&mut self) -> Result<()> {
        if self.is_installed {
            self.table.delete()?;
            self.routing
                .apply(&self.socket, &BTreeSet::new())
                .context("policy routing")?;
            self.is_installed = false;
        }
        Ok(())
    }
}
