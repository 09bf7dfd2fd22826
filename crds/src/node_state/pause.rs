//! Reports that peers wait longer before they take a node's addresses, because the node has paused before, as a VM
//! does during a snapshot. A restarted speaker reads the report back, so that it remembers the pause.

use ferrolb_core::speaker::PAUSE_MEMORY;
use k8s_openapi::jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const MESSAGE: &str = "The node was silent and returned without a restart, as in a VM snapshot. To keep connections \
    through the next pause, its addresses move 3.7 s after it fails instead of 0.2 s, unless the datapath steers \
    them. For fast failover, use the datapath or set speaker.failoverProfile=fast.";

/// Present while peers wait longer for this node, because it has paused before.
#[derive(JsonSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct PauseGrace {
    /// When the node last paused, in RFC 3339 format.
    pub last_pause: String,
    /// When the longer wait ends, unless the node pauses again.
    pub until: String,
    /// The effect, and how to get fast failover back.
    pub message: String,
}

impl PauseGrace {
    /// The report for a node that last paused at `pause`. `None` once the longer wait no longer applies.
    pub fn after(pause: Timestamp, now: Timestamp) -> Option<Self> {
        let until = pause
            .checked_add(PAUSE_MEMORY)
            .ok()
            .filter(|until| now < *until)?;
        Some(Self {
            last_pause: format!("{pause:.0}"),
            until: format!("{until:.0}"),
            message: MESSAGE.to_owned(),
        })
    }

    /// The parsed [`Self::last_pause`].
    pub fn paused_at(&self) -> Option<Timestamp> {
        self.last_pause.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grace_ends_after_four_weeks() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let pause = at("2026-03-01T02:00:00Z");
        let grace = PauseGrace::after(pause, at("2026-03-29T01:59:59Z")).unwrap();
        assert_eq!(grace.until, "2026-03-29T02:00:00Z");
        assert_eq!(grace.paused_at(), Some(pause));
        assert_eq!(PauseGrace::after(pause, at(&grace.until)), None);
    }
}
