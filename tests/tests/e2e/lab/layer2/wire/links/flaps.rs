//! Short link flaps.

use std::time::Duration;

use anyhow::Result;
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::timeouts::REACTION;
use tokio::time::sleep;

use super::{VIP4, VIP6, allocate, hex, resolves_to, start};

/// Slightly longer than an announcement burst.
const BURST: Duration = Duration::from_secs(5);

/// Timeout for an announcement after a link reset. Allows for a busy machine, rate limiting and a lost frame.
const RESET: Duration = Duration::from_secs(4);

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn reannounces_after_a_link_flap() -> Result<()> {
        let lab = start(1).await?;
        let node = lab.node("n1")?;
        let mac = node.lan().mac();
        for vip in [VIP4, VIP6] {
            allocate(&lab, "lan", vip).await?;
            resolves_to(&lab, vip, &mac).await?;
        }
        let reset = || node.netns()?.ip(&["link set eth0 down", "link set eth0 up"]);
        let rounds: [&dyn Fn() -> Result<()>; 3] = [
            &|| {
                node.cut_link()?;
                node.restore_link()
            },
            // The flap is so short that only the kernel's carrier change counter shows it.
            &|| lab.bridge()?.ip(&["link set n1 down", "link set n1 up"]),
            &reset,
        ];
        for flap in rounds {
            sleep(BURST).await;
            let port = FramePort::open(lab.client_host()?.netns(), "eth0")?;
            flap()?;
            // Both gratuitous ARP forms and the NA, in any order.
            for frame in [
                "ffffffffffff 02fe0000000b 0806 0001 0800 0604 0001 02fe0000000b c00002c8 000000000000 c00002c8",
                "ffffffffffff 02fe0000000b 0806 0001 0800 0604 0002 02fe0000000b c00002c8 02fe0000000b c00002c8",
                "333300000001 02fe0000000b 86dd 60000000 0020 3a ff 20010db8000000000000000000000200",
            ] {
                let frame = hex(frame);
                port.receive(REACTION, |got| got.starts_with(&frame), |kept| !kept.is_empty())?;
            }
            for vip in [VIP4, VIP6] {
                resolves_to(&lab, vip, &mac).await?;
            }
        }
        // Repeated flaps must not increase the delay.
        for _ in 0..10 {
            let port = FramePort::open(lab.client_host()?.netns(), "eth0")?;
            reset()?;
            let is_announced = |frame: &[u8]| frame.get(28..32) == Some(&hex("c00002c8"));
            port.receive(RESET, is_announced, |kept| !kept.is_empty())?;
        }
        Ok(())
    }
}
