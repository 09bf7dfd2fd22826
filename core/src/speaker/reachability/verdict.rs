//! Decides whether a link is cut off, by comparing the hosts that answer this node with those that answer its peers.
//!
//! In each round, every node probes hosts on the link by ARP or NDP. The best host that answers is the node's reference
//! host: a router is better than a client, and a client is better than another node.
//!
//! A round is a *miss* for this node if both of these hold:
//! - A peer reports a better reference host than this node has.
//! - This node probed the peer's reference host too, and got no reply.
//!
//! For example, a hypervisor's uplink lacks a VLAN, so this VM hears only a peer on the same hypervisor, while other nodes
//! hear the router. Five misses cut the link off. Five rounds in a row with a reply from a client or the router restore it.
//!
//! [Glossary](crate::glossary): cut off, reference host, round.

use std::time::Duration;

use crate::time::Time;

/// The misses after which a link is cut off, and the consecutive better rounds after which it no longer is.
const ROUNDS_TO_CONFIRM: u8 = 5;

/// How long a link stays cut off after its last miss. This outlasts a router's restart, during which no peer has a
/// better reference host either.
const CUT_OFF_LIFETIME: Duration = Duration::from_secs(300);

/// The kinds of reference host, ordered by how much their reply proves. `None`, for no reply, sorts below all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HostKind {
    /// Another node. Virtual machines hear each other even if their hypervisor's uplink lacks the VLAN.
    Peer,
    /// A host that is neither a node nor a known router.
    Client,
    Router,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Reachable {
        misses: u8,
    },
    CutOff {
        /// The best kind of host that has answered in a miss. Only a better kind shows that the link has recovered.
        baseline: Option<HostKind>,
        /// The consecutive rounds in which a host above the baseline has answered.
        better_rounds: u8,
        expires_at: Time,
    },
}

impl Verdict {
    pub(super) const REACHABLE: Self = Self::Reachable { misses: 0 };

    pub(super) const fn is_cut_off(self) -> bool {
        matches!(self, Self::CutOff { .. })
    }

    /// The verdict after a miss. `heard` is the kind of this node's own reference host.
    pub(super) fn after_miss(self, now: Time, heard: Option<HostKind>) -> Self {
        let baseline = match self {
            Self::Reachable { misses } if misses + 1 < ROUNDS_TO_CONFIRM => {
                return Self::Reachable { misses: misses + 1 };
            }
            Self::Reachable { .. } => heard,
            Self::CutOff { baseline, .. } => baseline.max(heard),
        };
        Self::CutOff {
            baseline,
            better_rounds: 0,
            expires_at: now + CUT_OFF_LIFETIME,
        }
    }

    /// The verdict after any other round. `heard` is the kind of this node's own reference host.
    pub(super) fn after_round_without_miss(self, now: Time, heard: Option<HostKind>) -> Self {
        match self {
            // No host answered this node, so the link may well be broken. The round may have escaped being a miss only
            // because the peers' reports were lost. Take back one miss instead of all.
            Self::Reachable { misses } if heard.is_none() => Self::Reachable {
                misses: misses.saturating_sub(1),
            },
            Self::Reachable { .. } => Self::REACHABLE,
            Self::CutOff {
                baseline,
                better_rounds,
                expires_at,
            } => {
                let better_rounds = if heard > baseline { better_rounds + 1 } else { 0 };
                if better_rounds >= ROUNDS_TO_CONFIRM || expires_at <= now {
                    return Self::REACHABLE;
                }
                Self::CutOff {
                    baseline,
                    better_rounds,
                    expires_at,
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `M` is a miss in which a peer answers. Without a miss, `p` hears a peer, `r` the router and `.` nothing.
    fn play(rounds: &str) -> Verdict {
        rounds
            .chars()
            .fold(Verdict::REACHABLE, |verdict, letter| match letter {
                'M' => verdict.after_miss(Time::ZERO, Some(HostKind::Peer)),
                'p' => verdict.after_round_without_miss(Time::ZERO, Some(HostKind::Peer)),
                'r' => verdict.after_round_without_miss(Time::ZERO, Some(HostKind::Router)),
                _ => verdict.after_round_without_miss(Time::ZERO, None),
            })
    }

    #[test]
    fn five_misses_cut_a_link_off() {
        assert!(!play("MMMM").is_cut_off());
        assert!(play("MMMMM").is_cut_off());
    }

    #[test]
    fn silence_takes_back_one_miss_and_a_reply_all() {
        assert_eq!(play("MMMM."), play("MMM"));
        assert_eq!(play("MMMMp"), Verdict::REACHABLE);
    }

    #[test]
    fn recovery_needs_five_consecutive_rounds_with_a_better_host() {
        assert!(play("MMMMMppppp").is_cut_off());
        assert!(play("MMMMMrrrr.rrrr").is_cut_off());
        assert!(!play("MMMMMrrrrr").is_cut_off());
    }

    #[test]
    fn a_verdict_expires_unless_a_miss_renews_it() {
        let later = Time::ZERO + CUT_OFF_LIFETIME;
        assert!(!play("MMMMM").after_round_without_miss(later, None).is_cut_off());
        let renewed = play("MMMMM").after_miss(later, None);
        assert!(renewed.after_round_without_miss(later, None).is_cut_off());
    }
}
