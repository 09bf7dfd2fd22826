//! A speaker that restarts without its password stays unready, which pauses a rolling upgrade.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use ferrolb_crds::bgp::PASSWORDS_SECRET;
use ferrolb_tests::bgp::Router;
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::product::NAMESPACE;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::logs;
use ferrolb_tests::timeouts::SETTLING;

use super::HOSTS;
use super::failures::{PASSWORDS, set_password};
use crate::lab::bgp::{wait_error, wait_session};

/// Both nodes must have a session with `edge`.
pub(super) async fn check(lab: &Lab, edge: &Router) -> Result<()> {
    let n2 = lab.node("n2")?;
    lab.kubectl(["-n", NAMESPACE, "delete", "secret", PASSWORDS_SECRET])?;
    wait_error(lab, "n1", "edge", "PasswordMissing").await?;

    let before = count_pauses(n2)?;
    n2.term_speaker().await?;
    let last = wait_session(lab, "n2", "edge", |_| true).await?;
    ensure!(last.is_established(), "the stopping speaker wrote {last:?}");
    n2.start_speaker()?;
    // The event follows the 5 s that every session gets.
    eventually(SETTLING, "n2 logs that it stays unready", async || {
        ensure!(count_pauses(n2)? > before, "no new event");
        Ok(())
    })
    .await?;
    wait_session(lab, "n2", "edge", |session| {
        let error = session.last_error.as_ref();
        !session.is_established() && error.is_some_and(|it| it.reason == "PasswordMissing")
    })
    .await?;
    let n1 = BTreeSet::from(["n1".to_owned()]);
    edge.wait_advertisers(lab, &[HOSTS[0].parse()?], &n1).await?;
    let answer = n2.speaker_admin("/readyz").await?;
    ensure!(
        answer.status == 503 && answer.body.contains("BGPPeer edge"),
        "/readyz returned {}: {}",
        answer.status,
        answer.body
    );

    set_password(lab, PASSWORDS[0]).await?;
    n2.wait_speaker_ready().await
}

fn count_pauses(node: &Node) -> Result<usize> {
    let log = node.speaker()?.read_log()?;
    logs::count(&log, "bgp_session_not_restored")
}
