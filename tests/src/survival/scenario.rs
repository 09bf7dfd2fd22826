//! The events that connections must survive. Each returns once the traffic is steady again.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use tokio::time::sleep;

use super::round::SECOND_DEATH;
use super::{APP, Disturbance, Event, Failure, Flows, Load, Outcome, Round, Stage, outcomes};
use crate::bgp::{Peering, Router, Speakers};
use crate::lab::clock;
use crate::lab::node::Node;

const NO_ROUTER: &str = "this event needs a scenario with a router";

/// What a failing node loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// It boots later, without rules or connections.
    Power,
    /// Its LAN link.
    Cable,
    /// Every frame, while its link keeps the carrier, as is usual for a VM.
    Frames,
}

/// A sequence of events under continuous traffic.
pub struct Scenario<'a> {
    stage: &'a Stage,
    speakers: Speakers,
    /// `None` in layer 2.
    peering: Option<Peering<'a>>,
    traffic: Flows,
    /// Their outcomes are known only at the end.
    rounds: Vec<Round>,
    /// The nodes that have failed and not returned, each with the VIPs that it owned.
    down: Vec<(&'a Node, Loss, Vec<IpAddr>)>,
}

impl<'a> Scenario<'a> {
    /// Starts the traffic to [`Stage::vips`].
    pub async fn start(stage: &'a Stage, load: Load) -> Result<Self> {
        Ok(Self {
            stage,
            speakers: Speakers::FerroLb,
            peering: None,
            traffic: stage.traffic(&stage.vips(), load).await?,
            rounds: Vec::new(),
            down: Vec::new(),
        })
    }

    /// Waits until the router forwards to every node, and starts the traffic.
    pub async fn behind(
        router: &'a Router,
        stage: &'a Stage,
        speakers: Speakers,
        load: Load,
    ) -> Result<Self> {
        let (lab, vips) = (stage.lab(), stage.vips());
        speakers.wait_connected(lab).await?;
        router.wait_entry_nodes(lab, &vips, &stage.node_names()).await?;
        let scenario = Self::start(stage, load).await?;
        Ok(Self {
            speakers,
            peering: Some(Peering::new(lab, router, vips)?),
            ..scenario
        })
    }

    /// Stops the traffic and says what each event did to each flow.
    pub async fn finish(self) -> Result<Vec<Outcome>> {
        let rounds = self.finish_rounds().await?;
        Ok(rounds.into_iter().flat_map(|round| round.outcomes).collect())
    }

    /// Like [`Scenario::finish`], grouped by event and with the closed BGP sessions.
    pub async fn finish_rounds(mut self) -> Result<Vec<Round>> {
        let logs = self.traffic.stop().await?;
        let events = Vec::from_iter(self.rounds.iter().map(|round| round.event.clone()));
        let mut outcomes = outcomes(&events, &logs).into_iter();
        for round in &mut self.rounds {
            round.outcomes.extend(outcomes.by_ref().take(logs.len()));
        }
        Ok(self.rounds)
    }

    /// Changes nothing until each flow has made so many attempts in all.
    pub async fn rest(&mut self, attempts: usize) -> Result<()> {
        self.begin("steady state");
        self.traffic.wait_attempts(attempts).await
    }

    /// Hands each VIP over to its node in the list, which is in the order of [`Stage::vips`].
    pub async fn move_vips(&mut self, owners: [&Node; 4]) -> Result<()> {
        self.begin("planned move");
        let moves = self.stage.vips().into_iter().zip(owners);
        try_join_all(moves.map(|(vip, node)| self.stage.hand_over(vip, node))).await?;
        self.settle().await
    }

    /// Fails a node. If `is_api_out`, the API server hangs until the traffic has recovered.
    pub async fn fail(&mut self, node: &'a Node, loss: Loss, is_api_out: bool) -> Result<()> {
        let lab = self.stage.lab();
        let mut owned = Vec::new();
        let mut name = match self.peering {
            Some(_) if self.down.is_empty() => "node dies".to_owned(),
            Some(_) => SECOND_DEATH.to_owned(),
            None => {
                for vip in self.stage.vips() {
                    if lab.wait_owner(vip, None).await? == node.name() {
                        owned.push(vip);
                    }
                }
                format!("{loss:?} lost").to_lowercase()
            }
        };
        if is_api_out {
            lab.api_server().freeze()?;
            name.push_str(" without API server");
        }
        self.begin_failure(&name, node, loss, owned);
        match loss {
            Loss::Power => self.speakers.power_off(node).await?,
            Loss::Cable => node.cut_link()?,
            Loss::Frames => lab.block_port(&node.name())?,
        }
        self.end(&self.failed_nodes()).await?;
        if is_api_out {
            lab.api_server().thaw()?;
        }
        Ok(())
    }

