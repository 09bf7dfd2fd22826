//! Measures what failures and planned changes do to TCP connections when every node has a pod.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use k8s_openapi::jiff::Timestamp;

use super::idle;
use crate::bench::{percentile, rounds};
use crate::lab::clock;
use crate::survival::{Load, Loss, Outcome, Scenario, Stage};

const LOAD: Load = Load {
    interval: Duration::from_millis(20),
    held: 10,
    pause: Duration::from_millis(200),
};

/// How far a pod's share of a flow's connections may be from an even one.
const SHARE_BUDGET: f64 = 0.2;

/// With five pods, chance then moves a share by 5 % (one standard deviation).
const SHARE_ATTEMPTS: usize = 1_600;

/// The flags of the rounds with the datapath, and their budgets.
pub(super) struct Setting {
    speaker_flags: &'static [&'static str],
    proxy_flags: &'static [&'static str],
    /// The time from a node's failure until new connections succeed again.
    p50: Option<Duration>,
    p99: Duration,
}

impl Setting {
    pub(super) const DEFAULT: Self = Self {
        speaker_flags: &[],
        proxy_flags: &[],
        p50: None,
        p99: Duration::from_millis(300),
    };

    pub(super) const RAPID: Self = Self {
        speaker_flags: &["--failover-profile=rapid"],
        proxy_flags: &["--probe-interval-ms=5"],
        p50: Some(Duration::from_millis(75)),
        p99: Duration::from_millis(150),
    };

    /// Describes each outage budget that an event exceeds.
    fn excess(&self, event: &str, p50: u128, p99: u128) -> Vec<String> {
        let limits = [(50, p50, self.p50), (99, p99, Some(self.p99))];
        let describe = |(percent, millis, budget): (u8, u128, Option<Duration>)| {
            let budget = budget.filter(|budget| millis > budget.as_millis())?;
            Some(format!(
                "{event}: p{percent} outage is {millis} ms; the budget is {budget:?}"
            ))
        };
        limits.into_iter().filter_map(describe).collect()
    }
}

/// Runs the rounds without and with the datapath, and returns the datapath's budget violations.
pub(super) async fn measure(
    nodes: u8,
    kube_proxy_rounds: usize,
    rounds: usize,
    setting: &Setting,
) -> Result<Vec<String>> {
    println!(
        "\nA pod on each of {nodes} nodes. Eight flows (policies Cluster and Local, IPv4 and IPv6, from the LAN and\n\
         through a router) each hold {} TCP connections and open a new one every {:?}. An outage lasts from the\n\
         fault to the first new connection after the last failed one.",
        LOAD.held, LOAD.interval
    );
    if kube_proxy_rounds > 0 {
        let outcomes = without_datapath(nodes, kube_proxy_rounds).await?;
        println!(
            "\nWithout the datapath, {kube_proxy_rounds} rounds. The lab marks a node NotReady after 8 s, not 40 to 50."
        );
        print(&outcomes, true, setting)?;
    }
    if rounds == 0 {
        return Ok(Vec::new());
    }
    let stage = Stage::start_with(nodes, setting.speaker_flags).await?;
    stage.enable_datapath_with(setting.proxy_flags).await?;
    let mut excesses = Vec::new();
    idle::measure(stage.lab()).await?;
    let mut scenario = Scenario::start(&stage, LOAD).await?;
    let mut completed = 0;
    let result = rounds::run("datapath", 0..rounds, async |number| {
        completed += 1;
        round(&stage, &mut scenario, number).await
    })
    .await;
    let outcomes = scenario.finish().await?;
    println!("\nWith the datapath, {completed} rounds.");
    excesses.extend(print(&outcomes, false, setting)?);
    excesses.extend(outcomes.iter().flat_map(Outcome::damage));
    print_outliers(&outcomes, setting)?;
    // Printed here, because a violation that the lab's packet oracle finds would replace the error.
    excesses.iter().for_each(|excess| println!("{excess}"));
    result.inspect_err(rounds::print_failure)?;
    excesses.extend(shares(&stage).await?);
    Ok(excesses)
}

/// Has a lab of its own. Its failed connections leave conntrack entries, which would capture later connections from
/// the same ports.
async fn without_datapath(nodes: u8, rounds: usize) -> Result<Vec<Outcome>> {
    let stage = Stage::start(nodes).await?;
    let mut scenario = Scenario::start(&stage, LOAD).await?;
    rounds::run("kube-proxy", 0..rounds, async |number| {
        let (one, other) = (stage.node(number)?, stage.node(number + 1)?);
        scenario.move_vips([other; 4]).await?;
        scenario.move_vips([one, other, other, one]).await?;
        scenario.fail(one, Loss::Power, false).await?;
        scenario.restore().await
    })
    .await?;
    scenario.finish().await
}

/// Each failing node owns one VIP of each policy and family, so every flow loses its owner and another node.
async fn round<'a>(stage: &'a Stage, scenario: &mut Scenario<'a>, number: usize) -> Result<()> {
    let (one, other) = (stage.node(number)?, stage.node(number + 1)?);
    let owners = match number % 2 {
        0 => [one, other, other, one],
        _ => [other, one, one, other],
    };
    scenario.move_vips(owners).await?;
    let is_api_out = matches!(number % 4, 1 | 2);
    for (node, loss) in [(one, Loss::Power), (other, Loss::Cable)] {
        scenario.fail(node, loss, is_api_out).await?;
        scenario.restore().await?;
    }
    scenario.kill_speaker(one).await?;
    scenario.kill_proxy(other).await?;
    scenario.restart(stage.lab().nodes()).await?;
    scenario.scale_up(other).await?;
    scenario.replace_pod(one).await?;
    scenario.scale_down(other).await
}

