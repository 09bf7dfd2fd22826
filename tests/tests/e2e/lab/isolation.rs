//! One client, pod or node in trouble affects only its own traffic.
//!
//! Each row of [`table`] causes its trouble for a steered Service and, at the same time, for a twin with the same pods
//! that is left to kube-proxy. Uninvolved clients use both throughout. They must fare no worse through the datapath,
//! and the proxies must neither change the Service's step nor exclude a pod.

mod bystanders;
mod programs;
mod swarm;
mod table;
mod trial;
mod trouble;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::kube_proxy::ProxyMode;

use self::table::Row;
use super::networks::site::{Site, Wiring};

#[tokio::test(flavor = "multi_thread")]
async fn a_vanishing_and_a_denied_client_harm_no_other() -> Result<()> {
    check(table::SAMPLE).await
}

mod full {
    use super::{Result, check, table};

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
}

/// Tries the rows in one lab. `FERROLB_ROW` selects those whose name contains it.
async fn check(rows: &[Row]) -> Result<()> {
    let filter = std::env::var("FERROLB_ROW").unwrap_or_default();
    let rows: Vec<_> = rows.iter().filter(|row| row.name.contains(&filter)).collect();
    ensure!(!rows.is_empty(), "no row of this test matches FERROLB_ROW");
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
