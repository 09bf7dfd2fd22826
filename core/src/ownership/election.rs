//! Decides when this node takes a VIP, at which epoch, and to which peer it hands one over.
//!
//! A VIP's *epoch* grows with every change of owner. Of two nodes that both act as the owner, the higher epoch wins.
//!
//! | Module | Question |
//! |---|---|
//! | `waits` | Should a VIP wait before it is taken over or handed over? |
//! | `takeover` | When does this node take a VIP that has no owner? |
//! | `handover` | How does an owner pass a VIP to a peer? |
//! | `rebalance` | Which VIP should move to a peer that owns fewer? |
//! | `epochs` | How do epochs keep growing across restarts and partitions? |
//! | `isolation` | Which owner wins when an isolated node returns? |

pub(crate) mod epochs;
pub(crate) mod handover;
pub(crate) mod isolation;
pub(crate) mod rebalance;
pub(crate) mod takeover;
#[cfg(test)]
mod testing;
pub(crate) mod waits;
