//! Routers that open a session correctly and then misbehave. They share no code with the product.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use ferrolb_tests::bgp::ROUTER_ASN;
use ferrolb_tests::lab::host::Host;
use socket2::SockRef;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

/// The shutdown communication that follows the full table.
pub(super) const END_OF_TABLE: &str = "That was all";

/// A million prefixes, in UPDATEs of a typical size.
const UPDATES: u32 = 100_000;
const PREFIXES_PER_UPDATE: u32 = 10;

/// The message types (RFC 4271, 4.1).
const OPEN: u8 = 1;
const UPDATE: u8 = 2;
const NOTIFICATION: u8 = 3;
const KEEPALIVE: u8 = 4;

/// What a router does on every connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Script {
    /// Sends a full table and a Cease.
    FullTable,
    /// Sends something other than BGP.
    Garbage,
    /// Sends keepalives and never reads.
    Deaf,
    /// Closes the connection when the first routes arrive.
    Flapping,
}

impl Script {
    pub(super) const ALL: [Self; 4] = [Self::FullTable, Self::Garbage, Self::Deaf, Self::Flapping];

    /// The name of its `BGPPeer`.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::FullTable => "full-table",
            Self::Garbage => "garbage",
            Self::Deaf => "deaf",
            Self::Flapping => "flapping",
        }
    }

    pub(super) const fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(192, 0, 2, 101 + self as u8)
    }

    /// Adds its address to a host on the LAN, and opens the port.
    pub(super) fn listen(self, host: &Host) -> Result<TcpListener> {
        let (netns, address) = (host.netns(), self.address());
        netns.ip(&[&format!("addr add {address}/24 dev eth0")])?;
        let listener = netns.run(|| Ok(std::net::TcpListener::bind((address, 179))?))?;
        if matches!(self, Self::Deaf) {
            SockRef::from(&listener).set_recv_buffer_size(4096)?;
        }
        listener.set_nonblocking(true)?;
        Ok(TcpListener::from_std(listener)?)
    }

    /// Serves one connection after another.
    pub(super) async fn serve(self, listener: TcpListener) {
        let mut output = [self.open(), message(KEEPALIVE, &[])].concat();
        match self {
            Self::FullTable => output.extend(self.full_table()),
            Self::Garbage => output.extend(b"HTTP/1.1 400 Bad Request\r\n".repeat(1_000)),
            Self::Deaf | Self::Flapping => {}
        }
        while let Ok((stream, _)) = listener.accept().await {
            // The speaker may close the connection at any point.
            let _closed = self.play(stream, &output).await;
        }
    }

    async fn play(self, mut stream: TcpStream, output: &[u8]) -> io::Result<()> {
        stream.write_all(output).await?;
        match self {
            // Closing with unread input would discard the output that is still queued.
            Self::FullTable | Self::Garbage => copy(&mut stream, &mut sink()).await.map(drop),
            Self::Flapping => stream.read_exact(&mut [0; 1024]).await.map(drop),
            Self::Deaf => loop {
                sleep(Duration::from_secs(1)).await;
                stream.write_all(&message(KEEPALIVE, &[])).await?;
            },
        }
    }

    /// Offers both families, four-byte AS numbers and a hold time of 90 s.
    fn open(self) -> Vec<u8> {
        let asn = ROUTER_ASN.to_be_bytes();
        let fixed = [&[4][..], &asn[2..], &[0, 90], &self.address().octets()].concat();
        let capabilities = [20, 2, 18, 1, 4, 0, 1, 0, 1, 1, 4, 0, 2, 0, 1, 65, 4];
        message(OPEN, &[&fixed, &capabilities, &asn])
    }

    fn full_table(self) -> Vec<u8> {
        // No withdrawn routes, and 20 bytes of ORIGIN, AS_PATH and NEXT_HOP.
        let attributes = [
            &[0, 0, 0, 20, 0x40, 1, 1, 0, 0x40, 2, 6, 2, 1][..],
            &ROUTER_ASN.to_be_bytes(),
            &[0x40, 3, 4],
            &self.address().octets(),
        ]
        .concat();
        let mut table = Vec::new();
        for update in 0..UPDATES {
            // Each is the length 24 and three bytes, from 1.0.0.0 on.
            let first = 0x1801_0000 + update * PREFIXES_PER_UPDATE;
            let prefixes: Vec<_> = (first..first + PREFIXES_PER_UPDATE)
                .flat_map(u32::to_be_bytes)
                .collect();
            table.extend(message(UPDATE, &[&attributes, &prefixes]));
        }
        let cease = [6, 2, u8::try_from(END_OF_TABLE.len()).unwrap()];
        table.extend(message(NOTIFICATION, &[&cease, END_OF_TABLE.as_bytes()]));
        table
    }
}

fn message(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    let length = u16::try_from(19 + body.len()).unwrap();
    [&[0xff; 16][..], &length.to_be_bytes(), &[kind], &body].concat()
}
