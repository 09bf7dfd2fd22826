//! Load, rollouts and packet loss make the check move and report nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::{clock, throughout};
use ferrolb_tests::logs;
use ferrolb_tests::one_pod::start_lab;
use serde_json::json;

use super::counted;
use crate::lab::address_check::{NODES, drop_forwarded, no_check_has_failed};

mod alone {
    use super::*;

    /// `FERROLB_CHECK_SOAK_MINUTES` sets the length.
    #[tokio::test(flavor = "multi_thread")]
    async fn makes_no_false_move_or_report() -> Result<()> {
        let minutes: u64 = std::env::var("FERROLB_CHECK_SOAK_MINUTES").map_or(Ok(3), |it| it.parse())?;
        let (lab, mut apps, mut callers) = (start_lab(&NODES, false, None).await?, Vec::new(), Vec::new());
        for number in 0..12 {
            // One, two or three pods. Most Services have one.
            let (name, pods) = (format!("app{number}"), [1, 1, 2, 3][number % 4]);
            let nodes = Vec::from_iter(NODES.into_iter().cycle().skip(number).take(pods));
            lab.run_app(&name, &nodes).await?;
            lab.create_load_balancer(&name, json!({})).await?;
            for vip in lab.wait_addresses(&name, 2).await? {
                lab.wait_served(vip).await?;
                callers.extend(
                    (number % 11 == 0)
                        .then_some(lab.remote_host()?)
                        .map(|client| client.call(vip, 80)),
                );
            }
            apps.push((name, nodes));
        }
        // This counts the check's SYNs, and drops none.
        drop_forwarded(
            lab.bridge()?,
            "bridge",
            "tcp dport 80 tcp flags syn tcp window 1 counter oifname router",
        )?;
        let (since, mut rollouts) = (clock::now(), 0);
        while since.elapsed().as_secs() < minutes * 60 {
            match since.elapsed().as_secs() / 60 % 3 {
                0 => lab.heal_lan()?,
                _ => lab.lose_percent(10)?,
            }
            let (name, nodes) = &mut apps[rollouts % 12];
            if let Some(new) = NODES.into_iter().find(|node| !nodes.contains(node)) {
                let old = nodes.remove(0);
                nodes.push(new);
                lab.run_app(name, &[new]).await?;
                lab.terminate_app(name, old).await?;
                lab.stop_app(name, old).await?;
            } else {
                lab.replace_app(name, NODES[rollouts % 3]).await?;
            }
            rollouts += 1;
            throughout(Duration::from_secs(5), "the nodes run", async || {
                lab.nodes().iter().try_for_each(Node::check_running)
            })
            .await?;
        }
        lab.heal_lan()?;
        let requests = callers
            .into_iter()
            .map(|it| Ok(it.stop()?.answered))
            .sum::<Result<usize>>()?;
        let (syns, mut moves) = (counted(&lab)?, BTreeMap::<String, usize>::new());
        for node in lab.nodes() {
            let lines = logs::select(&node.speaker()?.read_log()?, "owner_changed")?;
            for line in lines.iter().filter(|line| line["to"] == node.name()) {
                *moves
                    .entry(line["reason"].as_str().unwrap_or_default().to_owned())
                    .or_default() += 1;
            }
        }
        println!("{rollouts} rollouts, {requests} requests, {syns} SYNs of the check, moves: {moves:?}");
        ensure!(requests > 0 && syns >= minutes * 2 * 24 && !moves.contains_key("Ineligible"));
        no_check_has_failed(&lab)
    }
}
