//! Failures and planned changes under traffic from behind the router. Each returns once the traffic is steady again.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use tokio::time::sleep;

use super::router::{Connection, Router};
use super::{Speakers, Stage};
use crate::lab::node::Node;
use crate::lab::{clock, eventually};
use crate::survival::{Event, Failure, Load, Loss, Outcome, Traffic, outcomes};
use crate::timeouts::SETTLING;

/// It leaves one node, which cannot tell that from its own isolation, and therefore resets no connection.
const SECOND_DEATH: &str = "second node dies";

/// A sequence of events under continuous traffic to the Services with a pod on every node.
pub struct Scenario<'a> {
    stage: &'a Stage,
    router: &'a Router,
    speakers: Speakers,
    traffic: Traffic,
    /// Each with the unaffected nodes whose sessions it closed.
    events: Vec<(Event, Vec<IpAddr>)>,
    /// The router's connections at the end of the last event.
    connections: BTreeSet<Connection>,
    /// The nodes that have failed and not returned.
    failed: Vec<(&'a Node, Loss)>,
    tag: u16,
}

/// What one event did.
#[derive(Clone, Debug)]
pub struct Round {
    /// The event.
    pub event: Event,
    /// One for each VIP.
    pub outcomes: Vec<Outcome>,
    /// The nodes whose sessions were closed although the event did not concern them.
    pub closed_sessions: Vec<IpAddr>,
}

impl<'a> Scenario<'a> {
    /// Waits until the router forwards to every node, and starts the traffic.
    pub async fn start(stage: &'a Stage, router: &'a Router, speakers: Speakers, load: Load) -> Result<Self> {
        let (lab, vips) = (stage.lab(), stage.vips());
        speakers.wait_connected(lab).await?;
        router.wait_entry_nodes(lab, &vips, &stage.node_names()).await?;
        let traffic = stage.traffic(&vips, load).await?;
        let connections = router.connections()?;
        ensure!(
            connections.len() == lab.nodes().len(),
            "expected a connection from each node: {connections:?}"
        );
        Ok(Self {
            stage,
            router,
            speakers,
            traffic,
            events: Vec::new(),
            connections,
            failed: Vec::new(),
            tag: 0,
        })
    }

    /// Stops the traffic and says what each event did.
    pub async fn finish(self) -> Result<Vec<Round>> {
        let logs = self.traffic.stop().await?;
        let events: Vec<_> = self.events.iter().map(|(event, _)| event.clone()).collect();
        let outcomes = outcomes(&events, &logs);
        let rounds = self.events.into_iter().zip(outcomes.chunks(logs.len()));
        let round = |((event, closed_sessions), outcomes): (_, &[Outcome])| Round {
            event,
            outcomes: outcomes.to_vec(),
            closed_sessions,
        };
        Ok(rounds.map(round).collect())
    }

    /// Drains a node, and undrains it once its traffic has moved.
    pub async fn drain(&mut self, node: &Node) -> Result<()> {
        self.begin("drain and undrain");
        let (lab, vips, all) = (self.stage.lab(), self.stage.vips(), self.stage.node_names());
        let others = &all - &BTreeSet::from([node.name()]);
        self.speakers.drain(lab, node, true).await?;
        self.router.wait_advertisers(lab, &vips, &others).await?;
        self.traffic.settle().await?;
        self.speakers.drain(lab, node, false).await?;
        self.router.wait_advertisers(lab, &vips, &all).await?;
        self.end(&[]).await
    }

    /// Stops a speaker, and starts it again once the traffic has been steady without it.
    pub async fn restart(&mut self, node: &Node) -> Result<()> {
        self.begin("speaker restart");
        self.speakers.stop(node).await?;
        self.traffic.settle().await?;
        self.speakers.start(self.stage.lab(), node).await?;
        self.speakers.wait_connected(self.stage.lab()).await?;
        self.end(&[node]).await
    }

    /// Stops all speakers at once, and starts them again once the traffic has been steady without them.
    pub async fn restart_all(&mut self) -> Result<()> {
        self.begin("restart of all speakers");
        let (lab, nodes) = (self.stage.lab(), Vec::from_iter(self.stage.lab().nodes()));
        try_join_all(nodes.iter().map(|node| node.term_speaker())).await?;
        self.traffic.settle().await?;
        nodes.iter().try_for_each(|node| node.start_speaker())?;
        self.speakers.wait_connected(lab).await?;
        self.end(&nodes).await
    }

    /// Restarts the speaker and the proxy of one node after another, as an upgrade does.
    pub async fn upgrade(&mut self) -> Result<()> {
        self.begin("rolling upgrade");
        let lab = self.stage.lab();
        for node in lab.nodes() {
            tokio::try_join!(self.speakers.stop(node), node.term_datapath())?;
            node.start_datapath()?;
            self.speakers.start(lab, node).await?;
            node.wait_datapath(lab.nodes().len() - 1).await?;
            self.compare_connections(&[node])?;
        }
        self.speakers.wait_connected(lab).await?;
        self.end(&[]).await
    }

    /// Changes the community of all routes.
    pub async fn reconfigure(&mut self) -> Result<()> {
        self.begin("change of configuration");
        self.retag().await?;
        self.end(&[]).await
    }

