//! Installs the marks and routes for the pools' gateways of one IP family. They stay in force across a restart.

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
    unused: BTreeSet<String>,
}

impl ReplyRouting {
    pub(crate) fn open(family: Family) -> io::Result<Self> {
        let (table, socket) = (
            Table::open(Scope::new(family, Role::Replies))?,
            rtnetlink::Socket::open()?,
        );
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

    /// Returns whether [`Self::unused`] changed. Without a host, as while the node lacks its address, the routes stay.
    pub(crate) fn update(&mut self, now: Duration, host: Option<&Host>, wanted: &[Wanted<'_>]) -> bool {
        let describe = |problem: &str| wanted.first().map(|it| it.describe(problem));
        let mut unused = BTreeSet::new();
        if let Some(host) = host {
            let exits;
            (exits, unused) = self.gateways.decide(now, host, wanted, |link, address| {
                self.socket.resolve(link, address)
            });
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
        std::mem::replace(&mut self.unused, unused) != self.unused
    }

    fn install(&mut self, host: &Host, exits: &Exits<'_>) -> Result<()> {
        if exits.is_empty() {
            return self.remove();
        }
        self.is_installed = true;
        let entries = replies::routing(exits, routing::is_strict);
        self.routing
            .apply(&self.socket, &entries)
            .context("policy routing")?;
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
