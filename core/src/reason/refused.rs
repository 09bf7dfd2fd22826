//! Reason codes for failed allocations.

use std::fmt;

use super::Reason;
use super::macros::subset;

subset! {
    /// Why an allocation failed, as reported in conditions, Events and metrics.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
    #[expect(clippy::exhaustive_enums, reason = "released")]
    pub enum Refused {
        InvalidAddress,
        ConflictingRequest,
        FamilyMismatch,
        SingleClusterIp,
        NoPool,
        PoolNotFound,
        NoAutoAssignPool,
        NotAdmitted,
        AddressNotInPool,
        AddressInOtherPool,
        AddressesInTwoPools,
        AddressInUse,
        AddressReserved,
        SeveralReservations,
        ReservationOutsidePool,
        RequestOverridden,
        SharingRefused,
        PoolExhausted,
        QuotaExceeded,
        NoDualStackPool,
        PoolInvalid,
        ClaimRejected,
        StatusContested,
    }
}

/// A reason code and a message that names the pools tried and the fix.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Refusal {
    /// The reason.
    pub reason: Refused,
    /// The cause and the fix. The text depends only on the current state, so that a restarted controller produces
    /// the same text and needs no write.
    pub message: String,
}

impl Refused {
    /// Every reason, in declaration order.
    pub const ALL: [Self; 23] = [
        Self::InvalidAddress,
        Self::ConflictingRequest,
        Self::FamilyMismatch,
        Self::SingleClusterIp,
        Self::NoPool,
        Self::PoolNotFound,
        Self::NoAutoAssignPool,
        Self::NotAdmitted,
        Self::AddressNotInPool,
        Self::AddressInOtherPool,
        Self::AddressesInTwoPools,
        Self::AddressInUse,
        Self::AddressReserved,
        Self::SeveralReservations,
        Self::ReservationOutsidePool,
        Self::RequestOverridden,
        Self::SharingRefused,
        Self::PoolExhausted,
        Self::QuotaExceeded,
        Self::NoDualStackPool,
        Self::PoolInvalid,
        Self::ClaimRejected,
        Self::StatusContested,
    ];
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Refusal {
    /// Combines a reason code and a message.
    pub fn new(reason: Refused, message: impl Into<String>) -> Self {
        Self {
            reason,
            message: message.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn all_reasons_are_listed_and_have_unique_codes() {
        let last = Refused::StatusContested as usize;
        assert_eq!(Refused::ALL.len(), last + 1, "a reason is missing in the list");
        for (place, reason) in Refused::ALL.into_iter().enumerate() {
            assert_eq!(reason as usize, place);
        }
        let words: BTreeSet<&str> = Refused::ALL.map(Refused::as_str).into();
        assert_eq!(words.len(), Refused::ALL.len());
    }
}
