//! A node on several networks.

use std::net::Ipv4Addr;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::timeouts::REACTION;

use super::{allocate, hex, start};

/// The interface of each network, and the VIP in its subnet.
const NETWORKS: [(&str, Ipv4Addr); 3] = [
    ("eth0", Ipv4Addr::new(192, 0, 2, 200)),
    ("eth1", Ipv4Addr::new(203, 0, 113, 200)),
    ("eth2", Ipv4Addr::new(198, 18, 5, 200)),
];

const ASKER: &str = "02fe000000ff";

#[tokio::test(flavor = "multi_thread")]
async fn each_vip_is_answered_on_the_network_of_its_subnet_alone() -> Result<()> {
    let lab = start(1).await?;
    let (node, client) = (lab.node("n1")?.netns()?, lab.client_host()?);
    for (name, vip) in &NETWORKS[1..] {
        let [a, b, c, _] = vip.octets();
        client.netns().ip(&[
            &format!("link add {name} type veth peer name {name} netns {}", node.name()),
            &format!("link set {name} up"),
        ])?;
        node.ip(&[
            &format!("addr add {a}.{b}.{c}.11/24 dev {name}"),
            &format!("link set {name} up"),
        ])?;
        lab.create_pool(name, &[&format!("{a}.{b}.{c}.0/24")]).await?;
        lab.oracle()?.leave_alone((*vip).into());
    }
    let is_from = |vip: &Ipv4Addr, frame: &[u8]| frame.get(28..32) == Some(&vip.octets());
    let mut ports = Vec::new();
    for (name, vip) in &NETWORKS {
        let port = FramePort::open(client.netns(), name)?;
        let pool = if *name == "eth0" { "lan" } else { name };
        allocate(&lab, pool, &vip.to_string()).await?;
        port.receive(REACTION, |frame| is_from(vip, frame), |kept| !kept.is_empty())?;
        ports.push((name, vip, port));
    }

    for (name, vip, port) in ports {
        // The network's own VIP is requested last, so any other reply arrives before its reply.
        let others = NETWORKS.iter().map(|(_, other)| other);
        for asked in others.filter(|other| *other != vip).chain([vip]) {
            let question = hex(&format!(
                "ffffffffffff {ASKER} 0806 0001 0800 0604 0001 {ASKER} 00000000 000000000000"
            ));
            port.send(&[question.as_slice(), &asked.octets()].concat())?;
        }
        let answers = port.receive(
            REACTION,
            |frame| frame.starts_with(&hex(ASKER)),
            |kept| kept.last().is_some_and(|frame| is_from(vip, frame)),
        )?;
        ensure!(
            answers.len() == 1,
            "{name} answers for others, too: {answers:02x?}"
        );
    }
    Ok(())
}
