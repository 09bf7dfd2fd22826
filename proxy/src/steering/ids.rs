//! Derives the numbers by which rules name nodes, pods, Services and shared chains.

use std::net::IpAddr;

use super::ServicePort;

/// Names a node in the flow tables and in its path probes.
pub(crate) fn node_id(address: IpAddr) -> u32 {
    hash(0, address) as u32
}

/// Names a pod in the set that binds clients with session affinity to their pods.
pub(crate) fn pod_id(vip: IpAddr, pod: IpAddr) -> u32 {
    hash(hash(0, vip), pod) as u32
}

/// Names a Service on one VIP. All its ports share the ID, so that a client with affinity reaches one pod on all of
/// them.
pub(crate) fn service_id(port: &ServicePort) -> u32 {
    let mut id = 0;
    for byte in port.service.bytes() {
        id = hash(id ^ u64::from(byte), port.frontend.vip);
    }
    id as u32
}

/// Names a chain after its nodes, so that the name does not shift when other chains come and go.
pub(crate) fn chain_id(nodes: &[IpAddr]) -> u64 {
    nodes.iter().copied().fold(0, hash)
}

/// Hashes an address with the finalizer of SplitMix64. The result must be the same on every architecture and in every
/// version, because IDs appear in probes and outlive the process in the kernel's sets.
pub(crate) fn hash(seed: u64, address: IpAddr) -> u64 {
    let bits = match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    };
    [seed, (bits >> 64) as u64, bits as u64]
        .into_iter()
        .fold(1, |state, word| {
            let x = state ^ word;
            let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            x ^ (x >> 31)
        })
}
