//! Queues messages and reports for the election's driver.
//!
//! [Glossary](crate::glossary): driver.

use std::collections::VecDeque;
use std::net::IpAddr;

use super::wire::message::Message;
use crate::k8s::node::NodeName;
use crate::net::interface::MacAddress;
use crate::placement::record::Epoch;
use crate::reason::{MoveReason, Unconfirmed};

/// An action for the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Effect {
    /// Sends a message, which may be lost.
    Send {
        /// The recipient.
        to: NodeName,
        /// The message.
        message: Message,
    },
    /// Reports that a peer's check of one of this node's VIPs got no reply, or a reply from another host.
    Unconfirmed {
        /// The VIP.
        vip: IpAddr,
        /// The peer that checked it.
        by: NodeName,
        /// The host that replied.
        answered_by: Option<MacAddress>,
        /// The kind of failure.
        reason: Unconfirmed,
    },
    /// Reports that this node gained a VIP, lost it, or kept it at a new epoch.
    Moved(Move),
}

/// A change of ownership.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Move {
    /// The VIP.
    pub vip: IpAddr,
    /// The new owner's epoch, or the last epoch if there is no new owner. It grows with every change of owner.
    pub epoch: Epoch,
    /// Why the VIP moved.
    pub reason: MoveReason,
    /// The previous owner, if known.
    pub from: Option<NodeName>,
    /// The new owner.
    pub to: Option<NodeName>,
}

/// Effects that the driver has not polled yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outbox {
    messages: VecDeque<Effect>,
    /// Polled after the messages, because logging thousands of moves is slow.
    reports: VecDeque<Effect>,
}

impl Outbox {
    pub(crate) fn send(&mut self, to: &NodeName, message: Message) {
        let to = to.clone();
        self.messages.push_back(Effect::Send { to, message });
    }

    pub(crate) fn report(&mut self, effect: Effect) {
        self.reports.push_back(effect);
    }

    pub(crate) fn pop(&mut self) -> Option<Effect> {
        self.messages.pop_front().or_else(|| self.reports.pop_front())
    }
}
