//! Measures the requests that fail behind Traefik when a node loses power, with and without each remedy.

use std::time::Duration;

use anyhow::Result;

use super::table::Table;
use super::verdict;
use crate::ingress::{self, Remedy};

/// Kubernetes removes the endpoints after 50 s at most, and Traefik follows within 2 s.
const DURATION: Duration = Duration::from_secs(58);

/// Runs the benchmark and fails if a budget is exceeded.
pub(super) async fn run() -> Result<()> {
    let (lab, paths) = ingress::start(&[Remedy::None, Remedy::Retries, Remedy::Withdrawal]).await?;
    let mut table = Table::default();
    for (path, outcome) in paths
        .iter()
        .zip(ingress::cut_power(ingress::leader(&lab)?, &paths, DURATION).await?)
    {
        let name = |figure| format!("{}, remedy {}: {figure}", path.name, path.remedy.name());
        let budget = path.remedy.limit().map(|limit| limit.as_secs_f64());
        table.row(name("failed"), outcome.failed.into(), "requests", None);
        table.row(
            name("last failure"),
            outcome.last_failure.as_secs_f64(),
            "s",
            budget,
        );
        table.row(name("slowest success"), outcome.slowest.as_secs_f64(), "s", None);
    }
    println!("{table}");
    verdict(&table.excesses())
}
