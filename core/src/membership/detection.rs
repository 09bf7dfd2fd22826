//! The values of `--failover-profile`: every [`FailoverProfile`], `rapid` and `auto`.

use std::str::FromStr;
use std::time::Duration;

use super::profile::FailoverProfile;

/// How quickly peers detect a failure of this member.
///
/// Members may use different values, since each heartbeat carries its interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Detection {
    /// Sets the timeouts of SWIM, the slower protocol that also monitors members without VIPs.
    profile: FailoverProfile,
    /// The interval between the heartbeats that this member sends while it owns a VIP.
    heartbeat: Duration,
    /// See [`Self::has_grace`].
    has_grace: bool,
}

/// An unknown profile name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown profile; use rapid, fast, balanced or relaxed")]
#[non_exhaustive]
pub struct DetectionError;

impl Detection {
    /// Heartbeats every 15 ms, so that an owner is down after 53 ms. SWIM keeps the pace of `fast`, because faster
    /// SWIM probes would cost more CPU than the heartbeats, and no failover waits for them.
    pub const RAPID: Self = Self {
        profile: FailoverProfile::Fast,
        heartbeat: Duration::from_millis(15),
        has_grace: false,
    };

    /// Like `fast`, but peers delay a takeover that would break connections while this member may only be slow. It is
    /// not parsed from text, because the control plane VIP does not offer it.
    pub const AUTO: Self = Self {
        profile: FailoverProfile::Fast,
        heartbeat: Duration::from_millis(50),
        has_grace: true,
    };

    /// Whether this member asks its peers to delay a takeover while it may only be slow. See [`Self::AUTO`].
    pub const fn has_grace(self) -> bool {
        self.has_grace
    }

    /// The profile that sets SWIM's timeouts.
    pub const fn profile(self) -> FailoverProfile {
        self.profile
    }

    /// The heartbeat interval.
    pub const fn heartbeat(self) -> Duration {
        self.heartbeat
    }

    /// How long a speaker may go unscheduled before it must assume that it was replaced. Peers take over after
    /// 3.5 heartbeat intervals.
    pub fn stall_threshold(self) -> Duration {
        self.heartbeat * 3
    }
}

impl Default for Detection {
    fn default() -> Self {
        FailoverProfile::default().into()
    }
}

impl From<FailoverProfile> for Detection {
    fn from(profile: FailoverProfile) -> Self {
        Self {
            profile,
            heartbeat: profile.interval(),
            has_grace: false,
        }
    }
}

impl FromStr for Detection {
    type Err = DetectionError;

    fn from_str(text: &str) -> Result<Self, DetectionError> {
        if text == "rapid" {
            return Ok(Self::RAPID);
        }
        let profile: FailoverProfile = text.parse().map_err(|_| DetectionError)?;
        Ok(profile.into())
    }
}
