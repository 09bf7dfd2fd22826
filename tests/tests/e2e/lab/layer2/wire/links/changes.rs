//! For each kind of link change: which interface answers, which announcements and MLD reports follow, and how
//! soon.

use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::lab::{Lab, clock};

use super::{allocate, start, withholds};
use crate::tenant::bound;

mod place;

use place::{ADVERTISEMENT, BURST, Place, REPORT, Times};

const VIPS: [&str; 2] = ["203.0.113.200", "2001:db8:2::200"];

/// Deadlines for the expected frames: the target, and a looser one for a busy machine.
const PROMISED: Duration = Duration::from_millis(100);
const SOON: Duration = Duration::from_secs(2);

/// The kernel reports a carrier change immediately only if it reported none in the last second.
const CALM: Duration = Duration::from_secs(1);

/// One link change.
struct Change<'a> {
    what: &'static str,
    /// The `ip` commands, and where to run them.
    commands: &'a [(&'a Netns, &'a [&'a str])],
    then: Then<'a>,
}

/// The expected reaction.
#[derive(Clone, Copy)]
enum Then<'a> {
    /// No interface is usable, and the node reports that.
    Silence,
    /// The interface keeps answering and needs no announcement.
    Answers(Place<'a>),
    /// The first interface keeps answering, and the second sends nothing.
    Alone(Place<'a>, Place<'a>),
    /// The interface announces only the IPv6 address.
    Advertises(Place<'a>),
    /// The interface announces and answers. The switch already has the group membership.
    Announces(Place<'a>),
    /// The interface joins the group, announces and answers.
    Joins(Place<'a>),
}

impl Change<'_> {
    /// Applies the change and waits for the reaction. Reports the time from just before `ip` started.
    async fn check(&self, lab: &Lab) -> Result<()> {
        tokio::time::sleep(CALM).await;
        let since = clock::wall_clock();
        for (netns, commands) in self.commands {
            netns.ip(commands)?;
        }
        let (place, times) = match self.then {
            Then::Silence => {
                for vip in VIPS {
                    withholds(lab, vip, "NoInterface").await?;
                }
                return self.check_times(&Times::from([("silence", since.elapsed()?)]));
            }
            Then::Answers(place) => (place, place.ask(since)?),
            Then::Alone(place, other) => {
                let times = place.ask(since)?;
                tokio::time::sleep(CALM).await;
                let reported = other.reported(since)?;
                ensure!(
                    reported.is_empty(),
                    "{}: the other interface sent {reported:?}",
                    self.what
                );
                (place, times)
            }
            Then::Advertises(place) => {
                let times = place.hear(since, &[ADVERTISEMENT])?;
                return self.check_times(&times);
            }
            Then::Announces(place) | Then::Joins(place) => (place, place.hear(since, &BURST)?),
        };
        self.check_times(&times)?;
        let groups = lab
            .node("n1")?
            .exec("ip", &["maddr", "show", "dev", place.interface])?;
        ensure!(groups.contains("ff02::1:ff00:200"), "{}: {groups}", self.what);
        if let Then::Joins(place) = self.then
            && !times.contains_key(REPORT)
        {
            // The kernel sends the report asynchronously.
            place.hear(since, &[REPORT])?;
        }
        place.ask(since)?;
        Ok(())
    }

    fn check_times(&self, times: &Times) -> Result<()> {
        println!("{}: {times:?}", self.what);
        let bound = bound(PROMISED, SOON);
        ensure!(
            times.values().all(|time| *time < bound),
            "{}: too slow: {times:?}",
            self.what
        );
        Ok(())
    }
}

mod strict {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[expect(clippy::too_many_lines, reason = "one lab goes through all changes")]
    async fn link_changes_select_the_right_interface_and_reannounce() -> Result<()> {
        let lab = start(1).await?;
        let (node, client) = (lab.node("n1")?.netns()?, lab.client_host()?);
        let client = client.netns();
        lab.create_pool("second", &["203.0.113.0/24", "2001:db8:2::/64"])
            .await?;
        client.ip(&[
            "link add eth1 address 02:fe:00:00:00:ff type veth peer name nic address 02:fe:00:00:01:0b",
            "link set eth1 up",
            &format!(
                "link add eth2 type veth peer name eth2 address 02:fe:00:00:04:0b netns {}",
                node.name()
            ),
            "link set eth2 up",
        ])?;
        let [lan, second, third] = ["eth0", "eth1", "eth2"].map(|name| FramePort::open(client, name));
        let (lan, second, third) = (lan?, second?, third?);
        let at = |port, interface, mac| Place { port, interface, mac };
        // A VIP without a matching subnet follows the default route.
        let outside = at(&lan, "eth0", "02fe0000000b");
        let since = clock::wall_clock();
        for vip in VIPS {
            lab.oracle()?.leave_alone(vip.parse()?);
            allocate(&lab, "second", vip).await?;
        }
        outside.hear(since, &BURST)?;

        let plug = format!("link set nic netns {} name eth1", node.name());
        let unplug = format!("link set lan9 netns {} name nic", client.name());
        let own = at(&second, "lan9", "02fe0000020b");
        let other = at(&third, "eth2", "02fe0000040b");
        let changes = [
            Change {
                what: "plugged in",
                commands: &[
                    (client, &[&plug]),
                    (
                        &node,
                        &[
                            "addr add 203.0.113.11/24 dev eth1",
                            "addr add 2001:db8:2::11/64 dev eth1 nodad",
                            "link set eth1 up",
                        ],
                    ),
                ],
                then: Then::Joins(at(&second, "eth1", "02fe0000010b")),
            },
            Change {
                what: "renamed",
                commands: &[(&node, &["link set eth1 name lan9"])],
                then: Then::Answers(at(&second, "lan9", "02fe0000010b")),
            },
            Change {
                what: "another MAC",
                commands: &[(&node, &["link set lan9 address 02:fe:00:00:02:0b"])],
                then: Then::Announces(own),
            },
            Change {
                what: "set down",
                commands: &[(&node, &["link set lan9 down"])],
                then: Then::Silence,
            },
            Change {
                what: "set up",
                commands: &[(&node, &["link set lan9 up"])],
                then: Then::Joins(own),
            },
            Change {
                what: "carrier lost",
                commands: &[(client, &["link set eth1 down"])],
                then: Then::Silence,
            },
            Change {
                what: "carrier back",
                commands: &[(client, &["link set eth1 up"])],
                then: Then::Joins(own),
            },
            Change {
                what: "another MTU",
                commands: &[(&node, &["link set lan9 mtu 9000"])],
                then: Then::Answers(own),
            },
            // The kernel disables IPv6 on the link and drops its addresses and groups.
            Change {
                what: "an MTU below that of IPv6",
                commands: &[(&node, &["link set lan9 mtu 1200"])],
                then: Then::Advertises(outside),
            },
            Change {
                what: "and back",
                commands: &[(
                    &node,
                    &[
                        "link set lan9 mtu 1500",
                        "addr add 2001:db8:2::11/64 dev lan9 nodad",
                    ],
                )],
                then: Then::Joins(own),
            },
            Change {
                what: "into a bridge",
                commands: &[(
                    &node,
                    &[
                        "link add br0 address 02:fe:00:00:03:0b type bridge",
                        "addr add 203.0.113.12/24 dev br0",
                        "addr add 2001:db8:2::12/64 dev br0 nodad",
                        "link set br0 up",
                        "link set lan9 master br0",
                    ],
                )],
                then: Then::Joins(at(&second, "br0", "02fe0000030b")),
            },
            Change {
                what: "out of the bridge",
                commands: &[(&node, &["link set lan9 nomaster", "link del br0"])],
                then: Then::Joins(own),
            },
            Change {
                what: "a second one on that LAN",
                commands: &[(
                    &node,
                    &[
                        "addr add 203.0.113.13/24 dev eth2",
                        "addr add 2001:db8:2::13/64 dev eth2 nodad",
                        "link set eth2 up",
                    ],
                )],
                then: Then::Alone(own, other),
            },
            Change {
                what: "the first of the two lost",
                commands: &[(client, &["link set eth1 down"])],
                then: Then::Joins(other),
            },
            Change {
                what: "both unplugged",
                commands: &[(&node, &["link del eth2", &unplug])],
                then: Then::Joins(outside),
            },
        ];
        for change in changes {
            change.check(&lab).await?;
        }
        Ok(())
    }
}
