//! Cluster state as a speaker stores it for its own restart: a checksum, a length and a [`snapshot`].
//!
//! The file is overwritten in place, so it may be torn, and the end of a longer checkpoint may follow.

use sha2::{Digest, Sha256};

use super::snapshot;
use crate::codec::append;
use crate::placement::cluster_state::ClusterState;
use crate::placement::rank::first_eight;

pub(crate) fn encode(cluster: &ClusterState) -> Vec<u8> {
    let snapshot = snapshot::encode(cluster);
    let header = (first_eight(Sha256::digest(&snapshot)), snapshot.len());
    [append(Vec::new(), &header), snapshot].concat()
}

/// Decodes an intact checkpoint. The state is marked as outdated, and has no interfaces.
pub fn decode_checkpoint(bytes: &[u8]) -> Option<ClusterState> {
    let ((checksum, length), rest) = postcard::take_from_bytes::<(u64, usize)>(bytes).ok()?;
    let encoded = rest.get(..length)?;
    if first_eight(Sha256::digest(encoded)) != checksum {
        return None;
    }
    let cluster = snapshot::decode(encoded).ok()?;
    Some(ClusterState {
        is_outdated: true,
        ..cluster
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignores_trailing_bytes_and_rejects_any_damage() {
        let cluster = ClusterState {
            rebalanced: ["lan".to_owned()].into(),
            complete: true,
            is_outdated: true,
            ..ClusterState::default()
        };
        let bytes = encode(&cluster);
        assert_eq!(decode_checkpoint(&bytes.repeat(2)), Some(cluster));
        for index in 0..bytes.len() {
            let mut torn = bytes.clone();
            torn[index] ^= 1;
            assert_eq!(decode_checkpoint(&torn), None);
            assert_eq!(decode_checkpoint(&bytes[..index]), None);
        }
    }
}
