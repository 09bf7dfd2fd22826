//! Readiness conditions of the protocol thread.

use ferrolb_core::membership::Membership;
use ferrolb_core::ownership::Ownership;
use ferrolb_core::time::Time;
use ferrolb_runtime::readiness::{Guard, Readiness};

/// Guards for interface discovery, joining and the initial sync.
#[derive(Debug)]
pub(crate) struct ProtocolGuards {
    interfaces: Guard,
    joined: Guard,
    synced: Guard,
    is_ready: bool,
}

impl ProtocolGuards {
    pub(crate) fn new(readiness: &Readiness) -> Self {
        Self {
            interfaces: readiness.guard("interfaces from the kernel, after any first proxy health check"),
            joined: readiness.guard("gossip join (up to 2 s)"),
            synced: readiness.guard("ownership records from peers"),
            is_ready: false,
        }
    }

    /// Reports that the address to advertise is not known yet.
    pub(super) fn without_address(&self) {
        self.joined.explain(
            "the Node's InternalIP is not known; wait for the API server, or set --gossip-advertise",
        );
    }

    /// Reports that the first netlink dump is complete.
    pub(super) fn netlink(&self) {
        self.interfaces.ready();
    }

    /// Starts over for a new instance of the speaker, which has to join and sync again.
    pub(super) fn begin(&mut self) {
        self.is_ready = false;
    }

    /// Reports the progress of joining and syncing.
    pub(super) fn update(&mut self, membership: &Membership, ownership: &Ownership, now: Time) {
        if self.is_ready {
            return;
        }
        let has_joined = membership.has_joined(now);
        if has_joined {
            self.joined.ready();
        } else {
            self.joined.missing("contacting seed addresses");
        }
        if ownership.is_synced() {
            self.synced.ready();
        } else {
            let awaited: Vec<_> = ownership.awaited().iter().map(ToString::to_string).collect();
            self.synced.missing(format!("waiting for {}", awaited.join(", ")));
        }
        self.is_ready = has_joined && ownership.is_synced();
        if self.is_ready {
            let members = membership.members().count();
            let vips = ownership.cluster_state().claims.len();
            let state_peer = ownership.state_peer();
            let facts_from = match state_peer {
                Some(peer) => peer.as_str(),
                None if ownership.cluster_state().is_outdated => "the last known state",
                None => "the API server",
            };
            tracing::info!(
                event = "state_synced",
                members,
                vips,
                facts_from,
                "State synced with peers"
            );
        }
    }
}
