//! The effect of each announcement frame on a Linux neighbor entry in each state.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use anyhow::{Context, Result};
use ferrolb_core::net::interface::MacAddress;
use ferrolb_core::wire::{Frame, arp, ndp};
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::host::Host;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::REACTION;

const NEW_OWNER: &str = "02:fe:00:00:00:0b";

/// The initial neighbor states, with the `ip neigh` arguments that set them.
const BEFORE: [(&str, &str); 5] = [
    ("unknown", ""),
    ("confirmed a while ago", "lladdr 02:fe:00:00:00:ee nud reachable"),
    ("confirmed just now", "lladdr 02:fe:00:00:00:ee nud reachable"),
    ("did not answer", "nud failed"),
    ("not confirmed lately", "lladdr 02:fe:00:00:00:ee nud stale"),
];

/// How long Linux ignores non-gratuitous updates to a fresh entry.
const LOCK_TIME: Duration = Duration::from_secs(1);

/// One announcement for an address with a given neighbor state.
struct AnnouncementCase {
    form: &'static str,
    before: &'static str,
    arguments: &'static str,
    vip: IpAddr,
    frame: Frame,
}

/// Every combination of form and state, each with its own address, starting at this last byte.
fn all(first: u8) -> Vec<AnnouncementCase> {
    let mac = MacAddress([2, 0xfe, 0, 0, 0, 0x0b]);
    let cases = BEFORE
        .iter()
        .flat_map(|state| [0, 1, 2].map(|form| (state, form)));
    let cases = (first..).zip(cases);
    let told = cases.map(|(last, (&(before, arguments), form))| {
        let (v4, v6) = (
            Ipv4Addr::new(192, 0, 2, last),
            Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, last.into()),
        );
        let (form, vip, frame) = match form {
            0 => ("request", v4.into(), arp::gratuitous_request(mac, v4)),
            1 => ("reply", v4.into(), arp::gratuitous_reply(mac, v4)),
            _ => ("advertisement", v6.into(), ndp::unsolicited(mac, v6)),
        };
        AnnouncementCase {
            form,
            before,
            arguments,
            vip,
            frame,
        }
    });
    told.collect()
}

/// Sets up the client's entries, sends the announcements, and returns the resulting entries by form and
/// state.
async fn tell(
    lab: &Lab,
    port: &FramePort,
    first: u8,
) -> Result<BTreeMap<(&'static str, &'static str), String>> {
    let client = lab.client_host()?;
    let all = all(first);
    let set = |is_chosen: fn(&AnnouncementCase) -> bool| {
        let chosen = all
            .iter()
            .filter(|told| !told.arguments.is_empty() && is_chosen(told));
        let commands: Vec<_> = chosen
            .map(|told| format!("neigh replace {} dev eth0 {}", told.vip, told.arguments))
            .collect();
        client
            .netns()
            .ip(&commands.iter().map(String::as_str).collect::<Vec<_>>())
    };
    set(|_| true)?;
    tokio::time::sleep(LOCK_TIME + Duration::from_millis(200)).await;
    // A failed entry is soon garbage-collected if the table is large.
    set(|told| matches!(told.before, "confirmed just now" | "did not answer"))?;
    for told in &all {
        lab.oracle()?.leave_alone(told.vip);
        port.send(told.frame.as_bytes())?;
    }
    // Frames arrive in order, and the last one has a visible effect.
    let last = all.last().context("there are cases")?.vip;
    eventually(REACTION, "the client has read all", async || {
        let entry = entry(&client, last)?;
        anyhow::ensure!(entry.contains(NEW_OWNER), "{entry}");
        Ok(())
    })
    .await?;
    all.iter()
        .map(|told| Ok(((told.form, told.before), entry(&client, told.vip)?)))
        .collect()
}

/// The MAC and state of the client's neighbor entry.
fn entry(client: &Host, vip: IpAddr) -> Result<String> {
    let output = client.exec(
        "ip",
        &["neigh", "show", &vip.to_string(), "dev", "eth0", "nud", "all"],
    )?;
    let words = output.split_whitespace().skip(1).filter(|word| *word != "lladdr");
    Ok(words.collect::<Vec<_>>().join(" "))
}

/// Absent entries and failed IPv6 entries are not updated. They are resolved on demand.
#[tokio::test(flavor = "multi_thread")]
async fn each_announcement_form_updates_the_linux_neighbor_cache() -> Result<()> {
    let lab = Lab::builder().bare_nodes(1).start().await?;
    let port = FramePort::open(&lab.node("n1")?.netns()?, "eth0")?;
    let moved = format!("{NEW_OWNER} STALE");
    let told = tell(&lab, &port, 120).await?;
    assert_eq!(told.len(), 3 * BEFORE.len());
    for ((form, before), after) in told {
        let expected = match (form, before) {
            (_, "unknown") => "",
            ("advertisement", "did not answer") => "FAILED",
            _ => &moved,
        };
        assert_eq!(after, expected, "{form}, {before}");
    }

    // Routers may be configured to learn from unsolicited announcements.
    lab.client_host()?.netns().sysctl(&[
        ("net/ipv4/conf/eth0/arp_accept", "1"),
        ("net/ipv6/conf/eth0/forwarding", "1"),
        ("net/ipv6/conf/eth0/accept_untracked_na", "1"),
    ])?;
    for ((form, before), after) in tell(&lab, &port, 140).await? {
        if before == "unknown" {
            assert_eq!(after, moved, "{form}");
        }
    }
    Ok(())
}
