//! Limits the packet sockets that are opened at startup.

/// The upper limit on interfaces, which allows one per VLAN ID. Idle sockets count toward the container's memory
/// limit.
const MAX_INTERFACES: usize = 4096;

/// File descriptors left for API connections, admin clients, netlink and multicast groups.
const RESERVED_FILES: usize = 128;

/// The number of interfaces whose sockets fit within the open file limit, if that is known.
pub(super) fn max_interfaces(open_files: Option<usize>, sockets_per_interface: usize) -> usize {
    let sockets = open_files.unwrap_or(usize::MAX).saturating_sub(RESERVED_FILES);
    (sockets / sockets_per_interface).clamp(1, MAX_INTERFACES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaves_file_descriptors_for_other_uses() {
        assert_eq!(max_interfaces(Some(1024), 3), 298);
        assert_eq!(max_interfaces(Some(64), 5), 1);
        assert_eq!(max_interfaces(None, 3), MAX_INTERFACES);
    }
}
