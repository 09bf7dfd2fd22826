//! Links are added, removed and changed after the speaker has dropped its privileges.

use std::fs;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::pool::AddressPool;
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::logs;
use ferrolb_tests::timeouts::REACTION;
use kube::api::{Api, Patch, PatchParams};
use serde_json::{Value, json};

use super::{VIP4, VIP6, allocate, hex, resolves_to, start, start_with};

mod changes;
mod flaps;
mod overrun;
mod snooping;
mod subnets;

/// Checks that every speaker thread runs as a non-root user without capabilities.
fn check_unprivileged(lab: &Lab) -> Result<()> {
    let pid = lab.node("n1")?.speaker()?.pid();
    let mut threads = 0;
    for entry in fs::read_dir(format!("/proc/{pid}/task"))? {
        let status = fs::read_to_string(entry?.path().join("status"))?;
        threads += 1;
        for (field, value) in [
            ("Uid", "65534 65534 65534 65534"),
            ("Gid", "65534 65534 65534 65534"),
            ("Groups", "65534"),
            ("CapInh", "0000000000000000"),
            ("CapPrm", "0000000000000000"),
            ("CapEff", "0000000000000000"),
            ("CapAmb", "0000000000000000"),
            ("NoNewPrivs", "1"),
            ("Seccomp", "2"),
        ] {
            let line = status
                .lines()
                .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
            let line = line.with_context(|| format!("no {field} in {status}"))?;
            let found = line.split_whitespace().collect::<Vec<_>>().join(" ");
            ensure!(found == value, "a thread has {field} {found}, not {value}");
        }
    }
    ensure!(
        threads >= 2,
        "the speaker has {threads} threads; it should have two of its own"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interface_that_is_plugged_in_later_is_answered_without_privileges() -> Result<()> {
    let lab = start(1).await?;
    check_unprivileged(&lab)?;
    lab.create_pool("second", &["203.0.113.0/24"]).await?;
    allocate(&lab, "second", "203.0.113.200").await?;

    let (node, client) = (lab.node("n1")?.netns()?, lab.client_host()?);
    // A VIP without a matching subnet follows the default route.
    let lan = FramePort::open(client.netns(), "eth0")?;
    let is_gratuitous = |frame: &[u8]| frame.get(28..32) == Some(&hex("cb0071c8"));
    lan.receive(REACTION, is_gratuitous, |kept| !kept.is_empty())?;
    lab.oracle()?.expect("203.0.113.200".parse()?);

    node.ip(&[
        &format!(
            "link add eth1 address 02:fe:00:00:01:0b type veth peer name eth1 netns {}",
            client.netns().name()
        ),
        "addr add 203.0.113.11/24 dev eth1",
        "link set eth1 up",
    ])?;
    client
        .netns()
        .ip(&["addr add 203.0.113.100/24 dev eth1", "link set eth1 up"])?;
    let second = FramePort::open(client.netns(), "eth1")?;
    second.receive(REACTION, is_gratuitous, |kept| !kept.is_empty())?;
    asks(&second, "02fe0000010b")?;

    node.ip(&[
        "link set eth1 down",
        "link set eth1 name lan9 address 02:fe:00:00:02:0b",
        "link set lan9 up",
    ])?;
    let is_new = |frame: &[u8]| is_gratuitous(frame) && frame.get(6..12) == Some(&hex("02fe0000020b"));
    second.receive(REACTION, is_new, |kept| !kept.is_empty())?;
    asks(&second, "02fe0000020b")?;
    check_unprivileged(&lab)
}

/// The client provides a separate switch, because the LAN's switch has one port per node.
#[tokio::test(flavor = "multi_thread")]
async fn two_interfaces_on_one_lan_are_one_host_that_answers_once() -> Result<()> {
    let lab = start(1).await?;
    let (node, client) = (lab.node("n1")?, lab.client_host()?);
    let netns = node.netns()?;
    client.netns().ip(&[
        "link add br1 address 02:fe:00:00:00:ff type bridge",
        "link set br1 up",
    ])?;
    for (name, last) in [("eth1", 1), ("eth2", 2)] {
        netns.ip(&[
            &format!(
                "link add {name} address 02:fe:00:00:0{last}:0b type veth peer name {name} netns {}",
                client.netns().name()
            ),
            &format!("link set {name} up"),
            &format!("route add default dev {name} metric {last}"),
        ])?;
        client.netns().ip(&[&format!("link set {name} master br1 up")])?;
    }
    lab.oracle()?.leave_alone("203.0.113.200".parse()?);
    lab.create_pool("second", &["203.0.113.0/24"]).await?;
    allocate(&lab, "second", "203.0.113.200").await?;

    // The speaker cannot tell that they share a LAN. Both announce, and recognize each other's frames.
    for (name, other) in [("eth1", "eth2"), ("eth2", "eth1")] {
        let own = format!("ferrolb_speaker_dropped_frames_total{{interface=\"{name}\",reason=\"OwnFrame\"}}");
        eventually(REACTION, &format!("{name} hears {other}"), async || {
            let count = node.speaker_metric(&own).await?;
            ensure!(count > 0, "no frames were counted");
            Ok(())
        })
        .await?;
    }
    let foreign = node
        .speaker_metric("ferrolb_speaker_foreign_claims_total")
        .await?;
    ensure!(
        foreign == 0,
        "{foreign} frames of its own count as another host's"
    );

    // With a common subnet only the first interface answers, and the second takes over when it is gone.
    let lan = FramePort::open(client.netns(), "br1")?;
    netns.ip(&[
        "addr add 203.0.113.11/24 dev eth1",
        "addr add 203.0.113.12/24 dev eth2",
    ])?;
    answers_alone(&lab, "eth1").await?;
    let replies = r#"ferrolb_speaker_replies_total{interface="eth2"}"#;
    let before = node.speaker_metric(replies).await?;
    for _ in 0..20 {
        asks(&lan, "02fe0000010b")?;
    }
    let after = node.speaker_metric(replies).await?;
    ensure!(before == after, "eth2 has answered {} of 20, too", after - before);
    let lan = FramePort::open(client.netns(), "br1")?;
    netns.ip(&["link set eth1 down"])?;
    let announced = hex("ffffffffffff 02fe0000020b 0806 0001 0800 0604 0001 02fe0000020b cb0071c8");
    lan.receive(
        REACTION,
        |frame| frame.starts_with(&announced),
        |kept| !kept.is_empty(),
    )?;
    answers_alone(&lab, "eth2").await?;
    asks(&lan, "02fe0000020b")?;

    // The VIP follows the lowest route metric, as from Wi-Fi back to the cable.
    netns.ip(&["link set eth1 up", "route add default dev eth1 metric 1"])?;
    answers_alone(&lab, "eth1").await?;
    // An 802.1X supplicant holds a link dormant until it has authenticated.
    netns.ip(&["link set eth1 mode dormant state dormant"])?;
    answers_alone(&lab, "eth2").await?;
    netns.ip(&["link set eth1 state up"])?;
    answers_alone(&lab, "eth1").await
}

/// Waits until the node reports answering for 203.0.113.200 on this interface only.
async fn answers_alone(lab: &Lab, interface: &str) -> Result<()> {
    let node = lab.node("n1")?;
    let link: Value = serde_json::from_str(&node.exec("ip", &["-j", "link", "show", interface])?)?;
    eventually(REACTION, &format!("{interface} answers alone"), async || {
        let state: Value = serde_json::from_str(&node.speaker_admin("/debug/state").await?.body)?;
        let found = &state["vips"]["203.0.113.200"]["answeringOn"];
        ensure!(*found == json!([link[0]["ifindex"]]), "{found} in {state}");
        Ok(())
    })
    .await
}

/// Sends an ARP request for 203.0.113.200 and expects a reply from this MAC.
fn asks(port: &FramePort, mac: &str) -> Result<()> {
    port.send(&hex(
        "ffffffffffff 02fe000000ff 0806 0001 0800 0604 0001 02fe000000ff cb007164 000000000000 cb0071c8",
    ))?;
    let answer = hex(&format!(
        "02fe000000ff {mac} 0806 0001 0800 0604 0002 {mac} cb0071c8"
    ));
    port.receive(
        REACTION,
        |frame| frame.starts_with(&answer),
        |kept| !kept.is_empty(),
    )?;
    Ok(())
}

/// Neighbors may have cached the MAC of a bridge port. The same applies to bonds, which not every kernel
/// supports.
#[tokio::test(flavor = "multi_thread")]
async fn bridge_answers_requests_sent_to_its_port() -> Result<()> {
    let lab = start(1).await?;
    lab.node("n1")?.netns()?.ip(&[
        "link add br0 address 02:fe:00:00:03:0b type bridge",
        "link set eth0 master br0",
        "addr add 192.0.2.12/24 dev br0",
        "link set br0 up",
    ])?;
    allocate(&lab, "lan", VIP4).await?;
    resolves_to(&lab, VIP4, "02:fe:00:00:03:0b").await?;
    let port = FramePort::open(lab.client_host()?.netns(), "eth0")?;
    port.send(&hex(
        "02fe0000000b 02fe000000ff 0806 0001 0800 0604 0001 02fe000000ff c00002fa 000000000000 c00002c8",
    ))?;
    let answer = hex("02fe000000ff 02fe0000030b 0806 0001 0800 0604 0002 02fe0000030b c00002c8");
    port.receive(
        REACTION,
        |frame| frame.starts_with(&answer),
        |kept| !kept.is_empty(),
    )?;
    Ok(())
}

/// Selection by name ignores subnets, and may match interfaces with IPv6 disabled.
#[tokio::test(flavor = "multi_thread")]
async fn ipv6_vip_moves_to_where_ipv6_is_enabled() -> Result<()> {
    let lab = start(2).await?;
    let pools: Api<AddressPool> = Api::all(lab.client());
    let named = json!({ "spec": { "layer2": [{ "name": "default", "interfaces": ["eth0"] }] } });
    pools
        .patch("lan", &PatchParams::default(), &Patch::Merge(named))
        .await?;
    allocate(&lab, "lan", VIP6).await?;
    let first = lab.wait_owner(VIP6.parse()?, None).await?;
    lab.node(&first)?
        .netns()?
        .sysctl(&[("net/ipv6/conf/eth0/disable_ipv6", "1")])?;
    let second = lab.wait_owner(VIP6.parse()?, Some(&first)).await?;
    resolves_to(&lab, VIP6, &lab.node(&second)?.lan().mac()).await
}

/// The speaker can open sockets for only one interface. That must suffice for the LAN regardless of pod
/// links.
#[tokio::test(flavor = "multi_thread")]
async fn interface_without_sockets_is_unusable_and_pod_links_use_no_sockets() -> Result<()> {
    let lab = start_with(1, &["--max-interfaces=1"]).await?;
    let (node, client) = (lab.node("n1")?, lab.client_host()?);
    let mac = node.lan().mac();
    for pod in 0..3 {
        node.netns()?.ip(&[
            &format!("link add cali{pod} type veth peer name pod{pod}"),
            &format!("link set cali{pod} up"),
            &format!("link set pod{pod} up"),
        ])?;
    }
    allocate(&lab, "lan", VIP4).await?;
    resolves_to(&lab, VIP4, &mac).await?;
    let flap = ["link set eth0 down", "link set eth0 up"];
    // It takes the default route with it, and the second network's VIP must not follow that one.
    let route = ["route add default via 192.0.2.1"];
    node.netns()?.ip(&[flap.as_slice(), &route].concat())?;
    resolves_to(&lab, VIP4, &mac).await?;

    // No sockets are left for the second network.
    node.netns()?.ip(&[
        &format!(
            "link add eth1 type veth peer name eth1 netns {}",
            client.netns().name()
        ),
        "addr add 203.0.113.11/24 dev eth1",
        "link set eth1 up",
    ])?;
    client.netns().ip(&["link set eth1 up"])?;
    lab.create_pool("second", &["203.0.113.0/24"]).await?;
    allocate(&lab, "second", "203.0.113.200").await?;
    withholds(&lab, "203.0.113.200", "NoInterface").await?;
    let metrics = node.speaker_admin("/metrics").await?.body;
    ensure!(
        metrics.contains(r#"socket_failures_total{interface="eth1",reason="NoSocket"}"#),
        "{metrics}"
    );
    ensure!(!metrics.contains("cali0"), "a pod's link counts: {metrics}");
    let log = node.speaker()?.read_log()?;
    let names_the_flag = logs::select(&log, "interface_failed")?.iter().any(|line| {
        line["interface"] == "eth1"
            && line["reason"] == "NoSocket"
            && logs::mentions(line, "error", "--max-interfaces")
    });
    ensure!(names_the_flag, "{log}");

    // The second network gets the sockets that the LAN has released.
    node.cut_link()?;
    let second = FramePort::open(client.netns(), "eth1")?;
    let is_gratuitous = |frame: &[u8]| frame.get(28..32) == Some(&hex("cb0071c8"));
    second.receive(REACTION, is_gratuitous, |kept| !kept.is_empty())?;
    node.restore_link()
}

/// Waits until the node reports withholding a VIP for this reason.
async fn withholds(lab: &Lab, vip: &str, reason: &str) -> Result<()> {
    eventually(REACTION, &format!("{vip} is withheld: {reason}"), async || {
        let state = lab.node("n1")?.speaker_admin("/debug/state").await?.body;
        let state: Value = serde_json::from_str(&state)?;
        let found = &state["vips"][vip]["withheld"];
        ensure!(*found == reason, "{found} in {state}");
        Ok(())
    })
    .await
}
