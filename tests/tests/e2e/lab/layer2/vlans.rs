//! A pool on a second network, behind a router that filters by interface.

mod default_route;
mod manual;
mod reachability;
mod replies;
mod site;

mod vm {
    use anyhow::Result;

    use super::site::{GATEWAYS, Site};
    use super::{reachability, replies};

    #[tokio::test(flavor = "multi_thread")]
    async fn replies_and_ownership_follow_a_tagged_vlan() -> Result<()> {
        let site = Site::start_tagged().await?;
        site.start_ferrolb(true).await?;
        site.set_gateways(&GATEWAYS).await?;
        replies::serve_at_every_step(&site).await?;
        reachability::lose_and_regain(&site, &site.lab.remote_host()?).await
    }
}
