//! Conntrack tables that lose their entries, or have no room for more.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::Lab;
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::lab::process::Process;
use ferrolb_tests::lab::traffic::{Log, Traffic};
use ferrolb_tests::logs;
use serde_json::json;
use socket2::{Domain, Socket, Type};
use tokio::time::sleep;

use super::clients::Clients;
use super::{OWNER, Run};
use crate::lab::datapath::networks::site::NODES;

/// A UDP entry is assured, and so safe from eviction, once it has a packet more than 2 s after its first.
const ASSURED_AFTER: Duration = Duration::from_millis(2500);

/// Longer than the proxies' grace period.
const FULL_FOR: Duration = Duration::from_secs(8);

pub(super) async fn forget(run: &mut Run<'_>, policy: &str, node: &str) -> Result<String> {
    let vips = run
        .create_twins(&[node], json!({"externalTrafficPolicy": policy}))
        .await?;
    run.wait_reached(&vips[1], &[node], true).await?;
    let (mut twin, mut steered) = (
        Clients::open(run.lab, &vips[0])?,
        Clients::open(run.lab, &vips[1])?,
    );
    let count = steered.answers().count();
    // A delayed ACK would create its entry again.
    sleep(Duration::from_millis(500)).await;
    for node in run.lab.nodes() {
        node.exec("conntrack", &["-F"])?;
    }
    let (twin, steered) = tokio::join!(twin.exchange(), steered.exchange());
    // Under policy Cluster, kube-proxy masquerades to another port than before, which ends a connection.
    ensure!(twin.is_empty() == (policy == "Local"), "kube-proxy lost {twin:?}");
    run.report("idle flows", &steered);
    Ok(format!(
        "of {count} flows, kube-proxy lost {} and the datapath {}",
        twin.len(),
        steered.len()
    ))
}

pub(super) async fn fill(run: &mut Run<'_>) -> Result<String> {
    let (lab, vips) = (run.lab, run.create_twins(&NODES, json!({})).await?);
    run.wait_reached(&vips[1], &NODES, true).await?;
    let (mut twin, mut steered) = (Clients::open(lab, &vips[0])?, Clients::open(lab, &vips[1])?);
    let count = steered.answers().count();
    let mut exchange_for =
        async |period| tokio::join!(twin.exchange_for(period), steered.exchange_for(period));
    let early = exchange_for(ASSURED_AFTER).await;
    ensure!(
        early.0.is_empty() && early.1.is_empty(),
        "flows failed beforehand: {early:?}"
    );

    let known = peer_changes(lab)?;
    let filling = keep_full(&lab.node(OWNER)?.netns()?)?;
    let (twin, steered) = exchange_for(FULL_FOR).await;
    run.report("established flows", &steered);
    let mut changes = peer_changes(lab)?;
    changes.retain(|change| !known.contains(change));
    run.report("the peers' states", &changes);
    for vip in vips.concat() {
        let owner = lab.wait_owner(vip, None).await?;
        ensure!(owner == OWNER, "{vip} moved to {owner}");
    }
    ensure!(
        Clients::open(lab, &vips[0]).is_err(),
        "the table has room for kube-proxy's new flows"
    );
    filling.finish()?;
    Ok(format!(
        "of {count} flows, kube-proxy lost {} and the datapath {}",
        twin.len(),
        steered.len()
    ))
}

/// The log events in which any proxy sees a peer in another state than up.
fn peer_changes(lab: &Lab) -> Result<Vec<String>> {
    let mut changes = Vec::new();
    for node in lab.nodes() {
        let lines = logs::select(&node.with_datapath(Process::read_log)?, "peer_changed")?;
        let lines = lines.iter().filter(|line| line["state"] != "up");
        changes.extend(lines.map(|line| format!("{}: {line}", node.name())));
    }
    Ok(changes)
}

/// Fills a namespace's table, and goes on taking the room of entries that expire.
///
/// Each namespace has its own count, but the limit belongs to the whole machine and so must not be lowered.
fn keep_full(netns: &Netns) -> Result<Traffic> {
    let protocol = Some(libc::NETLINK_NETFILTER.into());
    let socket = netns.run(|| {
        Ok(Socket::new(
            Domain::from(libc::AF_NETLINK),
            Type::DGRAM,
            protocol,
        )?)
    })?;
    let limit: usize = fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_max")?
        .trim()
        .parse()?;
    let mut numbers = 0..;
    let mut add = move |count| {
        numbers
            .by_ref()
            .take(count)
            .try_for_each(|number| socket.send(&entry(number)).map(drop))
    };
    add(limit)?;
    let turn = async move || (add(100).is_ok(), Some(Duration::from_millis(20)));
    Ok(Traffic::in_turn(netns, [(Duration::ZERO, Log::default(), turn)]))
}

/// The ctnetlink request for an assured UDP entry that matches no packet. The numbers are from
/// `linux/netfilter/nfnetlink_conntrack.h`.
fn entry(number: u32) -> Vec<u8> {
    const NESTED: u16 = libc::NLA_F_NESTED as u16;
    const SEEN_REPLY_ASSURED_CONFIRMED: u32 = 0b1110;
    let (client, server) = ((0xf000_0000 + number).to_be_bytes(), [192, 0, 2, 250]);
    let udp = [attribute(1, &[17]), attribute(2, &[0, 1]), attribute(3, &[0, 1])].concat();
    let tuple = |source: &[u8], destination: &[u8]| {
        let addresses = [attribute(1, source), attribute(2, destination)].concat();
        [attribute(NESTED | 1, &addresses), attribute(NESTED | 2, &udp)].concat()
    };
    let message = [
        &((libc::NFNL_SUBSYS_CTNETLINK << 8) as u16).to_ne_bytes()[..],
        &((libc::NLM_F_REQUEST | libc::NLM_F_CREATE) as u16).to_ne_bytes(),
        &[0; 8],
        &[libc::AF_INET as u8, 0, 0, 0],
        &attribute(NESTED | 1, &tuple(&client, &server)),
        &attribute(NESTED | 2, &tuple(&server, &client)),
        &attribute(3, &SEEN_REPLY_ASSURED_CONFIRMED.to_be_bytes()),
        &attribute(7, &120_u32.to_be_bytes()), // the timeout in seconds
    ]
    .concat();
    [&(4 + message.len() as u32).to_ne_bytes()[..], &message].concat()
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = [
        &(4 + value.len() as u16).to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        value,
    ]
    .concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}
