//! Checks a speaker's frames with both `arping` implementations, `ndisc6`, `rdisc6` and `tcpdump`.

use std::collections::BTreeSet;
use std::env::consts::ARCH;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::{Lab, eventually};

use super::answers::{is_about_vips, ndp, start_announced};
use super::first_use::allocate_new;
use super::{VIP4, VIP6, hex, resolves_to, start_with};

mod tcpdump;

use ferrolb_tests::timeouts::REACTION;
use tcpdump::{
    GRATUITOUS_REPLY, GRATUITOUS_REQUEST, REPLY, SOLICITED_ADVERTISEMENT, UNSOLICITED_ADVERTISEMENT,
};

/// The two implementations, relative to their common directory.
const IPUTILS: &str = "usr/bin/arping";
pub(super) const HABETS: &str = "usr/sbin/arping";

/// Invocations with their expected exit status and reply count. The last address is unowned.
const QUESTIONS: [(&str, &str, i32, usize); 6] = [
    // The second request is unicast to the host that answered the first.
    (IPUTILS, "-c 2 -I eth0 192.0.2.200", 0, 2),
    (HABETS, "-r -d -c 1 -i eth0 192.0.2.200", 0, 1),
    (HABETS, "-r -t 02:fe:00:00:00:0b -c 1 -i eth0 192.0.2.200", 0, 1),
    // No sender address, as in duplicate address detection.
    (HABETS, "-r -0 -c 1 -i eth0 192.0.2.200", 0, 1),
    (IPUTILS, "-D -c 1 -I eth0 192.0.2.200", 1, 1),
    (IPUTILS, "-D -c 1 -I eth0 192.0.2.201", 0, 0),
];

