//! Detects an `fq` queueing discipline that drops the packets that this node forwards.
//!
//! The rules forward with `dup` or TEE, which keep a packet's receive timestamp. `fq` takes that for a departure time
//! beyond its horizon, and drops the packet. Packets have a timestamp only while some socket on the host asks for
//! them, so the mere presence of `fq` proves nothing. The evidence is its `horizon_drops` counter.

use std::io;

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::tc::TcHeader;
use nix::net::if_::if_indextoname;
use tracing::warn;

use super::rtnetlink::{Socket, encode, find_attribute};

/// The position of `horizon_drops` in `struct tc_fq_qd_stats`.
const HORIZON_DROPS: std::ops::Range<usize> = 88..96;

pub(super) struct Qdiscs {
    socket: Socket,
    has_fq: bool,
    is_dropping: bool,
}

impl Qdiscs {
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self {
            socket: Socket::open()?,
            has_fq: false,
            is_dropping: false,
        })
    }

    /// Whether an `fq` has ever dropped such a packet. This stays true until the discipline is replaced, because the
    /// drops can resume at any time.
    pub(super) const fn is_dropping(&self) -> bool {
        self.is_dropping
    }

    /// Reads the counters of all interfaces, because the node's own may be a bridge, bond or VLAN above the one with
    /// the queue. `may_have_changed` says whether an `fq` may have been added since the last call.
    pub(super) fn check(&mut self, may_have_changed: bool) {
        if !may_have_changed && !self.has_fq {
            return;
        }
        let header = encode(&TcHeader::default());
        let qdiscs = self
            .socket
            .request(libc::RTM_GETQDISC, NLM_F_DUMP, &header)
            .unwrap_or_default();
        let drops = |bytes: &[u8]| bytes.get(header.len()..).and_then(has_horizon_drops);
        self.has_fq = qdiscs.iter().any(|bytes| drops(bytes).is_some());
        let found = qdiscs.iter().find(|bytes| drops(bytes) == Some(true));
        if !self.is_dropping
            && let Some(bytes) = found
            && let Ok(header) = TcHeader::parse(bytes)
        {
            let interface = if_indextoname(header.index.cast_unsigned()).unwrap_or_default();
            warn!(
                event = "qdisc_drops",
                interface = %interface.to_string_lossy(),
                "The queueing discipline fq drops forwarded packets; replace it with fq_codel"
            );
        }
        self.is_dropping = found.is_some();
    }
}

/// Whether a discipline's `horizon_drops` counter is above zero. `None` unless it is an `fq` with that counter.
fn has_horizon_drops(attributes: &[u8]) -> Option<bool> {
    if find_attribute(attributes, libc::TCA_KIND)? != b"fq\0" {
        return None;
    }
    let statistics = find_attribute(attributes, libc::TCA_XSTATS)?;
    let counter = statistics.get(HORIZON_DROPS)?;
    Some(counter != [0; 8])
}
