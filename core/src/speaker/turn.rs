//! Tracks the progress of a turn, in which the speaker reads its sockets, fires its timers and applies its plan.
//!
//! [Glossary](crate::glossary): announcement plan, driver, turn.

/// Maximum datagrams per turn, so that a flood cannot starve the timers.
pub(super) const MAX_RECEIVES: usize = 4096;

/// The steps of a turn, in order. Membership's outputs are drained before each step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Step {
    /// Ask the driver for a datagram. This repeats for as long as it has one.
    Receive,
    MembershipTimers,
    /// Advance the probes of peers, networks and VIPs, and then fire the election's timers.
    OwnershipTimers,
    /// Adopt the election's plan if it has changed, and otherwise skip to `NextEffect`.
    CheckPlan,
    /// Give the new plan to the driver.
    ApplyPlan,
    /// Carry out one effect of the election (a message or an event) and return to `CheckPlan`, or end the turn if there is none.
    NextEffect,
    #[default]
    Idle,
}

#[derive(Debug, Default)]
pub(super) struct Turn {
    pub(super) next_step: Step,
    received_datagrams: usize,
}

impl Turn {
    pub(super) const fn begin() -> Self {
        Self {
            next_step: Step::Receive,
            received_datagrams: 0,
        }
    }

    /// Counts a datagram, and goes back to ask for another unless the turn has had its share.
    pub(super) const fn note_datagram(&mut self) {
        self.received_datagrams += 1;
        if self.received_datagrams < MAX_RECEIVES {
            self.next_step = Step::Receive;
        }
    }
}
