//! Two Services that share an address, as a client on the LAN sees them.

use std::net::IpAddr;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::prober::ProberOptions;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::{REACTION, RECONCILE};
use serde_json::{Value, json};

use crate::tenant::Tenant;

/// The pool's only address in each family.
const ADDRESSES: [&str; 2] = ["192.0.2.200", "2001:db8::200"];

/// Two applications, and the port of each.
const WEB: (&str, u16) = ("web", 80);
const MAIL: (&str, u16) = ("mail", 25);

/// How many datagrams are answered after the other Service is gone.
const AFTERWARDS: u64 = 1_000;

#[tokio::test(flavor = "multi_thread")]
async fn shared_address_serves_both_ports_and_survives_one_deletion() -> Result<()> {
    let lab = Lab::builder()
        .process_nodes(2)
        .keep_nodes_ready()
        .pool(&ADDRESSES)
        .controllers(1, &[])
        .speakers(&[])
        .start()
        .await?;
    let tenant = Tenant::new(&lab, "default").await?;
    for (name, port) in [WEB, MAIL] {
        lab.run_app(name, &["n1", "n2"]).await?;
        tenant.service(name, sharing(name, port)).await?;
        tenant.wait_for_ingress(name, &ADDRESSES).await?;
    }
    for address in ADDRESSES {
        for one in [WEB, MAIL] {
            is_reached(&lab, address.parse()?, one).await?;
        }
        lab.oracle()?.expect(address.parse()?);
    }

    // A client of the remaining Service is unaffected.
    let mut probers = Vec::new();
    for address in ADDRESSES {
        let prober = lab
            .client_host()?
            .probe(address.parse()?, MAIL.1, ProberOptions::default())?;
        prober.wait_for_answers(100, RECONCILE).await?;
        probers.push(prober);
    }
    tenant.delete(WEB.0).await?;
    for address in ADDRESSES {
        eventually(RECONCILE, "only one holds the address", async || {
            let claim = tenant.claim(address).await?;
            let holders = claim.map(|claim| claim.spec.holders).unwrap_or_default();
            let names: Vec<&str> = holders.iter().map(|holder| &*holder.name).collect();
            ensure!(names == [MAIL.0], "{address} is held by {names:?}");
            Ok(())
        })
        .await?;
    }
    for prober in probers {
        let after = prober.answered() + AFTERWARDS;
        prober.wait_for_answers(after, REACTION).await?;
        let report = prober.stop()?;
        ensure!(
            report.lost() == 0,
            "{} were lost: {:?}",
            report.lost(),
            report.outages()
        );
    }
    for address in ADDRESSES {
        is_reached(&lab, address.parse()?, MAIL).await?;
        let client = lab.client_host()?;
        eventually(RECONCILE, "the deleted Service is unreachable", async || {
            let served = client.http_get(address.parse()?, WEB.1).await;
            ensure!(served.is_err(), "{served:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// A Service for the application of the same name that shares its addresses.
fn sharing(name: &str, port: u16) -> Value {
    let port = |protocol: &str| json!({ "name": protocol.to_lowercase(), "protocol": protocol, "port": port, "targetPort": 8080 });
    json!({
        "metadata": { "annotations": { "ferrolb.io/sharing-key": "front" } },
        "spec": {
            "ipFamilyPolicy": "RequireDualStack",
            "selector": { "app": name },
            "ports": [port("TCP"), port("UDP")],
        },
    })
}

/// Waits until the client reaches this application, with a new connection for each attempt.
async fn is_reached(lab: &Lab, address: IpAddr, (name, port): (&str, u16)) -> Result<()> {
    let client = lab.client_host()?;
    eventually(
        RECONCILE,
        &format!("{name} is reached at {address}"),
        async || {
            let served = client.http_get(address, port).await?;
            ensure!(served.pod.starts_with(name), "{served:?} answers for {name}");
            Ok(())
        },
    )
    .await
}
