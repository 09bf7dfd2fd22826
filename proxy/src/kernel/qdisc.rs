//! Notices an `fq` queueing discipline that drops the packets that this node forwards.
//!
//! `dup` and TEE keep a packet's receive timestamp, which `fq` takes for a departure time beyond its horizon. Packets have
//! one only while some socket on the host asks for timestamps, so the evidence is the discipline's counter of such drops.

use std::io;

use netlink_packet_core::{NLM_F_DUMP, NlasIterator};
use netlink_packet_route::tc::TcHeader;
use nix::net::if_::if_indextoname;
use tracing::warn;

use super::rtnetlink::{Socket, encode};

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

    /// Stays true until the discipline is replaced, because timestamps come and go.
    pub(super) const fn is_dropping(&self) -> bool {
        self.is_dropping
    }

    /// Looks at all interfaces, because that of the node may be a bridge, a bond or a VLAN above the one with the queue.
    pub(super) fn check(&mut self, may_have_changed: bool) {
        if !may_have_changed && !self.has_fq {
            return;
        }
        let header = encode(&TcHeader::default());
        let qdiscs = self
            .socket
            .request(libc::RTM_GETQDISC, NLM_F_DUMP, &header)
            .unwrap_or_default();
        let drops = |bytes: &[u8]| has_horizon_drops(bytes.get(header.len()..)?);
        self.has_fq = qdiscs.iter().any(|bytes| drops(bytes).is_some());
        let found = qdiscs.iter().find(|bytes| drops(bytes) == Some(true));
        if let Some(Ok(header)) = found
            .filter(|_| !self.is_dropping)
            .map(|bytes| TcHeader::parse(bytes))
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

/// `None` for another discipline than `fq`.
fn has_horizon_drops(attributes: &[u8]) -> Option<bool> {
    let find = |kind| {
        NlasIterator::new(attributes)
            .map_while(Result::ok)
            .find(|it| it.kind() == kind)
    };
    find(libc::TCA_KIND).filter(|kind| kind.value() == b"fq\0")?;
    Some(find(libc::TCA_XSTATS)?.value().get(HORIZON_DROPS)? != [0; 8])
}
