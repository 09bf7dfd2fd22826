//! An API server outage moves no VIP and does not block failover. New Services are served soon after
//! recovery.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::prober::ProberOptions;
use ferrolb_tests::lab::product::leader;
use ferrolb_tests::lab::{Held, Lab, Owned, VIPS, WEB, clock, eventually, writes};
use ferrolb_tests::timeouts::{FAILOVER, REACTION};
use serde_json::{Value, json};

use super::{OWNERS, four_monitored_nodes};
use crate::suite::sized;

/// Additional Services, so that many VIPs could move.
const OTHERS: [&str; 3] = ["other-1", "other-2", "other-3"];

/// The Service created after the outage, and its address. kube-proxy learns the address in advance as another
/// Service's external IP, because after a one-minute outage it backs off for up to 90 s before it sees new
/// Services.
const LATE: &str = "late";
const LATE_VIP: &str = "192.0.2.240";

/// A Service of policy Local.
const LOCAL: &str = "local";

/// One datagram every 10 ms is enough to detect any move.
const PROBE_INTERVAL: ProberOptions = ProberOptions {
    interval: Duration::from_millis(10),
    tolerance: Duration::from_millis(200),
};

/// Maximum datagram latency on a busy machine.
const MAX_LATENCY: Duration = Duration::from_secs(1);

/// Datagrams before and after the failover. Under `--full` they add up to a minute.
fn each_half() -> u64 {
    sized(500, 3_000)
}

/// How long each half may take on a busy machine.
const HALF_TIMEOUT: Duration = Duration::from_secs(90);

/// Time limit from API server readiness until a new Service is reachable. The target is 3 s, but the machine
/// may be busy.
const SERVED: Duration = Duration::from_secs(12);

/// The time without writes that counts as steady state. Members presumed dead for a second are marked down.
const QUIET: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread")]
async fn an_api_server_outage_moves_nothing_and_stops_no_failover() -> Result<()> {
    let lab = four_monitored_nodes().controllers(2, &[]).start().await?;
    let client = lab.client_host()?;
    let vips = allocate_others(&lab).await?;
    prepare_late(&lab).await?;
    lab.separate().await?;
    let before = wait_held(&lab, &OWNERS, &vips).await?;
    let claimed = claimed(&lab, &vips).await?;
    let [moves, stays] = VIPS;
    let victim = before[&moves].owner.clone();
    let survivors: Vec<_> = OWNERS.into_iter().filter(|node| *node != victim).collect();
    let untouched = client.probe(stays, 80, PROBE_INTERVAL)?;
    let prober = client.probe(moves, 80, PROBE_INTERVAL)?;
    for prober in [&untouched, &prober] {
        prober.wait_for_answers(10, FAILOVER).await?;
    }

    let stopped = clock::now();
    lab.api_server().stop()?;
    wait_standing_by(&lab).await?;
    untouched.wait_for_answers(each_half(), HALF_TIMEOUT).await?;
    assert_eq!(
        lab.held_by(&OWNERS).await?,
        before,
        "an outage of the API server alone changes nothing"
    );
    let cut = prober.elapsed().saturating_sub(MAX_LATENCY);
    lab.node(&victim)?.cut_link()?;
    let after = wait_moved(&lab, &survivors, &before, &victim).await?;
    prober.wait_for_answers(30, FAILOVER).await?;
    let served = prober.elapsed();
    untouched.wait_for_answers(each_half(), HALF_TIMEOUT).await?;

    untouched.stop_lossless()?.check_send_rate()?;
    let report = prober.stop()?;
    report.check_send_rate()?;
    let beside: Vec<_> = report
        .lost_at()
        .filter(|at| !(cut..served).contains(at))
        .collect();
    assert!(
        beside.is_empty(),
        "{moves} failed over from {cut:?} to {served:?}, and these were lost beside that: {beside:?}"
    );
    assert!(report.lost() > 0, "a cut cable costs the client something");
    assert_eq!(
        lab.held_by(&survivors).await?,
        after,
        "after the failover nothing moved"
    );
    wait_standing_by(&lab).await?;
    println!(
        "{} VIPs, API server outage of {:?}; the failover cost {} datagrams of {:?}, {} were late",
        vips.len(),
        stopped.elapsed(),
        report.lost(),
        PROBE_INTERVAL.interval,
        report.late()
    );

    lab.api_server().start().await?;
    is_served_soon(&lab).await?;
    leader(lab.controllers()).await?;
    for vip in vips {
        let now = lab.wait_moved_from(vip, &victim).await?;
        let was = &claimed[&vip];
        if was.node == victim {
            assert_eq!(now.reason, "NodeDown", "{vip} went from {was:?} to {now:?}");
            assert_eq!(
                now.node, after[&vip].owner,
                "the claim of {vip} should name the current owner"
            );
        } else {
            assert_eq!(now, *was, "nothing happened to {vip}");
        }
    }
    // The victim reaches only the API server, so it considers all its peers dead.
    writes::wait_quiet(&lab.client(), QUIET, REACTION).await
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn speaker_restarted_during_api_outage_can_take_over() -> Result<()> {
        let lab = four_monitored_nodes().start().await?;
        let [restarted, others @ ..] = OWNERS;
        lab.run_app(LOCAL, &others[..1]).await?;
        let spec = json!({ "externalTrafficPolicy": "Local" });
        lab.create_load_balancer(LOCAL, spec).await?;
        let elsewhere = lab.wait_addresses(LOCAL, 2).await?;
        for vip in &elsewhere {
            assert_eq!(lab.wait_served(*vip).await?.node, others[0]);
        }
        lab.api_server().stop()?;
        let node = lab.node(restarted)?;
        node.kill_speaker()?;
        node.start_speaker()?;
        eventually(
            REACTION,
            "the speaker has the cluster state from its peers",
            async || {
                ensure!(
                    lab.speaker_state(restarted).await?["isSynced"] == true,
                    "not synced yet"
                );
                Ok(())
            },
        )
        .await?;
        for other in others {
            lab.node(other)?.kill_speaker()?;
        }
        let client = lab.client_host()?;
        for vip in VIPS {
            client.forget_neighbor(vip)?;
            eventually(FAILOVER, &format!("{vip} is served"), async || {
                client.http_get(vip, 80).await
            })
            .await?;
            let mac = client.neighbor(vip)?;
            ensure!(mac == Some(node.lan().mac()), "{vip} is at {mac:?}");
        }
        for vip in elsewhere {
            let withheld = lab.withheld(restarted, vip).await?;
            ensure!(withheld == "NoLocalEndpoint", "{vip} is withheld for {withheld}");
        }
        lab.api_server().start().await
    }
}

