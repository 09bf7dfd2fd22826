//! A subnet's reserved address is allocated and answered like any other, with a warning.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use ferrolb_core::net::address::claim_name;
use ferrolb_crds::AddressClaim;
use ferrolb_crds::pool::AddressPool;
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::logs;
use ferrolb_tests::timeouts::REACTION;
use k8s_openapi::api::events::v1::Event;
use kube::Api;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::json;

/// The LAN's broadcast address, and the client's ARP request for it.
const BROADCAST: &str = "192.0.2.255";
const QUESTION: [u8; 42] = [
    0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x02, 0xfe, 0, 0, 0, 0x64, 8,
    6, // broadcast, from the client, ARP
    0, 1, 8, 0, 6, 4, 0, 1, // a request about IPv4 on Ethernet
    0x02, 0xfe, 0, 0, 0, 0x64, 192, 0, 2, 100, // the client's addresses
    0, 0, 0, 0, 0, 0, 192, 0, 2, 255, // the target
];

/// Waits until a pool's condition Overlap gives this reason, and returns its message.
async fn overlap_is(lab: &Lab, pool: &str, reason: &str) -> Result<String> {
    let pools: Api<AddressPool> = Api::all(lab.client());
    eventually(
        REACTION,
        &format!("Overlap of pool {pool} has reason {reason}"),
        async || {
            let status = serde_json::to_value(pools.get(pool).await?.status)?;
            let conditions = status["conditions"]
                .as_array()
                .context("the pool has no conditions")?;
            let condition = conditions.iter().find(|condition| condition["type"] == "Overlap");
            let condition = condition.context("the pool has no Overlap condition")?;
            ensure!(condition["reason"] == reason, "unexpected condition: {condition}");
            Ok(condition["message"].as_str().unwrap_or_default().to_owned())
        },
    )
    .await
}

/// The notes of the Events of this reason.
async fn notes(lab: &Lab, reason: &str) -> Result<Vec<String>> {
    let events: Api<Event> = Api::default_namespaced(lab.client());
    let events = events.list(&ListParams::default()).await?.items.into_iter();
    let of_reason = events.filter(|event| event.reason.as_deref() == Some(reason));
    Ok(of_reason.filter_map(|event| event.note).collect())
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn subnet_broadcast_address_is_answered_with_a_warning() -> Result<()> {
        let lab = Lab::builder()
            .process_nodes(1)
            .keep_nodes_ready()
            .crds()
            .start()
            .await?;
        lab.create_pool("high", &["192.0.2.250-192.0.2.255"]).await?;
        lab.create_pool("low", &["192.0.2.0-192.0.2.9"]).await?;
        let _controllers = lab.start_controller(1, &[]).await?;
        let request =
            json!({ "loadBalancerIP": BROADCAST, "ipFamilyPolicy": "SingleStack", "ipFamilies": ["IPv4"] });
        lab.create_load_balancer("web", request).await?;
        let vip: IpAddr = BROADCAST.parse()?;
        ensure!(
            lab.wait_addresses("web", 1).await? == [vip],
            "the Service should get the requested address"
        );
        overlap_is(&lab, "high", "NoOverlap").await?;

        let port = FramePort::open(lab.client_host()?.netns(), "eth0")?;
        lab.start_speakers(&[]).await?;
        let message = overlap_is(&lab, "high", "SubnetAddress").await?;
        let expected = "The pool lists 192.0.2.255, the broadcast address of 192.0.2.0/24. Add such addresses to \
                        spec.exclude, because hosts in the subnet may be unable to reach them";
        ensure!(message == expected, "{message}");
        // This pool has no allocations yet.
        let message = overlap_is(&lab, "low", "SubnetAddress").await?;
        ensure!(
            message.contains("192.0.2.0, the network address of 192.0.2.0/24"),
            "{message}"
        );
        eventually(REACTION, "one Event for each pool", async || {
            let notes = notes(&lab, "SubnetAddress").await?;
            ensure!(
                notes.len() == 2 && notes.contains(&expected.to_owned()),
                "{notes:?}"
            );
            Ok(())
        })
        .await?;
        let claims: Api<AddressClaim> = Api::all(lab.client());
        let status = claims.get(&claim_name(vip)).await?.status.context("no status")?;
        ensure!(status.subnet.as_deref() == Some("192.0.2.0/24"), "{status:?}");
        check_location_logged(&lab)?;

        // An ARP request gets a reply, ...
        port.send(&QUESTION)?;
        let is_answer = |frame: &[u8]| {
            // An ARP reply from the requested address, unicast to the client.
            frame.get(..6) == QUESTION.get(6..12)
                && frame.get(12..14) == QUESTION.get(12..14)
                && frame.get(28..32) == QUESTION.get(38..42)
        };
        port.receive(REACTION, is_answer, |kept| !kept.is_empty())?;
        lab.oracle()?.expect(vip);
        // ... but a host in the subnet never sends one, hence the warning.
        let client = lab.client_host()?;
        ensure!(
            client.http_get(vip, 80).await.is_err(),
            "a broadcast address is no host's"
        );
        ensure!(
            client.neighbor(vip)?.is_none(),
            "the client resolved the broadcast address"
        );

        let pools: Api<AddressPool> = Api::all(lab.client());
        for (pool, excluded) in [("high", BROADCAST), ("low", "192.0.2.0")] {
            let exclude = Patch::Merge(json!({ "spec": { "exclude": [excluded] } }));
            pools.patch(pool, &PatchParams::default(), &exclude).await?;
            overlap_is(&lab, pool, "NoOverlap").await?;
        }
        Ok(())
    }
}

/// Checks that the speaker logs the pool, node, interface and subnet once.
fn check_location_logged(lab: &Lab) -> Result<()> {
    let log = lab.node("n1")?.speaker()?.read_log()?;
    let lines = logs::select(&log, "vip_reserved_in_subnet")?;
    let wanted = [
        ("vip", BROADCAST),
        ("pool", "high"),
        ("node", "n1"),
        ("interfaces", "eth0"),
        ("subnet", "192.0.2.0/24"),
        ("keeps", "the broadcast address"),
    ];
    ensure!(
        matches!(lines.as_slice(), [line] if wanted.iter().all(|(field, value)| line[*field] == *value)),
        "expected one line with {wanted:?}: {lines:?}"
    );
    Ok(())
}