    /// Repairs the failed nodes. With the datapath, they get their VIPs back as early as possible, which is the
    /// hardest case.
    pub async fn restore(&mut self) -> Result<()> {
        let (stage, nodes) = (self.stage, self.failed_nodes());
        ensure!(!nodes.is_empty(), "no node has failed");
        self.begin("node returns");
        let mut returns = Vec::new();
        for (node, loss, owned) in self.down.drain(..) {
            match loss {
                Loss::Power => self.speakers.boot(stage.lab(), node).await?,
                Loss::Cable => node.restore_link()?,
                Loss::Frames => stage.lab().heal_lan()?,
            }
            returns.extend(owned.into_iter().map(|vip| stage.hand_over(vip, node)));
        }
        if nodes.iter().any(|node| node.with_datapath(|_| Ok(())).is_ok()) {
            try_join_all(returns).await?;
            stage.wait_datapath().await?;
        }
        self.wait_connected().await?;
        self.end(&nodes).await
    }

    /// Kills a node's speaker and proxy and removes all its rules, as `k3s-killall.sh` does, and then reboots it.
    pub async fn kill_programs(&mut self, node: &'a Node) -> Result<()> {
        self.begin_failure("programs are killed", node, Loss::Power, Vec::new());
        node.kill_speaker()?;
        node.kill_datapath()?;
        node.freeze_proxy()?;
        node.exec("sh", &["-c", "nft flush ruleset; conntrack -F"])?;
        self.end(&[node]).await?;
        node.power_off().await?;
        self.restore().await
    }

    /// Drops frames for less than the grace, so that every held connection must survive.
    pub async fn disturb(&mut self, disturbance: Disturbance<'_>, length: Duration) -> Result<()> {
        let (at, name) = (clock::now(), format!("{disturbance} for {length:.1?}"));
        let result = disturbance.inflict(self.stage.lab(), length).await;
        let disruption = Some(match disturbance {
            Disturbance::SilentNode(_) => Duration::ZERO,
            Disturbance::SilentSwitch | Disturbance::Loss(_) => at.elapsed(),
        });
        self.push(Event {
            name,
            at,
            failure: None,
            disruption,
        });
        result?;
        self.settle().await?;
        self.stage.wait_datapath().await
    }

    /// Starts an event that may fail connections, and returns its position among the events. The caller judges its outcome.
    pub fn begin_fault(&mut self, name: &str) -> usize {
        self.push(Event {
            disruption: Some(Duration::ZERO),
            ..Event::planned(name)
        });
        self.rounds.len() - 1
    }

    /// Waits until the new connections of every flow have reached every pod.
    pub async fn reach_every_pod(&self) -> Result<()> {
        let nodes = self.stage.lab().nodes().iter();
        let pods: Vec<_> = nodes.flat_map(|node| node.app_pods(APP)).collect();
        try_join_all(pods.iter().map(|pod| self.traffic.wait_reached(pod)))
            .await
            .map(drop)
    }

    /// Kills a speaker, and starts it again once its VIPs have moved.
    pub async fn kill_speaker(&mut self, node: &Node) -> Result<()> {
        self.begin("speaker killed");
        node.kill_speaker()?;
        for vip in self.stage.vips() {
            self.stage.lab().wait_owner(vip, Some(&node.name())).await?;
        }
        self.traffic.settle().await?;
        tokio::task::block_in_place(|| node.start_speaker())?;
        self.settle().await
    }

    /// Kills a proxy, and starts it again after a while.
    pub async fn kill_proxy(&mut self, node: &Node) -> Result<()> {
        self.begin("proxy killed");
        node.kill_datapath()?;
        self.traffic.settle().await?;
        node.start_datapath()?;
        node.wait_datapath(self.peers()).await?;
        self.traffic.settle().await
    }

    /// Restarts the speaker and the proxy of one node after another, as an upgrade does.
    pub async fn restart(&mut self, nodes: &[Node]) -> Result<()> {
        self.begin(match self.peering {
            Some(_) => "rolling upgrade",
            None => "rolling restart of FerroLB",
        });
        for node in nodes {
            tokio::try_join!(self.speakers.stop(node), node.term_datapath())?;
            if self.peering.is_some() {
                // The proxy goes first, because BIRD would attract traffic without it.
                node.start_datapath()?;
                self.speakers.start(self.stage.lab(), node).await?;
            } else {
                node.start_speaker()?;
                node.start_datapath()?;
                node.wait_speaker_ready().await?;
            }
            node.wait_datapath(self.peers()).await?;
            self.compare_sessions(&[node])?;
        }
        self.wait_connected().await?;
        self.end(&[]).await
    }

    /// Stops a speaker, and starts it again once the traffic has been steady without it.
    pub async fn restart_speaker(&mut self, node: &Node) -> Result<()> {
        self.begin("speaker restart");
        self.speakers.stop(node).await?;
        self.traffic.settle().await?;
        self.speakers.start(self.stage.lab(), node).await?;
        self.wait_connected().await?;
        self.end(&[node]).await
    }