    /// Kills the API server for a while. The event lasts until every speaker follows a change again.
    pub async fn lose_api_server(&mut self, length: Duration) -> Result<()> {
        self.begin("API server outage");
        let api_server = self.stage.lab().api_server();
        api_server.stop()?;
        sleep(length).await;
        api_server.start().await?;
        self.retag().await?;
        self.end(&[]).await
    }

    /// The node that the router uses for the most VIPs. `turn` breaks ties.
    pub async fn busiest_node(&self, turn: usize) -> Result<&'a Node> {
        let lab = self.stage.lab();
        let entries = eventually(SETTLING, "the next hops are resolved", async || {
            let vips = self.stage.vips().into_iter();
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

    /// Fails a node.
    pub async fn fail(&mut self, node: &'a Node, loss: Loss) -> Result<()> {
        let failure = Failure {
            node: node.name(),
            owned: Vec::new(),
        };
        let name = if self.failed.is_empty() {
            "node dies"
        } else {
            SECOND_DEATH
        };
        self.push(name, Some(failure));
        self.failed.push((node, loss));
        match loss {
            Loss::Power => self.speakers.power_off(node).await?,
            Loss::Cable => node.cut_link()?,
            Loss::Frames => self.stage.lab().block_port(&node.name())?,
        }
        self.end(&Vec::from_iter(self.failed.iter().map(|(node, _)| *node)))
            .await
    }

    /// Repairs the failed nodes.
    pub async fn restore(&mut self) -> Result<()> {
        self.begin("node returns");
        let (lab, failed) = (self.stage.lab(), std::mem::take(&mut self.failed));
        for (node, loss) in &failed {
            match loss {
                Loss::Power => self.speakers.boot(lab, node).await?,
                Loss::Cable => node.restore_link()?,
                Loss::Frames => lab.heal_lan()?,
            }
        }
        lab.wait_datapath().await?;
        self.speakers.wait_connected(lab).await?;
        self.end(&Vec::from_iter(failed.iter().map(|(node, _)| *node)))
            .await
    }

    /// Kills a node's speaker and proxy and removes all its rules, as `k3s-killall.sh` does, and then reboots it.
    pub async fn kill_programs(&mut self, node: &'a Node) -> Result<()> {
        let failure = Failure {
            node: node.name(),
            owned: Vec::new(),
        };
        self.push("programs are killed", Some(failure));
        node.kill_speaker()?;
        node.kill_datapath()?;
        node.freeze_proxy()?;
        node.exec("sh", &["-c", "nft flush ruleset; conntrack -F"])?;
        self.end(&[node]).await?;
        node.power_off().await?;
        self.failed.push((node, Loss::Power));
        self.restore().await
    }

    /// Waits until the router forwards to every node.
    pub async fn wait_all_nodes(&self) -> Result<()> {
        let (lab, nodes) = (self.stage.lab(), self.stage.node_names());
        self.router
            .wait_entry_nodes(lab, &self.stage.vips(), &nodes)
            .await
    }

    /// Starts an event during which no connection may fail.
    pub fn begin(&mut self, name: &str) {
        self.push(name, None);
    }

    /// Waits until the traffic is steady. The event may have closed only the sessions of the `affected` nodes.
    pub async fn end(&mut self, affected: &[&Node]) -> Result<()> {
        self.traffic.settle().await?;
        self.compare_connections(affected)
    }

    fn push(&mut self, name: &str, failure: Option<Failure>) {
        let event = Event {
            name: name.to_owned(),
            at: clock::now(),
            failure,
            disruption: None,
        };
        self.events.push((event, Vec::new()));
    }

    fn compare_connections(&mut self, affected: &[&Node]) -> Result<()> {
        let open = self.router.connections()?;
        let is_affected = |address: &IpAddr| affected.iter().any(|node| *address == node.lan().ipv4());
        let closed = self
            .connections
            .difference(&open)
            .map(|connection| connection.node);
        let (_, recorded) = self.events.last_mut().context("no event has begun")?;
        recorded.extend(closed.filter(|address| !is_affected(address)));
        self.connections = open;
        Ok(())
    }

    /// Gives all routes a new community, and waits until the router has it from every node.
    async fn retag(&mut self) -> Result<()> {
        self.tag += 1;
        let lab = self.stage.lab();
        let expected = BTreeSet::from([self.speakers.set_tag(lab, self.tag).await?]);
        eventually(SETTLING, &format!("all routes have {expected:?}"), async || {
            for vip in self.stage.vips() {
                let paths = self.router.paths(vip)?;
                let tagged = paths.iter().filter(|path| path.communities == expected);
                ensure!(tagged.count() == lab.nodes().len(), "{vip} has {paths:?}");
            }
            Ok(())
        })
        .await
    }
}

impl Round {
    /// The longest time for which new connections to one of the VIPs failed.
    pub fn outage(&self) -> Duration {
        let outages = self.outcomes.iter().map(|outcome| outcome.outage);
        outages.max().unwrap_or_default()
    }

    /// Describes the connections and BGP sessions that should have survived, and did not.
    pub fn damage(&self) -> Vec<String> {
        let closed = self.closed_sessions.iter();
        let closed = closed.map(|node| format!("{}: the session of {node} was closed", self.event.name));
        let connections = self
            .outcomes
            .iter()
            .flat_map(|outcome| match self.event.name.as_str() {
                SECOND_DEATH => outcome.broken.clone(),
                _ => outcome.damage(),
            });
        connections.chain(closed).collect()
    }
}
