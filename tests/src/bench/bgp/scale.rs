//! Times how one node advertises 10,000 IPv4 addresses, and how they leave a dead node. Also measures the
//! memory that a session adds.
//!
//! The router is polled, so a time is an upper bound: it starts with the last poll that found no session.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_core::net::address::Family;
use ferrolb_crds::{BGPAdvertisement, BGPPeer};
use serde_json::json;
use tokio::time::sleep;

use super::{Args, Subject};
use crate::bench::percentile;
use crate::bench::rounds::{self, share};
use crate::bench::table::Table;
use crate::bgp::conventional::Fleet;
use crate::bgp::{self, NAME, Router, Speakers};
use crate::lab::node::Node;
use crate::lab::{Lab, as_soon_as, clock, eventually};
use crate::timeouts::SETTLING;

const ADDRESSES: u16 = 10_000;
const MAX_MILLIS: f64 = 1000.0;
const MAX_ADDED_MIB: f64 = 5.0;

/// The only node's speaker.
struct Sender<'a> {
    lab: &'a Lab,
    node: &'a Node,
    speakers: Speakers,
}

pub(super) async fn measure(args: &Args, table: &mut Table) -> Result<()> {
    println!("A session with {ADDRESSES} addresses.");
    let lab = Lab::builder().bare_nodes(1).crds().start().await?;
    let node = lab.node("n1")?;
    let vips = lab.store_routed_claims(Family::V4, ADDRESSES).await?;
    lab.put::<BGPAdvertisement>(NAME, json!({})).await?;
    if args.bird_rounds > 0 {
        let speakers = Speakers::Bird(Fleet::start(&lab, &vips, false).await?);
        let lab = &lab;
        Sender { lab, node, speakers }
            .measure(args, Subject::Bird, table)
            .await?;
    }
    if args.rounds > 0 {
        lab.start_speakers(&[]).await?;
        let (lab, speakers) = (&lab, Speakers::FerroLb);
        Sender { lab, node, speakers }
            .measure(args, Subject::FerroLb, table)
            .await?;
    }
    drop(lab);
    if args.rounds > 0 {
        fail_over(args, table).await?;
    }
    Ok(())
}

/// The time from a cut cable until the router's kernel has no route through that node.
async fn fail_over(args: &Args, table: &mut Table) -> Result<()> {
    let lab = Lab::builder().bare_nodes(3).crds().start().await?;
    lab.store_routed_claims(Family::V4, ADDRESSES).await?;
    lab.put::<BGPAdvertisement>(NAME, json!({})).await?;
    lab.put::<BGPPeer>(NAME, bgp::peer()).await?;
    lab.start_speakers(&[]).await?;
    let (host, node) = (lab.router()?, lab.node("n1")?);
    // The routes through `n1`, and all their next hops.
    let count = || {
        let (routes, own) = (
            host.exec("ip", &["-4", "route"])?,
            format!("via {} ", node.lan().ipv4()),
        );
        anyhow::Ok((
            routes.matches(&own).count(),
            routes.matches("nexthop via").count(),
        ))
    };
    let all = usize::from(ADDRESSES);
    for (index, &software) in args.routers.iter().enumerate() {
        let _router = Router::start(&lab, lab.router()?, software, NAME).await?;
        let rounds = share(args.rounds, index, args.routers.len()).len().clamp(1, 3);
        let times = rounds::times("failover", 0..rounds, async |_| {
            eventually(SETTLING, "the router uses all nodes", async || {
                ensure!(count()? == (all, 3 * all));
                Ok(())
            })
            .await?;
            let cut = clock::now();
            node.cut_link()?;
            // Reading the table competes with the router for the CPUs, so it starts late.
            sleep(Duration::from_millis(400)).await;
            let time = eventually(SETTLING, "the router has left the node", async || {
                ensure!(count()?.0 == 0);
                Ok(cut.elapsed())
            })
            .await?;
            node.restore_link()?;
            Ok(time)
        })
        .await?;
        let slowest = percentile(&times, 100)?;
        let name = format!(
            "{}: {ADDRESSES} addresses fail over, max",
            Subject::FerroLb.with_router(software)
        );
        table.row(name, slowest.as_secs_f64() * 1e3, "ms", Some(MAX_MILLIS));
    }
    Ok(())
}

impl Sender<'_> {
    /// Starts and ends without a `BGPPeer`.
    async fn measure(&self, args: &Args, subject: Subject, table: &mut Table) -> Result<()> {
        self.connect(false).await?;
        let (before, mut most) = (self.resident_mib()?, 0.0_f64);
        for (index, &software) in args.routers.iter().enumerate() {
            let rounds = share(args.rounds_of(subject), index, args.routers.len());
            if rounds.is_empty() {
                continue;
            }
            // The plugin needs the BGPPeer.
            self.lab.put::<BGPPeer>(NAME, bgp::peer()).await?;
            let router = Router::start(self.lab, self.lab.router()?, software, NAME).await?;
            self.lab.remove::<BGPPeer>(NAME).await?;
            let times = rounds::times("advertisement", rounds, async |_| {
                let time = self.advertise(&router).await?;
                most = most.max(self.resident_mib()?);
                self.connect(false).await?;
                Ok(time)
            })
            .await?;
            let name = format!(
                "{}: {ADDRESSES} addresses advertised",
                subject.with_router(software)
            );
            for (what, percent, budget) in [("p50", 50, None), ("max", 100, subject.budget(MAX_MILLIS))] {
                let millis = percentile(&times, percent)?.as_secs_f64() * 1e3;
                table.row(format!("{name}, {what}"), millis, "ms", budget);
            }
        }
        let name = format!("{}: memory with {ADDRESSES} addresses", subject.as_str());
        table.row(format!("{name}, before any session"), before, "MiB", None);
        let budget = subject.budget(MAX_ADDED_MIB);
        table.row(
            format!("{name}, added by the session"),
            most - before,
            "MiB",
            budget,
        );
        Ok(())
    }

    /// Opens the session, and returns the time from its start until the router has every route.
    async fn advertise(&self, router: &Router) -> Result<Duration> {
        let node = IpAddr::from(self.node.lan().ipv4());
        eventually(SETTLING, "the router has no session", async || {
            ensure!(router.received(node)?.is_none(), "the session is up");
            Ok(())
        })
        .await?;
        let mut down_at = clock::now();
        self.connect(true).await?;
        as_soon_as(SETTLING, "the router has every route", async || {
            let polled_at = clock::now();
            let received = router.received(node)?;
            if received.is_none() {
                down_at = polled_at;
            }
            ensure!(received == Some(ADDRESSES.into()), "it has {received:?}");
            Ok(down_at.elapsed())
        })
        .await
    }

    async fn connect(&self, is_connected: bool) -> Result<()> {
        match &self.speakers {
            Speakers::Bird(fleet) => fleet.connect(self.node, is_connected),
            Speakers::FerroLb if is_connected => self.lab.put::<BGPPeer>(NAME, bgp::peer()).await,
            Speakers::FerroLb => self.lab.remove::<BGPPeer>(NAME).await,
        }
    }

    fn resident_mib(&self) -> Result<f64> {
        let kib = match &self.speakers {
            Speakers::Bird(fleet) => fleet.on(self.node)?.process.resident_kib()?,
            Speakers::FerroLb => self.node.speaker()?.resident_kib()?,
        };
        Ok(kib as f64 / 1024.0)
    }
}
