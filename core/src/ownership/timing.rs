//! The intervals and timeouts of the election.
//!
//! Durations that only one rule uses are constants beside that rule.
//!
//! [Glossary](crate::glossary): digest, epoch, offer, orphan, ownership record, slot.

use std::time::Duration;

use crate::placement::record::LAST_SLOT;

/// Caps the request backoff at 120 ms.
const MAX_DOUBLINGS: u32 = 3;

/// Intervals and timeouts. Tests use the production defaults unless they say otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Timing {
    /// The interval between periodic digests. In a large cluster, each round covers only some peers.
    pub digest: Duration,
    /// The interval between requests for a missing digest.
    pub ask: Duration,
    /// The retransmission interval for records, offers and `Leave`, and the initial backoff for requests.
    pub resend: Duration,
    /// The takeover delay between successive candidates.
    pub slot: Duration,
    /// Added to `slot` for each unowned VIP, because a candidate that takes thousands reports them late.
    pub slot_per_orphan: Duration,
    /// How long an owner waits for a peer to accept an offer. It waits longer for a node that the user has requested,
    /// or that is preferred for its pod.
    pub offer: Duration,
    /// How long a peer counts as live after its last message, if the membership protocol does not list it as up. This
    /// exceeds two digest intervals. A failure that membership detects takes effect without this wait.
    pub heard: Duration,
    /// The maximum wait for live peers' state at startup or before a takeover.
    pub sync: Duration,
    /// How long a speaker waits for the speakers of the other Ready Nodes when all start together.
    pub cold_start: Duration,
    /// The maximum startup wait while the owners' gossip cannot be decrypted, as with a wrong key.
    pub estranged: Duration,
    /// How long another candidate must be preferred before a VIP moves to it.
    pub hold_down: Duration,
    /// How long a move of a VIP counts as recent. Recent moves delay optional ones, which damps flapping.
    pub restless: Duration,
    /// The minimum interval at which an owner raises its epoch to beat a higher one. It doubles with repeated raises.
    pub raise: Duration,
    /// How long an owner that hears no peer defers to another Ready Node in the claim's status.
    ///
    /// For example, n1 is alone, and the status names n2 at a higher epoch. n2 may be serving the VIP, so n1 does not
    /// raise its epoch yet. If n2 is dead, Kubernetes marks it NotReady within this time.
    pub cut_off: Duration,
    /// The minimum interval between defenses against another host: `DEFEND_INTERVAL` of RFC 5227.
    pub defense: Duration,
    /// How often a speaker tells its peers which VIPs clients have resolved by ARP or NDP. It also sets how long a
    /// conflicting host is remembered: for at least 30 of these intervals after its last packet.
    pub check: Duration,
    /// How long a VIP is unowned before a dead owner is cleared from its claim's status.
    pub abandon: Duration,
    /// How long to leave an owner in a claim's status after it has written its name back.
    ///
    /// For example, n2 gets no gossip from n1, and clears n1 from the status. n1 restores its name, which proves that
    /// it is alive. n2 then does not clear it again for this long.
    pub defended: Duration,
    /// The maximum time for handovers at exit.
    pub drain: Duration,
    /// How long a deleted pool's advertisements stay in effect.
    pub linger: Duration,
    /// How long a service proxy, such as kube-proxy, may take to start using an endpoint that has become ready.
    pub proxy: Duration,
    /// How long a VIP's highest epoch is remembered after its claim was deleted.
    pub memory: Duration,
    /// The interval at which expired state is dropped.
    pub purge: Duration,
}

impl Timing {
    /// How long a move counts as recent. The field keeps its name because it is public API.
    pub(super) const fn move_memory(&self) -> Duration {
        self.restless
    }

    /// The longest startup wait while gossip cannot be decrypted. The field keeps its name because it is public API.
    pub(super) const fn unreadable_gossip_wait(&self) -> Duration {
        self.estranged
    }

    /// The time to get a digest from a peer if two requests are lost.
    pub(super) fn digest_timeout(&self) -> Duration {
        self.ask * 2 + self.resend
    }

    /// The delay before repeating a request. It grows because a busy peer eventually answers every copy.
    pub(super) fn backoff(&self, retries: u32) -> Duration {
        self.resend * (1 << retries.min(MAX_DOUBLINGS))
    }

    /// The takeover delay between successive candidates, for this many unowned VIPs.
    pub(super) fn delay_per_slot(&self, orphans: usize) -> Duration {
        self.slot + self.slot_per_orphan * u32::try_from(orphans).unwrap_or(u32::MAX)
    }

    /// The time until the last slot has passed, with few unowned VIPs.
    pub(super) fn takeover_window(&self) -> Duration {
        self.slot * (u32::from(LAST_SLOT) + 1)
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            digest: Duration::from_millis(400),
            ask: Duration::from_millis(80),
            resend: Duration::from_millis(15),
            slot: Duration::from_millis(50),
            slot_per_orphan: Duration::from_micros(100),
            offer: Duration::from_millis(150),
            heard: Duration::from_millis(850),
            sync: Duration::from_secs(1),
            cold_start: Duration::from_secs(3),
            estranged: Duration::from_secs(600),
            hold_down: Duration::from_secs(10),
            restless: Duration::from_secs(180),
            raise: Duration::from_secs(1),
            cut_off: Duration::from_secs(60),
            defense: Duration::from_secs(10),
            check: Duration::from_secs(60),
            abandon: Duration::from_secs(1),
            defended: Duration::from_secs(600),
            drain: Duration::from_secs(1),
            linger: Duration::from_secs(10),
            proxy: Duration::from_secs(2),
            memory: Duration::from_secs(3_600),
            purge: Duration::from_secs(60),
        }
    }
}
