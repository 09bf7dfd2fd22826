//! One client, pod or node in trouble affects only its own traffic.
//!
//! Each row of [`table`] causes its trouble for a steered Service and, at the same time, for a twin with the same pods
//! that is left to kube-proxy. Uninvolved clients use both throughout. They must fare no worse through the datapath,
//! and the proxies must neither change the Service's step nor exclude a pod. The rows of [`flows`] count hops, and
//! test what flows survive.

mod bystanders;
mod flows;
mod macvlan;
mod programs;
pub(super) mod swarm;
mod table;
mod trial;
mod trouble;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::kube_proxy::ProxyMode;

pub(super) use self::flows::block_on;
use self::table::Row;
use crate::lab::datapath::networks::site::{Site, Wiring};

#[tokio::test(flavor = "multi_thread")]
async fn a_vanishing_and_a_denied_client_harm_no_other() -> Result<()> {
    check(table::SAMPLE).await
}

mod full {
    use ferrolb_tests::bgp::{Failover, Software};
    use ferrolb_tests::survival::Stage;

    use super::{Result, check, flows, select, table};

    #[tokio::test(flavor = "multi_thread")]
    async fn clients_in_trouble() -> Result<()> {
        check(table::CLIENTS).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn denied_clients_and_forward_policies() -> Result<()> {
        check(table::FILTERS).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn pods_and_links_in_trouble() -> Result<()> {
        check(table::PODS_AND_LINKS).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn full_sets_and_unanswered_flows() -> Result<()> {
        check(table::RESOURCES).await
    }

    /// With five nodes, a search is longer than the limits, and one node is uninvolved.
    #[tokio::test(flavor = "multi_thread")]
    async fn packets_go_straight_in_layer_2() -> Result<()> {
        check_flows(5, flows::HOPS).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn packets_go_straight_behind_a_router() -> Result<()> {
        let rows = select(flows::HOPS, |row| row.0)?;
        let stage = Stage::start_routed(&[]).await?;
        stage.start_speakers().await?;
        let router = stage.start_router(Software::Frr, Failover::NextHops).await?;
        stage.wait_next_hops(&router).await?;
        flows::check(stage.lab(), Some(&router), &rows).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn forgotten_related_and_reused_flows() -> Result<()> {
        check_flows(3, flows::TRACKING).await
    }

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread")]
        async fn flows_survive_a_full_conntrack_table() -> Result<()> {
            check_flows(3, flows::FULL_CONNTRACK).await
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn flow_state_ends_with_its_cause() -> Result<()> {
        check_flows(3, flows::LEFTOVERS).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn verdicts_last_while_their_clients_send() -> Result<()> {
        check_flows(3, flows::VERDICTS).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn answers_to_liveness_probes_have_priority() -> Result<()> {
        check_flows(2, flows::LIVENESS).await
    }

    async fn check_flows(nodes: u8, rows: &[flows::Row]) -> Result<()> {
        let rows = select(rows, |row| row.0)?;
        flows::check(&flows::start_lab(nodes).await?, None, &rows).await
    }
}

/// The rows whose name contains `FERROLB_ROW`.
pub(crate) fn select<T>(rows: &[T], name: fn(&T) -> &str) -> Result<Vec<&T>> {
    let filter = std::env::var("FERROLB_ROW").unwrap_or_default();
    let rows: Vec<_> = rows.iter().filter(|row| name(row).contains(&filter)).collect();
    ensure!(!rows.is_empty(), "no row of this test matches FERROLB_ROW");
    Ok(rows)
}

/// Tries the selected rows in one lab.
async fn check(rows: &[Row]) -> Result<()> {
    let rows = select(rows, |row| row.name)?;
    // In iptables mode, kube-proxy remembers only 100 clients per pod, and so would be easy to match.
    let site = Site::start(Wiring::Plain, ProxyMode::Nftables).await?;
    site.lab
        .run_app(table::WITHOUT_N3.app, table::WITHOUT_N3.nodes)
        .await?;
    bystanders::add_addresses(&site.lab)?;
    swarm::add_addresses(&site.lab)?;
    let mut failures = Vec::new();
    for (number, row) in rows.into_iter().enumerate() {
        for problem in trial::run(&site, row, number).await? {
            println!("  {problem}");
            failures.push(format!("{}: {problem}", row.name));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