/// Adds the other Services; returns all VIPs.
async fn allocate_others(lab: &Lab) -> Result<Vec<IpAddr>> {
    let mut vips = VIPS.to_vec();
    for name in OTHERS {
        create_alike(lab, name, json!({})).await?;
        vips.extend(lab.wait_addresses(name, 2).await?);
    }
    Ok(vips)
}

/// Creates a Service with the same endpoints as the fixture's Service.
async fn create_alike(lab: &Lab, name: &str, spec: Value) -> Result<()> {
    let mut alike = json!({ "selector": { "app": WEB } });
    alike
        .as_object_mut()
        .context("a map")?
        .extend(spec.as_object().cloned().unwrap_or_default());
    lab.create_load_balancer(name, alike).await?;
    Ok(())
}

/// Makes every kube-proxy forward traffic for the late Service's address.
async fn prepare_late(lab: &Lab) -> Result<()> {
    let spec = json!({ "type": "ClusterIP", "externalIPs": [LATE_VIP] });
    create_alike(lab, "prepares-late", spec).await?;
    for node in OWNERS {
        lab.node(node)?.wait_forwards(&[LATE_VIP.parse()?]).await?;
    }
    Ok(())
}

/// Waits until these nodes agree on who owns each of these VIPs.
async fn wait_held(lab: &Lab, nodes: &[&str], vips: &[IpAddr]) -> Result<BTreeMap<IpAddr, Held>> {
    let what = format!("{nodes:?} agree on the owners of {} VIPs", vips.len());
    eventually(REACTION, &what, async || {
        let held = lab.held_by(nodes).await?;
        let missing: Vec<_> = vips.iter().filter(|vip| !held.contains_key(vip)).collect();
        ensure!(missing.is_empty(), "{missing:?} are not known");
        Ok(held)
    })
    .await
}

/// Waits until the VIPs of the victim are owned by survivors, with all others where they were.
pub(super) async fn wait_moved(
    lab: &Lab,
    survivors: &[&str],
    before: &BTreeMap<IpAddr, Held>,
    victim: &str,
) -> Result<BTreeMap<IpAddr, Held>> {
    let what = format!("exactly the VIPs of {victim} have moved");
    eventually(FAILOVER, &what, async || {
        let now = lab.held_by(survivors).await?;
        for (vip, was) in before {
            let is = now.get(vip).with_context(|| format!("{vip} is forgotten"))?;
            if was.owner == victim {
                ensure!(is.owner != victim && is.epoch > was.epoch, "{vip}: {is:?}");
            } else {
                ensure!(is == was, "{vip} went from {was:?} to {is:?}");
            }
        }
        Ok(now)
    })
    .await
}

/// The owners recorded in the claims.
async fn claimed(lab: &Lab, vips: &[IpAddr]) -> Result<BTreeMap<IpAddr, Owned>> {
    let mut claimed = BTreeMap::new();
    for vip in vips {
        claimed.insert(*vip, lab.wait_owned(*vip).await?);
    }
    Ok(claimed)
}

/// Waits until both controllers are on standby because the Lease cannot be renewed.
async fn wait_standing_by(lab: &Lab) -> Result<()> {
    eventually(REACTION, "both controllers stand by", async || {
        for controller in lab.controllers() {
            controller.process()?.check_running()?;
            ensure!(!controller.is_leading().await?, "one leads");
        }
        Ok(())
    })
    .await
}

/// Creates a Service, and waits until a client is served.
async fn is_served_soon(lab: &Lab) -> Result<()> {
    let began = clock::now();
    eventually(SERVED, "the API server takes a Service", async || {
        let spec = json!({ "ipFamilyPolicy": "SingleStack", "loadBalancerIP": LATE_VIP });
        create_alike(lab, LATE, spec).await
    })
    .await?;
    let vips = lab.wait_addresses(LATE, 1).await?;
    let allocated = began.elapsed();
    let vip: IpAddr = LATE_VIP.parse()?;
    assert_eq!(vips, [vip]);
    let client = lab.client_host()?;
    eventually(SERVED, &format!("a client is served by {vip}"), async || {
        client.http_get(vip, 80).await
    })
    .await?;
    let served = began.elapsed();
    println!("Service created after the outage: allocated after {allocated:?}, reachable after {served:?}");
    ensure!(served < SERVED, "the first page took {served:?}");
    Ok(())
}
