//! Counts the hops after the node where a packet enters, while pods come and go and the traffic moves.
//!
//! kube-proxy needs at most one, but loses its flows in a move, so these rows have no twin.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use super::clients::Clients;
use super::tap::Tap;
use super::{OWNER, Run};

/// How much traffic a flow may need to shorten its path after a move.
const LEARNING: Duration = Duration::from_secs(1);

/// In layer 2, this node has no pod and takes the VIPs over.
const SPARE: &str = "n5";

struct Meter<'a, 'b> {
    run: &'a mut Run<'b>,
    tap: Tap,
    vips: Vec<IpAddr>,
    has_affinity: bool,
    /// The nodes with neither a VIP nor a pod. Behind a router, every node attracts traffic or has a pod.
    uninvolved: &'static [&'static str],
    /// The most hops in each measurement.
    results: Vec<usize>,
}

pub(super) async fn count(run: &mut Run<'_>, affinity: &str) -> Result<String> {
    let (lab, app) = (run.lab, run.name.clone());
    let added = if run.router.is_some() { "n1" } else { "n4" };
    lab.run_app(&app, &["n2", "n3"]).await?;
    let mut meter = Meter {
        vips: run.create(&app, json!({"sessionAffinity": affinity})).await?,
        tap: Tap::open(lab)?,
        has_affinity: affinity != "None",
        uninvolved: &["n4", SPARE],
        results: Vec::new(),
        run,
    };
    meter.drain(false).await?;
    let mut oldest = meter.open("at first", &["n2", "n3"]).await?;

    lab.run_app(&app, &[added]).await?;
    meter.uninvolved = &[SPARE];
    let mut older = meter.open("after a scale-up", &["n2", "n3", added]).await?;
    meter.resume("after a scale-up, older", &mut oldest, 1).await?;

    older.leave("n2");
    lab.stop_app(&app, "n2").await?;
    let mut silent = meter.open("after a scale-down", &["n3", added]).await?;
    meter.resume("after a scale-down, older", &mut older, 1).await?;
    let mut active = Clients::open(lab, &meter.vips)?;

    // From here on, a third of the silent and the active flows hash to another node than their own.
    lab.run_app(&app, &["n2"]).await?;
    meter
        .run
        .wait_reached(&meter.vips, &["n2", "n3", added], true)
        .await?;
    meter
        .resume("after a second scale-up, older", &mut active, 1)
        .await?;

    if meter.run.router.is_none() {
        meter.run.hand_over(&meter.vips, SPARE).await?;
        meter.uninvolved = &[OWNER];
    }
    meter.drain(true).await?;
    meter.follow_move("after a move, silent", &mut silent).await?;
    meter.follow_move("after a move, active", &mut active).await?;
    meter.open("after a move", &["n2", "n3", added]).await?;
    Ok(format!("most hops in each measurement: {:?}", meter.results))
}

impl Meter<'_, '_> {
    /// Measures new clients, once the pods on these nodes are in use.
    async fn open(&mut self, when: &str, nodes: &[&str]) -> Result<Clients> {
        self.run.wait_reached(&self.vips, nodes, true).await?;
        self.tap.clear()?;
        let mut clients = Clients::open(self.run.lab, &self.vips)?;
        self.judge(&format!("{when}, new flows"), &clients, 1)?;
        self.resume(&format!("{when}, established"), &mut clients, 1)
            .await?;
        Ok(clients)
    }

    /// Measures an exchange on each flow, and with affinity, a further flow of each client.
    async fn resume(&mut self, which: &str, clients: &mut Clients, limit: usize) -> Result<()> {
        let flows = format!("{which} flows");
        self.tap.clear()?;
        self.run.report(&flows, &clients.exchange().await);
        self.judge(&flows, clients, limit)?;
        if self.has_affinity {
            let flows = format!("{which} clients' further flows");
            self.run.report(&flows, &clients.reconnect()?);
            self.judge(&flows, clients, limit)?;
        }
        Ok(())
    }

    async fn follow_move(&mut self, which: &str, clients: &mut Clients) -> Result<()> {
        // First, because an established flow could tell the new owner where its client is pinned.
        if self.has_affinity {
            self.run
                .report(&format!("{which} clients return"), &clients.reconnect()?);
        }
        self.run.report(
            &format!("{which} flows resume"),
            &clients.exchange_for(LEARNING).await,
        );
        self.resume(which, clients, 2).await
    }

    fn judge(&mut self, flows: &str, clients: &Clients, limit: usize) -> Result<()> {
        let paths = self.tap.take(clients)?;
        self.results.push(paths.most_hops());
        self.run
            .report(&format!("{flows}, hop limit {limit}"), &paths.longer_than(limit));
        for node in self
            .uninvolved
            .iter()
            .filter(|node| paths.receivers.contains(**node))
        {
            self.run
                .problems
                .push(format!("{flows} reached {node}, which has neither VIP nor pod"));
        }
        Ok(())
    }

    /// Behind a router, moves the traffic off n3 or back.
    async fn drain(&self, is_drained: bool) -> Result<()> {
        let (lab, Some(router)) = (self.run.lab, self.run.router) else {
            return Ok(());
        };
        let change = if is_drained {
            "ferrolb.io/drain="
        } else {
            "ferrolb.io/drain-"
        };
        lab.kubectl(["annotate", "node", "n3", change])?;
        let entries = ["n1", "n2"].into_iter().chain((!is_drained).then_some("n3"));
        router
            .wait_entry_nodes(lab, &self.vips, &BTreeSet::from_iter(entries.map(str::to_owned)))
            .await
    }
}
