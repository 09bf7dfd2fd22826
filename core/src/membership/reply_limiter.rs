//! Rate-limits replies to senders that have not completed the handshake.
//!
//! Captured datagrams can be replayed at line rate, and each would trigger a reply. Every boot (one run of a speaker)
//! has its own budget, so replays from an old boot cannot block the handshake of one that has just started.

use std::collections::BTreeMap;
use std::time::Duration;

use super::identity::SenderId;
use crate::k8s::node::Boot;
use crate::time::Time;

/// The window after which a budget resets.
const WINDOW: Duration = Duration::from_millis(40);

/// Replies per boot and window: enough for one packet on both transports, plus the handshake.
const MAX_REPLIES: u8 = 4;

/// Boots answered per window. A starting member may need a handshake with every member of a large group.
const MAX_BOOTS: usize = 256;

/// The reply budgets of recent senders. Expired entries are removed lazily.
#[derive(Debug, Default)]
pub(super) struct ReplyLimiter {
    answered: BTreeMap<(SenderId, Boot), Budget>,
}

/// The replies to one boot in its current window.
#[derive(Clone, Copy, Debug)]
struct Budget {
    since: Time,
    answers: u8,
}

impl ReplyLimiter {
    /// Consumes one reply from a boot's budget. Returns false if none is left.
    pub(super) fn may_answer(&mut self, sender: SenderId, boot: Boot, now: Time) -> bool {
        let is_recent = |budget: &Budget| now < budget.since + WINDOW;
        if let Some(budget) = self
            .answered
            .get_mut(&(sender, boot))
            .filter(|budget| is_recent(budget))
        {
            if budget.answers >= MAX_REPLIES {
                return false;
            }
            budget.answers += 1;
            return true;
        }
        if self.answered.len() >= MAX_BOOTS {
            self.answered.retain(|_, budget| is_recent(budget));
        }
        let has_room = self.answered.len() < MAX_BOOTS;
        if has_room {
            let budget = Budget {
                since: now,
                answers: 1,
            };
            self.answered.insert((sender, boot), budget);
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_replies_per_boot_and_boots_per_window() {
        let mut reply_limiter = ReplyLimiter::default();
        let start = Time::from_millis(1000);
        let mut answered = |sender, boot, now| reply_limiter.may_answer(SenderId(sender), Boot(boot), now);
        for _ in 0..MAX_REPLIES {
            assert!(answered(1, 1, start));
        }
        assert!(!answered(1, 1, start + WINDOW / 2));
        assert!(answered(1, 2, start + WINDOW / 2), "a later run");
        assert!(answered(1, 1, start + WINDOW));

        let later = start + WINDOW * 2;
        let count = (0..1000).filter(|sender| answered(*sender, 1, later)).count();
        assert_eq!(count, MAX_BOOTS);
        assert!(answered(999, 1, later + WINDOW), "as soon as there is room");
    }
}
