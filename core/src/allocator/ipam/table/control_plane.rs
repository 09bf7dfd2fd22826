//! Records the control plane VIPs, at which clients reach the API server.
//!
//! They are withheld from automatic allocation like requested addresses, but for no Service.

use std::net::IpAddr;

use super::AddressTable;

impl AddressTable {
    /// Withholds an address permanently, and stops offering it for sharing. Returns whether it is new.
    pub(crate) fn exclude_control_plane_vip(&mut self, address: IpAddr) -> bool {
        let before = self.summary(address);
        if !self.control_plane_vips.insert(address) {
            return false;
        }
        self.requested.add(address);
        let after = self.summary(address);
        if before != after {
            self.reindex(address, before, after);
        }
        true
    }

    /// Whether only a Service that already has the address may hold it.
    pub(crate) fn is_control_plane_vip(&self, address: IpAddr) -> bool {
        self.control_plane_vips.contains(&address)
    }
}
