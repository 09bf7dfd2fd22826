//! Member identities, for foca (the SWIM library) and for the envelope header.
//!
//! foca keys members by name, so a node that returns with another address replaces its old entry. The boot ID
//! distinguishes restarts. The renewal counter lets one boot rejoin after it was wrongly declared down, and is
//! invisible to the election.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::k8s::node::{Boot, NodeName};
use crate::placement::rank::first_eight;

/// Separates this use of SHA-256 from any other.
const SENDER_LABEL: &[u8] = b"ferrolb gossip v1 sender\0";

/// A speaker's identity in SWIM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    /// The node, which is the key: one member per node.
    pub(super) name: NodeName,
    /// The boot ID, which is higher for each new run of the node's speaker.
    pub(super) boot: Boot,
    /// Incremented by foca when peers declared this boot down. It has no other meaning.
    pub(super) renewal: u32,
    /// The advertised gossip address.
    pub(super) address: SocketAddr,
}

/// An eight-byte hash of a node name, used in the header and the nonce.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SenderId(pub(super) u64);

impl Identity {
    /// Orders the identities of one node: by boot ID, then by renewal.
    const fn precedence(&self) -> (u64, u32) {
        (self.boot.0, self.renewal)
    }
}

impl foca::Identity for Identity {
    type Addr = NodeName;

    fn renew(&self) -> Option<Self> {
        // On overflow foca reports Defunct, and the join loop restarts.
        let renewal = self.renewal.checked_add(1)?;
        Some(Self {
            renewal,
            ..self.clone()
        })
    }

    fn addr(&self) -> NodeName {
        self.name.clone()
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.precedence() > adversary.precedence()
    }
}

impl SenderId {
    /// Hashes a node name.
    pub fn of(name: &NodeName) -> Self {
        let digest = Sha256::new()
            .chain_update(SENDER_LABEL)
            .chain_update(name.as_str().as_bytes())
            .finalize();
        Self(first_eight(digest))
    }
}

#[cfg(test)]
mod tests {
    use foca::Identity as _;

    use super::*;

    fn mk_identity(boot: u64, renewal: u32) -> Identity {
        Identity {
            name: "n1".into(),
            boot: Boot(boot),
            renewal,
            address: "192.0.2.1:7979".parse().expect("a literal address"),
        }
    }

    #[test]
    fn later_boot_wins_over_any_number_of_renewals() {
        assert!(mk_identity(2, 0).win_addr_conflict(&mk_identity(1, 9)));
        assert!(!mk_identity(1, 9).win_addr_conflict(&mk_identity(2, 0)));
    }
}
