//! What clients see when their VIP moves.

use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::ingress;
use ferrolb_tests::survival::{Event, Failure, Flows, Load, Outcome, outcomes};
use tokio::time::sleep;

use super::site::{Carrier, Clients, Site, check_unharmed, print};

const LOAD: Load = Load {
    interval: Duration::from_millis(25),
    held: 16,
    pause: Duration::from_millis(200),
};

const WITH_DATAPATH: Duration = Duration::from_millis(500);

/// Cilium sends new connections to the dead node's pods until FerroLB withdraws their endpoints.
const WITH_CILIUM: Duration = Duration::from_secs(7);

/// How long the clients go on after the fault.
const OBSERVED: Duration = Duration::from_secs(15);

/// The hardest case: the owner also runs the leading controller, which withdraws endpoints.
pub(super) async fn clients_recover_from_the_owners_death(site: &Site) -> Result<()> {
    let lab = site.lab();
    let owner = ingress::leader(lab)?;
    site.move_to(&owner.name()).await?;
    site.wait_carried_by(site.usual_carrier()).await?;
    let mut flows = site.flows()?;
    flows.extend(site.flows_from(&lab.client_host()?, "LAN"));
    let traffic = Flows::start(flows, LOAD);
    traffic.settle().await?;

    let failure = Failure {
        node: owner.name(),
        owned: Vec::new(),
    };
    let death = Event {
        failure: Some(failure),
        ..Event::planned("the owner's death")
    };
    owner.unplug()?;
    sleep(OBSERVED).await;
    let settled = traffic.settle().await;
    let logs = traffic.stop().await;
    owner.plug_in()?;

    let outcomes = outcomes(&[death], &logs?);
    print(&outcomes);
    settled?;
    match site.usual_carrier() {
        Carrier::Datapath => {
            check_unharmed(&outcomes)?;
            check_outage(&outcomes, WITH_DATAPATH)
        }
        Carrier::Cilium => check_outage(&outcomes, WITH_CILIUM),
    }
}

pub(super) async fn moves_break_nothing(site: &Site) -> Result<()> {
    site.wait_carried_by(Carrier::Datapath).await?;
    let clients = Clients::start(site.flows()?, "moves").await?;
    for node in ["n1", "n2", "n3"] {
        site.move_to(node).await?;
        site.check_carried_by(&site.lab().remote_host()?, Carrier::Datapath)
            .await?;
    }
    check_unharmed(&clients.stop().await?)
}

/// Fails if a new connection failed later than `limit` after the event.
pub(super) fn check_outage(outcomes: &[Outcome], limit: Duration) -> Result<()> {
    for Outcome { flow, outage, .. } in outcomes {
        ensure!(
            *outage <= limit,
            "{flow}: new connections failed for {outage:.1?}; the limit is {limit:?}"
        );
    }
    Ok(())
}