/// The types of a router solicitation and of a neighbor advertisement, and where they are in a frame.
const ROUTER_SOLICITATION: u8 = 133;
const ADVERTISEMENT: u8 = 136;
const ICMP_TYPE: usize = 54;

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn third_party_tools_see_one_owner_and_valid_frames() -> Result<()> {
        let (lab, port, mut frames) = start_announced(&[]).await?;
        let node = lab.node("n1")?;
        for (program, arguments, status, answers) in QUESTIONS {
            let (ended, output) = arping(&lab, program, arguments)?;
            let found = output.to_lowercase().matches(&node.lan().mac()).count();
            assert_eq!(
                (ended, found),
                (status, answers),
                "{program} {arguments}: {output}"
            );
        }

        let heard = FramePort::open(&node.netns()?, "eth0")?;
        let (ended, output) = run(&lab, Command::new("rdisc6").args(["-q", "-r", "1", "eth0"]))?;
        assert_eq!((ended, output.as_str()), (2, ""), "a speaker is no router");
        let is_asked = |frame: &[u8]| frame.get(ICMP_TYPE) == Some(&ROUTER_SOLICITATION);
        heard.receive(REACTION, is_asked, |kept| !kept.is_empty())?;

        let arguments = "-q -m -r 1 -s 2001:db8::100 2001:db8::200 eth0";
        let (ended, output) = run(&lab, Command::new("ndisc6").args(arguments.split(' ')))?;
        assert_eq!((ended, output.as_str()), (0, "02:FE:00:00:00:0B\n"));
        let is_last = |frame: &Vec<u8>| frame.get(ICMP_TYPE) == Some(&ADVERTISEMENT);
        frames.extend(port.receive(REACTION, is_about_vips, |kept| kept.last().is_some_and(is_last))?);

        // None of those requests was a conflict. The client now sends each conflicting form, and the owner
        // defends the VIP.
        lab.client_host()?
            .netns()
            .sysctl(&[("net/ipv4/ip_nonlocal_bind", "1")])?;
        for form in ["-U", "-A"] {
            arping(&lab, IPUTILS, &format!("{form} -c 1 -I eth0 192.0.2.200"))?;
        }
        eventually(REACTION, "both claims are counted", async || {
            let claims = node
                .speaker_metric("ferrolb_speaker_foreign_claims_total")
                .await?;
            ensure!(claims == 2, "{claims} are");
            Ok(())
        })
        .await?;
        frames.extend(port.receive(REACTION, is_about_vips, |kept| !kept.is_empty())?);

        // Two bursts, a defense frame, and one reply per request.
        let expected = [
            (GRATUITOUS_REQUEST, 5 + 1),
            (GRATUITOUS_REPLY, 5),
            (REPLY, 6),
            (UNSOLICITED_ADVERTISEMENT, 3),
            (SOLICITED_ADVERTISEMENT, 1),
        ];
        let expected = expected.map(|(text, count)| (text.to_owned(), count));
        assert_eq!(tcpdump::decode(&frames)?, expected.into());
        Ok(())
    }

    /// Covers the frames that those tools do not trigger: probes and echo replies.
    #[tokio::test(flavor = "multi_thread")]
    async fn tcpdump_accepts_probes_and_echo_replies() -> Result<()> {
        let lab = start_with(1, &["--answer-ping"]).await?;
        let (node, client) = (lab.node("n1")?, lab.client_host()?);
        let port = FramePort::open(client.netns(), "eth0")?;
        for vip in [VIP4, VIP6] {
            allocate_new(&lab, vip.parse()?)?;
            resolves_to(&lab, vip, &node.lan().mac()).await?;
            client.exec("ping", &["-n", "-c", "1", vip])?;
        }
        // The client announces both VIPs, and the speaker probes it.
        let (mac, vip6) = ("02fe00000064", "20010db8000000000000000000000200");
        port.send(&hex(&format!(
            "ffffffffffff {mac} 0806 0001 0800 0604 0001 {mac} c00002c8 000000000000 c00002c8"
        )))?;
        port.send(&ndp(
            &format!("333300000001 {mac}"),
            "ff",
            &format!("{vip6} ff020000000000000000000000000001"),
            &format!("8800 0000 20000000 {vip6} 0201 {mac}"),
        ))?;
        let mut seen = BTreeSet::new();
        eventually(REACTION, "each kind of frame has come", async || {
            let of_node = |frame: &[u8]| frame.get(6..12) == Some(&hex("02fe0000000b"));
            let frames = port.receive(REACTION, of_node, |kept| !kept.is_empty())?;
            seen.extend(tcpdump::decode(&frames)?.into_keys());
            let is_missing = |kind: &&str| !seen.iter().any(|text: &String| text.contains(kind));
            let missing: Vec<_> = tcpdump::QUESTIONS_AND_ECHOES
                .into_iter()
                .filter(is_missing)
                .collect();
            ensure!(missing.is_empty(), "{missing:#?} are not among {seen:#?}");
            Ok(())
        })
        .await?;
        // tcpdump's wording for IPv4 and ICMP checksums.
        let is_wrong = |text: &&String| text.contains("wrong icmp cksum") || text.contains("bad cksum");
        assert_eq!(seen.iter().find(is_wrong), None);
        Ok(())
    }
}

/// Runs one of the `arping` implementations on the client.
pub(super) fn arping(lab: &Lab, program: &str, arguments: &str) -> Result<(i32, String)> {
    let directory = lab.artifacts().arping();
    let libraries = directory.join(format!("usr/lib/{ARCH}-linux-gnu"));
    let mut command = Command::new(directory.join(program));
    command
        .args(arguments.split(' '))
        .env("LD_LIBRARY_PATH", libraries);
    run(lab, &mut command)
}

/// Runs a program on the client to completion, and returns its exit status and output.
fn run(lab: &Lab, command: &mut Command) -> Result<(i32, String)> {
    let done = lab.client_host()?.netns().run(|| Ok(command.output()?))?;
    let complaints = String::from_utf8_lossy(&done.stderr);
    ensure!(complaints.is_empty(), "{command:?}: {complaints}");
    let status = done.status.code().context("the program was killed by a signal")?;
    Ok((status, String::from_utf8(done.stdout)?))
}
