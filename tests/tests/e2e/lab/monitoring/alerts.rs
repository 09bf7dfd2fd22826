//! The chart's alerts in a real Prometheus that scrapes real components.
//!
//! All ranges, offsets and `for` durations are divided by ten. The components keep their timers, so a healthy event must
//! settle in a tenth of the time that the chart allows. `api::chart::monitoring` tests the real durations.

mod control_plane;
mod healthy;
mod monitor;
mod outages;
mod site;

mod full {
    use anyhow::Result;

    use super::{control_plane, healthy, outages};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_healthy_day_fires_nothing_with_the_datapath() -> Result<()> {
        healthy::run(true).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_healthy_day_fires_nothing_without_the_datapath() -> Result<()> {
        healthy::run(false).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn each_outage_fires_its_alert() -> Result<()> {
        outages::run().await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn control_plane_alerts_tell_outages_from_updates() -> Result<()> {
        control_plane::run().await
    }
}
