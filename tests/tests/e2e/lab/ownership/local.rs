//! With external traffic policy Local, ownership follows the endpoints, including during a rollout.

use std::io::{self, ErrorKind};
use std::net::IpAddr;

use anyhow::{Result, bail};
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::{FAILOVER, REACTION};
use serde_json::json;

use super::{OWNERS, four_nodes};
use crate::suite::sized;

/// The Service with that policy, and its application.
const SERVICE: &str = "local";

/// Replies required after a replica is removed, before checking for loss.
const AFTERWARDS: u64 = 1_000;

/// Starts everything, with one replica on the first node.
async fn start() -> Result<(Lab, Vec<IpAddr>)> {
    let lab = four_nodes().start().await?;
    lab.run_app(SERVICE, &OWNERS[..1]).await?;
    let spec = json!({ "externalTrafficPolicy": "Local" });
    lab.create_load_balancer(SERVICE, spec).await?;
    let vips = lab.wait_addresses(SERVICE, 2).await?;
    for vip in &vips {
        assert_eq!(lab.wait_served(*vip).await?.node, OWNERS[0]);
    }
    Ok((lab, vips))
}

/// Fails unless connections to a VIP are refused, which a client notices at once.
async fn check_refused(lab: &Lab, vip: IpAddr) -> Result<()> {
    let Err(error) = lab.client_host()?.http_get(vip, 80).await else {
        bail!("{vip} is still served");
    };
    let mut causes = error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<io::Error>());
    if causes.any(|cause| cause.kind() == ErrorKind::ConnectionRefused) {
        return Ok(());
    }
    Err(error.context(format!("{vip} is not refused")))
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn no_datagram_is_lost_while_the_endpoints_of_a_local_service_move() -> Result<()> {
        let (lab, vips) = start().await?;
        let mut probers = Vec::new();
        for vip in &vips {
            probers.push(lab.probe(*vip).await?);
        }
        let nodes = OWNERS.into_iter().cycle();
        for (round, (old, new)) in nodes.clone().zip(nodes.skip(1)).take(sized(2, 6)).enumerate() {
            // The node is drained before its workload is moved.
            let is_drained = round % 2 == 1;
            if is_drained {
                lab.kubectl(["annotate", "node", old, "ferrolb.io/drain="])?;
            }
            // As in a Deployment, the old replica terminates once the new one is Ready.
            lab.run_app(SERVICE, &[new]).await?;
            lab.terminate_app(SERVICE, old).await?;
            for vip in &vips {
                assert_eq!(lab.wait_moved_from(*vip, old).await?.node, new);
            }
            lab.stop_app(SERVICE, old).await?;
            if is_drained {
                lab.kubectl(["annotate", "node", old, "ferrolb.io/drain-"])?;
            }
        }
        for prober in probers {
            prober.wait_for_answers(AFTERWARDS, FAILOVER).await?;
            prober.stop_lossless()?;
        }
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn replacing_the_only_replica_moves_nothing_and_clients_are_refused_meanwhile() -> Result<()> {
        let (lab, vips) = start().await?;
        let mut before = Vec::new();
        for vip in &vips {
            before.push(lab.wait_owned(*vip).await?);
        }
        lab.terminate_app(SERVICE, OWNERS[0]).await?;
        for vip in &vips {
            lab.client_host()?.http_get(*vip, 80).await?;
        }
        lab.stop_app(SERVICE, OWNERS[0]).await?;
        for vip in &vips {
            eventually(REACTION, &format!("{vip} is refused"), async || {
                check_refused(&lab, *vip).await
            })
            .await?;
        }
        lab.run_app(SERVICE, &OWNERS[..1]).await?;
        for (vip, before) in vips.iter().zip(before) {
            assert_eq!(lab.wait_served(*vip).await?, before);
        }
        Ok(())
    }
}
