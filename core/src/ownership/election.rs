//! Decides which node owns each VIP: when this node takes one, and to which peer it hands one over.
//!
//! One node should answer ARP and NDP for a VIP, even while the API server or most other nodes are unreachable. The
//! speakers therefore use no lock and no vote. Each ranks the candidates by the same rules, and decides for itself.
//!
//! Speakers with different information can both take a VIP. When they receive each other's ownership records, the one
//! with the lower epoch stops answering. Equal epochs have a fixed tie-break.
//!
//! For example, n1 owns a VIP at epoch 4:
//!
//! 1. n1 loses power. n2 and n3 miss its heartbeats, and find no reason to wait for its return.
//! 2. Both rank n2 first, so n2 takes the VIP at epoch 5. This is a *takeover*.
//! 3. n3 would take the VIP 50 ms later, but receives n2's record first and does nothing.
//! 4. Later the user drains n2, which offers the VIP to n3 at epoch 6. This is a *handover*.
//! 5. n3 starts answering and gossips its record. Only then does n2 stop, so clients see no gap.
//!
//! | Module | Question |
//! |---|---|
//! | `waits` | Should a VIP wait before it is taken over or handed over? |
//! | `takeover` | When does this node take a VIP that has no owner? |
//! | `gain` | Is an owner's fault worth a move? |
//! | `preflights` | Does the destination serve a VIP whose pods the owner cannot see? |
//! | `handover` | How does an owner pass a VIP to a peer? |
//! | `rebalance` | Which VIP should move to a peer that owns fewer? |
//! | `epochs` | How do epochs keep growing across restarts and partitions? |
//! | `isolation` | Which owner wins when an isolated node returns? |
//!
//! [Glossary](crate::glossary): epoch, ownership record.

pub(crate) mod epochs;
pub(crate) mod gain;
pub(crate) mod handover;
pub(crate) mod isolation;
pub(crate) mod preflights;
pub(crate) mod rebalance;
pub(crate) mod takeover;
#[cfg(test)]
mod testing;
pub(crate) mod waits;