/// Measures each pod's share of each flow, with three pods on one node and one on the others.
async fn shares(stage: &Stage) -> Result<Option<String>> {
    let load = Load {
        interval: Duration::from_millis(10),
        held: 0,
        ..LOAD
    };
    let mut scenario = Scenario::start(stage, LOAD).await?;
    for _ in 0..2 {
        scenario.scale_up(stage.node(0)?).await?;
    }
    drop(scenario);
    let pods = stage.lab().nodes().len() + 2;
    let mut scenario = Scenario::start(stage, load).await?;
    scenario.rest(SHARE_ATTEMPTS * (pods - 1) / 4).await?;
    let outcomes = scenario.finish().await?;
    let deviations = outcomes.iter().map(|outcome| deviation(&outcome.served, pods));
    let worst = deviations.fold(0.0, f64::max);
    let text = format!(
        "a pod's share of a flow is up to {:.0} % from even",
        worst * 100.0
    );
    println!("\nWith three of {pods} pods on one node, {text}.");
    Ok((worst > SHARE_BUDGET).then_some(text))
}

/// The largest relative difference from an even share.
fn deviation(served: &BTreeMap<String, usize>, pods: usize) -> f64 {
    let even = served.values().sum::<usize>().max(1) as f64 / pods as f64;
    let counts = served.values().copied().chain((served.len() < pods).then_some(0));
    counts
        .map(|count| (count as f64 / even - 1.0).abs())
        .fold(0.0, f64::max)
}

/// Prints a row per kind of event, and returns the budget violations of new connections.
fn print(outcomes: &[Outcome], by_policy: bool, setting: &Setting) -> Result<Vec<String>> {
    let mut rows = BTreeMap::<_, Vec<_>>::new();
    for outcome in outcomes {
        let role = match outcome.hit_owner() {
            Some(true) => ", owner",
            Some(false) => ", other node",
            None => "",
        };
        let mut name = format!("{}{role}", outcome.event.name);
        if by_policy {
            name = format!("{name}, {}", outcome.flow.policy);
        }
        rows.entry((role.is_empty(), name)).or_default().push(outcome);
    }
    println!(
        "{:<42} {:>7} {:>7} {:>7} {:>17} {:>15} {:>13} {:>9}",
        "event", "p50 ms", "p99 ms", "max ms", "new failed", "held kept", "lost reset", "within ms"
    );
    let mut excesses = Vec::new();
    for ((is_planned, name), row) in rows {
        let sum = |count: fn(&Outcome) -> usize| row.iter().copied().map(count).sum::<usize>();
        let mut outages: Vec<_> = row.iter().map(|outcome| outcome.outage).collect();
        outages.sort();
        let [p50, p99, max] = [50, 99, 100].map(|percent| percentile(&outages, percent));
        let (p50, p99, max) = (p50?.as_millis(), p99?.as_millis(), max?.as_millis());
        let (failed, kept, reset) = (sum(|o| o.failed.len()), sum(|o| o.kept), sum(|o| o.resets.len()));
        let slowest = row.iter().flat_map(|outcome| &outcome.resets).max();
        println!(
            "{name:<42} {p50:>7} {p99:>7} {max:>7} {:>17} {:>15} {:>13} {:>9}",
            format!("{failed} of {}", sum(|o| o.attempts)),
            format!("{kept} of {}", kept + sum(|o| o.broken.len())),
            format!(
                "{reset} of {}",
                reset + sum(|o| o.hung.len() + o.hung_on_reused_port)
            ),
            slowest.map_or(0, Duration::as_millis),
        );
        if is_planned && failed > 0 {
            excesses.push(format!(
                "{name}: {failed} new connections failed; the budget is 0"
            ));
        } else {
            excesses.extend(setting.excess(&name, p50, p99));
        }
    }
    let masqueraded: usize = outcomes.iter().map(|outcome| outcome.masqueraded).sum();
    let text = format!("{masqueraded} new connections did not show the client's address");
    println!("{text}");
    excesses.extend((masqueraded > 0).then_some(text));
    Ok(excesses)
}

/// Prints each flow that exceeded a budget, with the time to look for in the logs.
fn print_outliers(outcomes: &[Outcome], setting: &Setting) -> Result<()> {
    for outcome in outcomes {
        let Outcome {
            event,
            flow,
            failed,
            outage,
            masqueraded,
            ..
        } = outcome;
        let budget = event.failure.as_ref().map_or(Duration::ZERO, |_| setting.p99);
        if *outage > budget || *masqueraded > 0 || !outcome.damage().is_empty() {
            let at = Timestamp::try_from(clock::wall_clock() - event.at.elapsed())?;
            println!(
                "{at:.3} {}, {flow}: outage {outage:.0?}, {masqueraded} masqueraded, errors {failed:?}",
                event.name
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_setting_enforces_its_outage_budgets() {
        assert!(Setting::RAPID.excess("power", 75, 150).is_empty());
        assert_eq!(Setting::RAPID.excess("power", 76, 151).len(), 2);
        assert!(Setting::DEFAULT.excess("power", 300, 300).is_empty());
        assert_eq!(
            Setting::DEFAULT.excess("power", 0, 301),
            ["power: p99 outage is 301 ms; the budget is 300ms"]
        );
    }

    #[test]
    fn a_pod_without_connections_is_furthest_from_an_even_share() {
        let served = BTreeMap::from([("a".to_owned(), 125), ("b".to_owned(), 75)]);
        assert_eq!(deviation(&served, 2), 0.25);
        assert_eq!(deviation(&served, 3), 1.0);
    }
}
