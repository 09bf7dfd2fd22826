//! Errors for bad flags and missing prerequisites, and what a starting program finds on its node.

use std::fs;
use std::net::TcpStream;

use anyhow::{Result, ensure};
use ferrolb_crds::control_plane::Fault;
use ferrolb_tests::lab::eventually;
use ferrolb_tests::lab::ha::{HaLab, VIP4, VIPS};
use ferrolb_tests::timeouts::REACTION;

use super::check_fault;

#[tokio::test(flavor = "multi_thread")]
async fn exits_with_an_error_that_names_the_cause() -> Result<()> {
    const BOTH: &str = "+net_raw,+net_admin";
    let lab = HaLab::create()?;
    let node = &lab.nodes()[0];
    fs::write(lab.home().path("short-key"), "secret\n")?;
    let [missing, short] = ["missing-key", "short-key"]
        .map(|name| format!("--gossip-key-file={}", lab.home().path(name).display()));
    let cases: [(&str, &str, &[&str]); 6] = [
        (
            BOTH,
            "--address=192.0.2.10/24",
            &["--address", "192.0.2.10/24", "prefix length"],
        ),
        (
            BOTH,
            "--address=224.0.0.18",
            &["--address", "224.0.0.18", "not a host address"],
        ),
        (
            BOTH,
            "--address=192.0.2.10,192.0.2.9",
            &["--address", "192.0.2.9", "same IP family"],
        ),
        (BOTH, &missing, &["--gossip-key-file", "missing-key"]),
        (BOTH, &short, &["--gossip-key-file", "short-key", "at least 32"]),
        ("+net_raw", "--address=192.0.2.10", &["NET_ADMIN"]),
    ];
    for (number, (capabilities, flag, words)) in cases.into_iter().enumerate() {
        let mut launch = node.program_launch(capabilities, &[flag]);
        launch.name = format!("refused-{number}");
        let process = launch.start(lab.home())?;
        let status = process.wait(REACTION).await?;
        let log = process.read_log()?;
        ensure!(
            matches!(status.code(), Some(1 | 2)),
            "{flag}: exited with {status}: {log}"
        );
        for word in words {
            ensure!(log.contains(word), "{flag}: the error lacks {word:?}: {log}");
        }
    }
    Ok(())
}

/// A client with a stale neighbor entry repeats its SYN to a node that is about to become the owner.
#[tokio::test(flavor = "multi_thread")]
async fn serves_a_connection_whose_first_packet_came_before_the_rules() -> Result<()> {
    let lab = HaLab::create()?;
    let (node, client) = (&lab.nodes()[0], lab.client_host());
    let _server = node.start_server(8080)?;
    let tracking = "table inet track { chain first { type nat hook prerouting priority 0; ct state new; }; }";
    node.netns().exec("nft", &[tracking])?;
    let mut connections = Vec::new();
    for vip in VIPS {
        client.set_neighbor(vip, &node.lan().mac())?;
        // The node must pass the packet on, and not reject it.
        node.netns()
            .ip(&[&format!("neigh add {vip} lladdr 02:00:00:00:00:99 dev eth0")])?;
        let netns = client.netns().clone();
        let connect = move || netns.run(|| Ok(TcpStream::connect_timeout(&(vip, 8080).into(), REACTION)?));
        connections.push(tokio::task::spawn_blocking(connect));
    }
    eventually(REACTION, "the node tracks both connections", async || {
        let table = node.netns().exec("cat", &["/proc/net/nf_conntrack"])?;
        ensure!(table.matches("SYN_SENT").count() == VIPS.len(), "{table}");
        Ok(())
    })
    .await?;
    node.start_program(&[])?;
    for connection in connections {
        connection.await??;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_an_unknown_interface_and_leaves_the_vip_to_another_node() -> Result<()> {
    let lab = HaLab::create()?;
    let (wrong, right) = (&lab.nodes()[0], &lab.nodes()[1]);
    wrong.start_program(&["--interface=eth7"])?;
    right.start_program(&["--interface=eth0"])?;
    eventually(REACTION, "the fault is reported", async || {
        check_fault(wrong, Fault::NoInterface).await
    })
    .await?;
    let owner = eventually(REACTION, "the VIP is announced", async || {
        lab.answering(VIP4).await
    })
    .await?;
    ensure!(owner == right, "{} answers", owner.name());
    ensure!(!right.has_fault(Fault::NoInterface).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_outside_the_subnet_is_ready_only_with_an_interface() -> Result<()> {
    let lab = HaLab::create()?;
    let (mistyped, routed) = (&lab.nodes()[0], &lab.nodes()[1]);
    mistyped.start_program(&["--address=203.0.113.10"])?;
    routed.start_program(&["--address=203.0.113.10", "--interface=eth0"])?;
    eventually(REACTION, "the node with an interface is ready", async || {
        routed.check_ready().await
    })
    .await?;
    check_fault(mistyped, Fault::AddressOffLink).await?;
    ensure!(
        mistyped.check_ready().await.is_err(),
        "the other node is ready too"
    );
    Ok(())
}
