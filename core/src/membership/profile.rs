//! Failover profiles, which trade detection time against traffic and tolerance of loss.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The heartbeat interval, from which all failure detection timeouts derive.
///
/// Members may use different profiles, since each heartbeat carries its interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum FailoverProfile {
    /// 50 ms; an owner is down 175 ms after its last datagram.
    #[default]
    Fast,
    /// 200 ms, for lossy networks or nodes that stall; down after 700 ms.
    Balanced,
    /// 1 s, for slow links; down after 3.5 s.
    Relaxed,
}

/// An unknown profile name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown profile; use fast, balanced or relaxed")]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct FailoverProfileError;

impl FailoverProfile {
    /// All profiles, fastest first.
    pub const ALL: [Self; 3] = [Self::Fast, Self::Balanced, Self::Relaxed];

    /// The flag value.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Fast => "fast",
            Self::Balanced => "balanced",
            Self::Relaxed => "relaxed",
        }
    }

    /// How many times slower than `fast` everything is.
    pub(super) const fn factor(self) -> u32 {
        match self {
            Self::Fast => 1,
            Self::Balanced => 4,
            Self::Relaxed => 20,
        }
    }

    /// The heartbeat interval.
    pub fn interval(self) -> Duration {
        Duration::from_millis(50) * self.factor()
    }
}

impl FromStr for FailoverProfile {
    type Err = FailoverProfileError;

    fn from_str(text: &str) -> Result<Self, FailoverProfileError> {
        let named = Self::ALL.into_iter().find(|profile| profile.as_str() == text);
        named.ok_or(FailoverProfileError)
    }
}

impl fmt::Display for FailoverProfile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_have_the_documented_names_and_intervals() {
        let expected = [("fast", 50), ("balanced", 200), ("relaxed", 1000)];
        let named = expected.map(|(name, millis)| (name.parse(), Duration::from_millis(millis)));
        let all = FailoverProfile::ALL.map(|profile| (Ok(profile), profile.interval()));
        assert_eq!(named, all);
        assert_eq!("quick".parse::<FailoverProfile>(), Err(FailoverProfileError));
        assert_eq!(FailoverProfile::default(), FailoverProfile::Fast);
    }
}
