//! Splits a snapshot of cluster state into datagrams and reassembles it.
//!
//! A snapshot's *revision* is the hash of its bytes. A client requests a window of 16 parts at a time. Once it has all of
//! them, it polls by asking for part 0 with its revision, and gets an empty reply while that revision is current.

use sha2::{Digest, Sha256};

use super::message::{BUDGET, StatePart, StateRequest};
use super::snapshot;
use crate::placement::cluster_state::ClusterState;
use crate::placement::rank::first_eight;

/// How many parts one request gets. That many fit in any socket buffer.
const WINDOW: u32 = 16;
/// The largest number of parts that a download accepts. A snapshot of 100,000 claims needs fewer.
const MAX_PARTS: u32 = 10_000;

/// Encoded cluster state.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    revision: u64,
    bytes: Vec<u8>,
    /// The state has not changed since it was encoded.
    is_current: bool,
}

/// A snapshot that is being received.
#[derive(Clone, Debug, Default)]
pub(crate) struct Download {
    /// The revision that is in progress or complete.
    revision: Option<u64>,
    /// The last request got a reply.
    is_answered: bool,
    /// One entry per part, which is `None` until the part arrives. The list is empty between downloads.
    parts: Vec<Option<Vec<u8>>>,
    /// The first part that has not been requested.
    next: u32,
}

impl Snapshot {
    /// Encodes the state that is common to all nodes.
    pub(crate) fn new(cluster: &ClusterState) -> Self {
        let bytes = snapshot::encode(cluster);
        Self {
            revision: first_eight(Sha256::digest(&bytes)),
            bytes,
            is_current: true,
        }
    }

    pub(crate) const fn revision(&self) -> u64 {
        self.revision
    }

    pub(crate) const fn invalidate(&mut self) {
        self.is_current = false;
    }

    /// Whether this snapshot may serve a request. An outdated one only lets downloads in progress finish.
    pub(crate) fn can_answer(&self, wanted: StateRequest) -> bool {
        self.is_current || self.is_continued_by(wanted)
    }

    /// Whether the request continues a download of this snapshot.
    fn is_continued_by(&self, wanted: StateRequest) -> bool {
        wanted.part > 0 && wanted.revision == Some(self.revision)
    }

    /// The reply to a request: a window of parts, or one message without data if there is nothing to send.
    pub(crate) fn answer(&self, wanted: StateRequest) -> Vec<StatePart> {
        // A download of an older revision starts over.
        let first = if self.is_continued_by(wanted) {
            wanted.part
        } else {
            0
        };
        let chunks = self.bytes.chunks(BUDGET);
        let parts = u32::try_from(chunks.len()).unwrap_or(u32::MAX);
        let is_up_to_date = first == 0 && wanted.revision == Some(self.revision);
        if is_up_to_date || first >= parts {
            // The empty reply: `parts: 0` says that there is nothing to download.
            return vec![StatePart {
                revision: self.revision,
                part: first,
                parts: 0,
                bytes: Vec::new(),
            }];
        }
        let window = first..first.saturating_add(WINDOW);
        (0..parts)
            .zip(chunks)
            .filter(|(part, _)| window.contains(part))
            .map(|(part, chunk)| StatePart {
                revision: self.revision,
                part,
                parts,
                bytes: chunk.to_vec(),
            })
            .collect()
    }
}

impl Download {
    /// Starts a download that skips the `known` revision.
    pub(crate) fn new(known: Option<u64>) -> Self {
        Self {
            revision: known,
            ..Self::default()
        }
    }

    /// Whether a reply is outstanding.
    pub(crate) fn is_in_progress(&self) -> bool {
        !self.is_answered || self.missing(0).is_some()
    }

    /// The first missing part at or after an index.
    fn missing(&self, after: u32) -> Option<u32> {
        let mut parts = (0..).zip(&self.parts);
        let missing = parts.find(|(number, part)| *number >= after && part.is_none());
        missing.map(|(number, _)| number)
    }

    /// Requests the first missing parts, or polls for a newer revision.
    pub(crate) fn request(&mut self) -> StateRequest {
        self.request_from(self.missing(0).unwrap_or(0))
    }

    /// Requests the next window once half of the current one has arrived.
    pub(crate) fn request_ahead(&mut self, part: u32) -> Option<StateRequest> {
        let next = self.missing(self.next)?;
        if part.saturating_add(WINDOW / 2) < self.next {
            return None;
        }
        Some(self.request_from(next))
    }

    fn request_from(&mut self, part: u32) -> StateRequest {
        self.next = part + WINDOW;
        self.is_answered = false;
        // If part 0 was lost, request it without a revision. With one, the request would be taken for a poll.
        let lacks_first_part = part == 0 && !self.parts.is_empty();
        StateRequest {
            revision: if lacks_first_part { None } else { self.revision },
            part,
        }
    }

    /// Stores a part, and decodes the snapshot once it is complete.
    pub(crate) fn receive(&mut self, part: StatePart) -> Option<postcard::Result<ClusterState>> {
        let StatePart {
            revision,
            part,
            parts,
            bytes,
        } = part;
        self.is_answered = true;
        if parts == 0 || parts > MAX_PARTS {
            return None;
        }
        if self.revision != Some(revision) {
            self.revision = Some(revision);
            self.parts = vec![None; usize::try_from(parts).unwrap_or(0)];
        }
        let index = usize::try_from(part).ok()?;
        let place = self.parts.get_mut(index)?;
        *place = Some(bytes);
        if self.parts.contains(&None) {
            return None;
        }
        let parts = std::mem::take(&mut self.parts);
        let bytes: Vec<_> = parts.into_iter().flatten().flatten().collect();
        Some(snapshot::decode(&bytes))
    }
}
