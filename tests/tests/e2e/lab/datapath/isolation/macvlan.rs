//! A client on a macvlan interface of its pod's node gets no direct replies.

use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::process::Process;
use ferrolb_tests::lab::{Lab, VIPS, eventually, throughout};
use ferrolb_tests::logs;
use ferrolb_tests::survival::DATAPATH_SPEAKER_FLAGS;
use ferrolb_tests::timeouts::SETTLING;
use serde_json::Value;

const CLIENT: [&str; 2] = ["192.0.2.60", "2001:db8::60"];

/// As in the manual.
const ADD_SIBLING: &str = "ip link add macvlan-host link eth0 type macvlan mode bridge
    echo 1 > /proc/sys/net/ipv4/conf/macvlan-host/arp_ignore
    ip link set macvlan-host up
    ip address add 192.0.2.59/24 dev macvlan-host noprefixroute
    ip address add 2001:db8::59/64 dev macvlan-host noprefixroute
    ip route add 192.0.2.60 dev macvlan-host; ip route add 2001:db8::60 dev macvlan-host";

/// Covers one retransmission of a SYN.
const PATIENCE: Duration = Duration::from_millis(1_500);

type Request = fn(IpAddr) -> Result<()>;

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn is_reported_and_served_with_either_workaround() -> Result<()> {
        let lab = start().await?;
        let node = lab.node("n2")?;
        let client = add_client(&lab, node)?;
        let steps = step_changes(&lab)?;
        // Each family warns once a minute.
        for ((vip, own), request) in VIPS.into_iter().zip(CLIENT).zip([udp as Request, tcp]) {
            eventually(SETTLING, "the proxy names the client", async || {
                assert!(client.run(|| request(vip)).is_err(), "{vip} answers");
                ensure!(reports(node)?.iter().any(|line| line["client"] == own));
                Ok(())
            })
            .await?;
        }
        assert_eq!(step_changes(&lab)?, steps);

        node.exec("sh", &["-ec", ADD_SIBLING])?;
        wait_served(&client).await?;
        throughout(Duration::from_secs(10), "it stays served", async || {
            request_all(&client)
        })
        .await?;
        assert_eq!(step_changes(&lab)?, steps);

        node.netns()?.ip(&["link delete macvlan-host"])?;
        ensure!(request_all(&client).is_err());
        lab.kubectl(["annotate", "service", "web", "ferrolb.io/datapath=kube-proxy"])?;
        wait_served(&client).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn is_not_blamed_for_a_vanished_client_that_a_pod_keeps_sending_to() -> Result<()> {
        let lab = start().await?;
        let (node, client) = (lab.node("n2")?, lab.client_host()?);
        let (pod, _) = node.app_network("web")?;
        let server = pod.run(|| Ok(UdpSocket::bind("0.0.0.0:9000")?))?;
        server.set_read_timeout(Some(PATIENCE))?;
        let port = r#"[{"op": "replace", "path": "/spec/ports/1/targetPort", "value": 9000}]"#;
        lab.kubectl(["patch", "service", "web", "--type=json", "--patch", port])?;
        let peer = eventually(SETTLING, "the pod hears the client", async || {
            client
                .netns()
                .run(|| Ok(UdpSocket::bind("0.0.0.0:0")?.send_to(b"?", (VIPS[0], 80))?))?;
            Ok(server.recv_from(&mut [0; 8])?.1)
        })
        .await?;
        client.netns().ip(&["address flush dev eth0"])?;
        node.as_host()?.forget_neighbor(peer.ip())?;
        throughout(
            Duration::from_secs(12),
            "the proxy blames no client",
            async || {
                server.send_to(b"!", peer)?;
                let reports = reports(node)?;
                ensure!(reports.is_empty(), "{reports:?}");
                Ok(())
            },
        )
        .await?;
        let entry = node.exec("ip", &["neighbor", "show", &peer.ip().to_string()])?;
        ensure!(
            entry.contains("INCOMPLETE") || entry.contains("FAILED"),
            "{entry}"
        );
        Ok(())
    }
}

/// `n1` owns the VIPs, and `n2` has the pod.
async fn start() -> Result<Lab> {
    let builder = Lab::builder()
        .process_nodes(2)
        .keep_nodes_ready()
        .controllers(1, &["--datapath"]);
    let lab = builder.candidates(&["n1"]).web(&["n2"]).start().await?;
    lab.start_speakers(&DATAPATH_SPEAKER_FLAGS).await?;
    lab.start_datapath(&[]).await?;
    wait_served(lab.client_host()?.netns()).await?;
    Ok(lab)
}

fn add_client(lab: &Lab, node: &Node) -> Result<Netns> {
    // These are no VIPs, but their ARP and NDP frames come from the node's port.
    for address in CLIENT.into_iter().chain(["192.0.2.59", "2001:db8::59"]) {
        lab.oracle()?.leave_alone(address.parse()?);
    }
    let parent = node.netns()?;
    let client = parent.create_sibling(lab.home().id(), "macvlan")?;
    parent.ip(&[&format!(
        "link add child link eth0 netns {} type macvlan mode bridge",
        client.name()
    )])?;
    client.ip(&[
        "link set child up",
        &format!("address add {}/24 dev child", CLIENT[0]),
        &format!("address add {}/64 dev child nodad", CLIENT[1]),
    ])?;
    Ok(client)
}

fn reports(node: &Node) -> Result<Vec<Value>> {
    let mut lines = logs::select(&node.with_datapath(Process::read_log)?, "connections_failing")?;
    lines.retain(|line| line["likely_cause"] == "macvlan");
    Ok(lines)
}

fn step_changes(lab: &Lab) -> Result<usize> {
    let count = |node: &Node| {
        let log = node.with_datapath(Process::read_log)?;
        Ok(logs::count(&log, "step_changed")? + logs::count(&log, "client_step_changed")?)
    };
    lab.nodes().iter().map(count).sum()
}

async fn wait_served(client: &Netns) -> Result<()> {
    eventually(SETTLING, "the client is served", async || request_all(client)).await
}

fn request_all(client: &Netns) -> Result<()> {
    client.run(|| {
        VIPS.into_iter()
            .try_for_each(|vip| tcp(vip).and_then(|()| udp(vip)))
    })
}

fn tcp(vip: IpAddr) -> Result<()> {
    TcpStream::connect_timeout(&SocketAddr::new(vip, 80), PATIENCE)?;
    Ok(())
}

fn udp(vip: IpAddr) -> Result<()> {
    let socket = UdpSocket::bind(if vip.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.set_read_timeout(Some(PATIENCE))?;
    socket.connect((vip, 80))?;
    socket.send(b"?")?;
    socket.recv(&mut [0; 512])?;
    Ok(())
}
