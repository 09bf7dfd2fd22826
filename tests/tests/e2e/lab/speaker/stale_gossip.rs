//! A speaker rejoins although an earlier instance took its generation from a clock that was ahead.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use ferrolb_core::k8s::node::Boot;
use ferrolb_core::membership::{Config, FailoverProfile, Keys, MAX_DATAGRAM, Membership, Output, Peer};
use ferrolb_core::time::Time;
use ferrolb_tests::lab::product::GOSSIP_PORT;
use ferrolb_tests::lab::{Lab, clock, eventually};
use ferrolb_tests::logs;
use ferrolb_tests::timeouts::REACTION;

use crate::lab::ownership::four_nodes;

/// The generation of an instance whose clock was thousands of years ahead.
const FUTURE: Boot = Boot(u64::MAX / 2);

/// How often an idle instance runs its timers.
const TICK: Duration = Duration::from_millis(5);

/// Takes part in gossip temporarily, then stops without a leave message.
fn run_gossip(config: Config, seeds: BTreeSet<SocketAddr>, is_over: &AtomicBool) -> Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, GOSSIP_PORT))?;
    socket.set_read_timeout(Some(TICK))?;
    let began = clock::now();
    let now = || Time::from_origin(began.elapsed());
    let mut membership = Membership::new(config, now());
    membership.set_seeds(seeds, now());
    let mut buffer = [0; MAX_DATAGRAM];
    while !is_over.load(Ordering::Relaxed) {
        match socket.recv_from(&mut buffer) {
            Ok((length, from)) => {
                let _rejected = membership.handle_datagram(Peer::Socket(from), &mut buffer[..length], now());
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => membership.handle_timeout(now()),
            Err(error) => return Err(error.into()),
        }
        while let Some(output) = membership.poll_output() {
            if let Output::Send {
                to: Peer::Socket(to),
                datagram,
            } = output
            {
                socket.send_to(&datagram, to)?;
            }
        }
    }
    Ok(())
}

/// The generation that a speaker has recorded for a member.
async fn known_boot(lab: &Lab, at: &str, name: &str) -> Result<Option<u64>> {
    let state = lab.speaker_state(at).await?;
    let mut members = state["members"].as_array().into_iter().flatten();
    let member = members.find(|member| member["name"] == name);
    Ok(member.and_then(|member| member["boot"].as_u64()))
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn speaker_rejoins_after_its_clock_was_ahead() -> Result<()> {
        let lab = four_nodes().start().await?;
        let node = lab.node("n1")?;
        node.term_speaker().await?;
        let address = |name| Ok(SocketAddr::from((lab.node(name)?.lan().ipv4(), GOSSIP_PORT)));
        let config = Config {
            name: "n1".into(),
            boot: FUTURE,
            advertise: address("n1")?,
            keys: Keys::parse(&fs::read(lab.home().path("gossip-key"))?)?,
            profile: FailoverProfile::default(),
            seed: 1,
        };
        let seeds = ["n2", "n3"].into_iter().map(address).collect::<Result<_>>()?;
        let is_over = Arc::new(AtomicBool::new(false));
        let last_run = node.netns()?.start_thread({
            let is_over = Arc::clone(&is_over);
            move || run_gossip(config, seeds, &is_over)
        });
        for at in ["n2", "n3"] {
            eventually(
                REACTION,
                &format!("{at} has recorded the future generation"),
                async || {
                    let boot = known_boot(&lab, at, "n1").await?;
                    ensure!(boot == Some(FUTURE.0), "the recorded generation is {boot:?}");
                    Ok(())
                },
            )
            .await?;
        }
        is_over.store(true, Ordering::Relaxed);
        last_run.join().map_err(|_| anyhow!("the last run panicked"))??;

        node.start_speaker()?;
        lab.wait_candidate("n1").await?;
        eventually(REACTION, "n2 has recorded the new generation", async || {
            let boot = known_boot(&lab, "n2", "n1").await?;
            ensure!(boot > Some(FUTURE.0), "the recorded generation is {boot:?}");
            Ok(())
        })
        .await?;
        let log = node.speaker()?.read_log()?;
        ensure!(
            logs::count(&log, "boot_superseded")? > 0,
            "no boot_superseded event: {log}"
        );
        Ok(())
    }
}
