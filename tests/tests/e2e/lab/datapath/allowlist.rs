//! No packet gains or loses anything by looking like the datapath's own.
//!
//! A client outside `loadBalancerSourceRanges` reaches no pod and leaves no record, whatever headers it sends from its
//! own address. The node's other traffic passes unchanged with any TTL.

mod packet;
mod round;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::kube_proxy::ProxyMode;
use ferrolb_tests::release::Release;
use ferrolb_tests::survival::APP;
use serde_json::json;

use self::round::{CLOSED_PORT, NODE_PORT, PORT, Round};
use crate::lab::datapath::forwarding::Forwarding;
use crate::lab::datapath::isolation::swarm;
use crate::lab::datapath::networks::site::{Site, Wiring};

#[tokio::test(flavor = "multi_thread")]
async fn imitated_headers_admit_no_denied_client_and_harm_no_other_traffic() -> Result<()> {
    let site = Site::start(Wiring::Plain, ProxyMode::Nftables).await?;
    let problems = find_problems(&site, site.lab.artifacts().proxy()).await?;
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

mod full {
    use super::*;

    /// Shows that each check can fail.
    #[tokio::test(flavor = "multi_thread")]
    async fn finds_the_bypass_in_the_affected_release() -> Result<()> {
        let release = Release::all().find(|release| release.name == "0.5.0");
        let site = Site::start(Wiring::Plain, ProxyMode::Nftables).await?;
        let directory = site
            .lab
            .artifacts()
            .release(&release.context("no such release")?)?;
        let problems = find_problems(&site, directory.join("ferrolb-proxy")).await?;
        println!("{}", problems.join("\n"));

        let mut known = vec!["a LAN client's heartbeat is recorded".to_owned()];
        known.extend(["to the node", "from the node", "to a NodePort"].map(|way| format!("packets {way}")));
        for client in ["a routed client's", "a LAN client's"] {
            for way in ["to the node", "to the VIP", "by way of a peer"] {
                known.push(format!("{client} probes {way} reach a pod"));
                known.push(format!("{client} probes {way} are recorded in results"));
            }
            known.push(format!(
                "{client} packets with each TTL are recorded in connections"
            ));
            known.push(format!("{client} packets with each TTL are recorded in flows"));
        }
        for round in ["Dup, IPv4", "Dup, IPv6", "Tee, IPv4", "Tee, IPv6"] {
            for expected in known.iter().map(|problem| format!("{round}: {problem}")) {
                let is_found = problems.iter().any(|problem| problem.starts_with(&expected));
                ensure!(is_found, "the test missed this: {expected}");
            }
        }
        Ok(())
    }
}

async fn find_problems(site: &Site, proxy: PathBuf) -> Result<Vec<String>> {
    let lab = &site.lab;
    swarm::add_addresses(lab)?;
    round::add_counters(lab)?;
    let spec = json!({
        "loadBalancerSourceRanges": ["198.18.0.0/16", "2001:db8:18::/64"],
        "ports": [
            {"name": "http", "protocol": "TCP", "port": PORT, "targetPort": 8080, "nodePort": NODE_PORT},
            {"name": "echo", "protocol": "UDP", "port": PORT, "targetPort": 8080, "nodePort": NODE_PORT},
            {"name": "closed", "protocol": "TCP", "port": CLOSED_PORT, "targetPort": 8081},
        ],
    });
    lab.create_load_balancer(APP, spec).await?;
    let (vips, mut problems) = (lab.wait_addresses(APP, 2).await?, Vec::new());
    for vip in &vips {
        lab.oracle()?.expect(*vip);
        lab.wait_owner(*vip, None).await?;
    }
    for forwarding in Forwarding::ALL {
        forwarding.start_proxies(lab, &proxy).await?;
        let mut rounds = Vec::from_iter(vips.iter().map(|vip| Round::new(lab, *vip)));
        for round in &mut rounds {
            round.send_other_traffic().await?;
            round.send_denied_traffic().await?;
        }
        for node in lab.nodes() {
            node.kill_datapath()?;
        }
        for mut round in rounds {
            round.send_heartbeats().await?;
            problems.extend(
                round
                    .problems()
                    .map(|problem| format!("{forwarding:?}, {problem}")),
            );
        }
        site.remove_proxies()?;
    }
    Ok(problems)
}