    /// Stops all speakers at once, and starts them again once the traffic has been steady without them.
    pub async fn restart_all_speakers(&mut self) -> Result<()> {
        self.begin("restart of all speakers");
        let nodes = Vec::from_iter(self.stage.lab().nodes());
        try_join_all(nodes.iter().map(|node| node.term_speaker())).await?;
        self.traffic.settle().await?;
        nodes.iter().try_for_each(|node| node.start_speaker())?;
        self.wait_connected().await?;
        self.end(&nodes).await
    }

    /// Drains a node, and undrains it once its traffic has moved.
    pub async fn drain(&mut self, node: &Node) -> Result<()> {
        let router = self.peering()?.router();
        self.begin("drain and undrain");
        let (lab, vips, all) = (self.stage.lab(), self.stage.vips(), self.stage.node_names());
        let others = &all - &BTreeSet::from([node.name()]);
        self.speakers.drain(lab, node, true).await?;
        router.wait_advertisers(lab, &vips, &others).await?;
        self.traffic.settle().await?;
        self.speakers.drain(lab, node, false).await?;
        router.wait_advertisers(lab, &vips, &all).await?;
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
        self.peering()?.busiest_node(turn).await
    }

    /// Waits until the router forwards to every node.
    pub async fn wait_all_nodes(&self) -> Result<()> {
        let (lab, nodes) = (self.stage.lab(), self.stage.node_names());
        self.peering()?
            .router()
            .wait_entry_nodes(lab, &self.stage.vips(), &nodes)
            .await
    }

    /// Adds a pod.
    pub async fn scale_up(&mut self, node: &Node) -> Result<()> {
        self.begin("scale-up");
        self.add_pod(node).await?;
        self.settle().await
    }

    /// Drains and removes a node's oldest pod.
    pub async fn scale_down(&mut self, node: &Node) -> Result<()> {
        self.begin("scale-down");
        self.remove_pod(node).await
    }

    /// Drains and removes a node's oldest pod, and only then starts its replacement.
    pub async fn replace_pod(&mut self, node: &Node) -> Result<()> {
        self.begin("rolling update of the application");
        self.remove_pod(node).await?;
        self.add_pod(node).await?;
        self.settle().await
    }

    /// Starts an event that must not affect any connection.
    pub fn begin(&mut self, name: &str) {
        self.push(Event::planned(name));
    }

    /// Waits until the traffic is steady. The event may have closed only the BGP sessions of the `affected` nodes.
    pub async fn end(&mut self, affected: &[&Node]) -> Result<()> {
        self.traffic.settle().await?;
        self.compare_sessions(affected)
    }

    /// Waits until the traffic is steady.
    pub async fn settle(&self) -> Result<()> {
        self.traffic.settle().await
    }

    fn begin_failure(&mut self, name: &str, node: &'a Node, loss: Loss, owned: Vec<IpAddr>) {
        self.down.push((node, loss, owned.clone()));
        let node = node.name();
        self.push(Event {
            failure: Some(Failure { node, owned }),
            ..Event::planned(name)
        });
    }

    fn push(&mut self, event: Event) {
        self.rounds.push(Round {
            event,
            outcomes: Vec::new(),
            closed_sessions: Vec::new(),
        });
    }

    fn peering(&self) -> Result<&Peering<'a>> {
        self.peering.as_ref().context(NO_ROUTER)
    }

    async fn retag(&mut self) -> Result<()> {
        let peering = self.peering.as_mut().context(NO_ROUTER)?;
        peering.retag(&mut self.speakers).await
    }

    async fn wait_connected(&self) -> Result<()> {
        match self.peering {
            Some(_) => self.speakers.wait_connected(self.stage.lab()).await,
            None => Ok(()),
        }
    }

    fn compare_sessions(&mut self, affected: &[&Node]) -> Result<()> {
        let round = self.rounds.last_mut().context("no event has begun")?;
        if let Some(peering) = &mut self.peering {
            round.closed_sessions.extend(peering.closed_sessions(affected)?);
        }
        Ok(())
    }

    fn failed_nodes(&self) -> Vec<&'a Node> {
        self.down.iter().map(|(node, ..)| *node).collect()
    }

    fn peers(&self) -> usize {
        self.stage.lab().nodes().len() - 1 - self.down.len()
    }

    async fn add_pod(&self, node: &Node) -> Result<()> {
        self.stage.lab().run_app(APP, &[&node.name()]).await?;
        let pod = node.app_pods(APP).pop().context("the pod did not start")?;
        self.traffic.wait_reached(&pod).await
    }

    async fn remove_pod(&self, node: &Node) -> Result<()> {
        let lab = self.stage.lab();
        let pod = node.app_pods(APP).into_iter().next();
        let pod = pod.with_context(|| format!("{} has no pod", node.name()))?;
        lab.terminate_pod(&pod).await?;
        self.traffic.drain(&pod).await?;
        lab.stop_pod(&pod, &node.name()).await
    }
}
