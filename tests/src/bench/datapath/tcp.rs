//! Times TCP traffic. This process holds both ends of each connection.
//!
//! The lab's links have no delay. The kernel carries a packet across all nodes within the sender's system call, so
//! that call's duration is the packet's cost.

use std::io::{Read, Write};
use std::net::{IpAddr, Shutdown, TcpStream};
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use socket2::SockRef;

use super::median;
use super::service::Target;
use crate::lab::clock;

const TIMEOUT: Duration = Duration::from_secs(5);

/// The size of reads and writes, as in iperf3.
const BUFFER_BYTES: usize = 128 * 1024;

/// Connections or segments per latency sample.
const BATCH: usize = 50;

#[derive(Clone, Copy)]
pub(in crate::bench) enum Direction {
    Download,
    Upload,
}

/// Reset when dropped, so that no port stays in TIME_WAIT.
pub(in crate::bench) struct Connection {
    client: TcpStream,
    server: TcpStream,
    handshake: Duration,
}

impl Connection {
    /// Must run in the client's namespace. Fails if the connection took the wrong path.
    pub(super) fn open(target: &Target<'_>) -> Result<Self> {
        let started = clock::now();
        let client = TcpStream::connect_timeout(&target.address(), TIMEOUT)
            .with_context(|| format!("cannot connect to {}", target.address()))?;
        let handshake = started.elapsed();
        let server = target.accept(client.local_addr()?, TIMEOUT)?;
        Ok(Self {
            handshake,
            ..Self::new(client, server)?
        })
    }

    /// Takes both ends of a connection whose handshake was not timed.
    pub(in crate::bench) fn new(client: TcpStream, server: TcpStream) -> Result<Self> {
        for stream in [&client, &server] {
            stream.set_read_timeout(Some(TIMEOUT))?;
            SockRef::from(stream).set_linger(Some(Duration::ZERO))?;
        }
        Ok(Self {
            client,
            server,
            handshake: Duration::ZERO,
        })
    }

    /// The address that the VIP was translated to.
    pub(super) fn endpoint(&self) -> Result<IpAddr> {
        Ok(self.server.local_addr()?.ip())
    }

    /// Sends until the window ends, and returns the bytes that arrived within it.
    fn transfer(&self, direction: Direction, window: &Range<Instant>) -> Result<usize> {
        let (mut sender, receiver) = match direction {
            Direction::Download => (&self.server, &self.client),
            Direction::Upload => (&self.client, &self.server),
        };
        thread::scope(|scope| {
            scope.spawn(move || {
                let buffer = vec![0; BUFFER_BYTES];
                while sender.write_all(&buffer).is_ok() {}
            });
            let received = receive(receiver, window);
            sender.shutdown(Shutdown::Write)?;
            received
        })
        .context("a connection broke")
    }
}

fn receive(mut stream: &TcpStream, window: &Range<Instant>) -> Result<usize> {
    let (mut buffer, mut total) = (vec![0; BUFFER_BYTES], 0);
    loop {
        let bytes = stream.read(&mut buffer)?;
        ensure!(bytes > 0, "unexpected end of stream");
        match clock::now() {
            now if now >= window.end => return Ok(total),
            now if now >= window.start => total += bytes,
            _ => {}
        }
    }
}

/// The [`rate`] of new connections.
pub(super) fn throughput(
    target: &Target<'_>,
    direction: Direction,
    connections: usize,
    duration: Duration,
) -> Result<f64> {
    let connections = (0..connections).map(|_| Connection::open(target));
    rate(&connections.collect::<Result<Vec<_>>>()?, direction, duration)
}

/// The total Mbit/s. The first third of `duration` is left to slow start.
pub(in crate::bench) fn rate(
    connections: &[Connection],
    direction: Direction,
    duration: Duration,
) -> Result<f64> {
    let started = clock::now();
    let window = started + duration / 3..started + duration;
    let bytes = thread::scope(|scope| {
        let transfers: Vec<_> = connections
            .iter()
            .map(|connection| scope.spawn(|| connection.transfer(direction, &window)))
            .collect();
        transfers
            .into_iter()
            .map(|transfer| transfer.join().map_err(|_| anyhow!("a transfer panicked"))?)
            .sum::<Result<usize>>()
    })?;
    Ok(bytes as f64 * 8e-6 / (window.end - window.start).as_secs_f64())
}

/// The median microseconds per handshake.
pub(super) fn connect_time(target: &Target<'_>) -> Result<f64> {
    let samples = (0..BATCH).map(|_| Ok(Connection::open(target)?.handshake.as_secs_f64() * 1e6));
    median(samples.collect::<Result<Vec<_>>>()?)
}

/// The median microseconds for one byte to the pod and one back, on an established connection.
pub(super) fn round_trip_time(target: &Target<'_>) -> Result<f64> {
    let Connection { client, server, .. } = &Connection::open(target)?;
    let samples = (0..BATCH).map(|_| {
        let started = clock::now();
        for (mut sender, mut receiver) in [(client, server), (server, client)] {
            sender.write_all(&[0])?;
            receiver.read_exact(&mut [0])?;
        }
        Ok(started.elapsed().as_secs_f64() * 1e6)
    });
    median(samples.collect::<Result<Vec<_>>>()?)
}
