//! Pinging a VIP, which is not assigned to any interface of its node.

use anyhow::{Result, ensure};
use ferrolb_tests::lab::host::Host;

use super::{VIP4, VIP6, allocate, resolves_to, start_with};

/// The output of three pings, 500 ms apart.
fn ping(client: &Host, vip: &str) -> Result<String> {
    ping_with(client, "-c 3 -i 0.5 -W 1 -s 1000", vip)
}

fn ping_with(client: &Host, options: &str, vip: &str) -> Result<String> {
    client.exec("sh", &["-c", &format!("ping -n {options} {vip}; true")])
}

#[tokio::test(flavor = "multi_thread")]
async fn pings_are_answered_when_enabled_and_still_forwarded_by_the_kernel() -> Result<()> {
    for (flags, answered) in [(&["--answer-ping"][..], "3"), (&[], "0")] {
        let lab = start_with(1, flags).await?;
        let (client, node) = (lab.client_host()?, lab.node("n1")?);
        for vip in [VIP4, VIP6] {
            allocate(&lab, "lan", vip).await?;
            resolves_to(&lab, vip, &node.lan().mac()).await?;
            let reported = ping(&client, vip)?;
            ensure!(
                reported.contains(&format!("3 packets transmitted, {answered} received"))
                    && !reported.contains("DUP!"),
                "{reported}"
            );
            // Only the first pings are sure to get one, because the kernel backs off exponentially.
            let is_redirected = reported.contains("Redirect Host");
            ensure!(is_redirected || vip != VIP4, "the kernel forwards: {reported}");
        }
        let off = [
            "net.ipv4.conf.all.send_redirects=0",
            "net.ipv4.conf.eth0.send_redirects=0",
        ];
        node.netns()?.exec("sysctl", &["-qw", off[0], off[1]])?;
        let reported = ping(&client, VIP4)?;
        ensure!(
            !reported.contains("Redirect Host"),
            "the documented fix should stop redirects: {reported}"
        );
        // These errors come from the kernel, so one lab is enough to check them.
        if flags.is_empty() {
            continue;
        }
        // The node's attempt to resolve the VIP on the LAN times out after three seconds.
        for (vip, error) in [
            (VIP4, "Destination Host Unreachable"),
            (VIP6, "Address unreachable"),
        ] {
            let reported = ping_with(&client, "-c 8 -W 1", vip)?;
            ensure!(reported.contains(error), "{reported}");
            ensure!(reported.contains("bytes from"), "{reported}");
        }
    }
    Ok(())
}
