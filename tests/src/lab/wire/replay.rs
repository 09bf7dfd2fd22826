//! Records gossip and replays it at a given rate, as any host that reaches the port can do without the key.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};

use super::frames::FramePort;
use super::netns::Netns;
use crate::lab::clock;
use crate::lab::host::Host;
use crate::lab::product::GOSSIP_PORT;

/// The length of the Ethernet, IPv4 and UDP headers, then the offsets and values that identify gossip.
const HEADERS: usize = 42;
const ETHER_TYPE: (usize, [u8; 2]) = (12, [8, 0]);
const PROTOCOL: (usize, [u8; 1]) = (23, [17]);
const DESTINATION: (usize, [u8; 2]) = (36, GOSSIP_PORT.to_be_bytes());

/// Several seconds of one speaker's datagrams, which covers every kind that it sends.
const RECORDED: usize = 100;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The interval between batches.
const PERIOD: Duration = Duration::from_millis(1);

/// Captured gossip datagrams.
#[derive(Clone, Debug)]
pub struct Recording {
    datagrams: Vec<Vec<u8>>,
}

/// A running replay. Dropping it stops it.
#[derive(Debug)]
pub struct Replay {
    stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<u64>>>,
}

impl Recording {
    /// Captures gossip that enters a bridge port.
    pub fn of(bridge: &Netns, port: &str) -> Result<Self> {
        let has = |frame: &[u8], (at, bytes): (usize, &[u8])| frame.get(at..at + bytes.len()) == Some(bytes);
        let is_gossip = |frame: &[u8]| {
            has(frame, (ETHER_TYPE.0, &ETHER_TYPE.1))
                && has(frame, (PROTOCOL.0, &PROTOCOL.1))
                && has(frame, (DESTINATION.0, &DESTINATION.1))
        };
        let frames =
            FramePort::open(bridge, port)?.receive(TIMEOUT, is_gossip, |kept| kept.len() == RECORDED)?;
        let datagrams = frames.iter().filter_map(|frame| frame.get(HEADERS..));
        Ok(Self {
            datagrams: datagrams.map(<[u8]>::to_vec).collect(),
        })
    }

    /// Replays the datagrams in a loop, round-robin to the speakers in `to`.
    pub fn replay(&self, from: &Host, to: Vec<Ipv4Addr>, per_second: u32) -> Replay {
        let stopped = Arc::new(AtomicBool::new(false));
        let thread = from.netns().start_thread({
            let (stopped, datagrams) = (Arc::clone(&stopped), self.datagrams.clone());
            move || send(&stopped, &datagrams, &to, per_second)
        });
        Replay {
            stopped,
            thread: Some(thread),
        }
    }
}

impl Replay {
    /// Stops and returns the achieved rate per second.
    pub fn stop(mut self) -> Result<u64> {
        self.stopped.store(true, Ordering::Relaxed);
        let thread = self.thread.take().context("the replay is already stopped")?;
        thread
            .join()
            .unwrap_or_else(|_| Err(anyhow!("the replay thread panicked")))
    }
}

impl Drop for Replay {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
    }
}

/// Returns the achieved rate per second.
fn send(stopped: &AtomicBool, datagrams: &[Vec<u8>], to: &[Ipv4Addr], per_second: u32) -> Result<u64> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    let mut pairs = datagrams.iter().cycle().zip(to.iter().cycle());
    repeat(
        per_second,
        |_| !stopped.load(Ordering::Relaxed),
        || {
            let (datagram, address) = pairs.next().context("no datagrams or targets")?;
            // Ignore full queues, which any other sender would also hit.
            let _ = socket.send_to(datagram, SocketAddr::from((*address, GOSSIP_PORT)));
            Ok(())
        },
    )
}

/// Calls `act` at the given rate while `keep_going(elapsed)` holds. Returns the achieved rate per second.
pub(crate) fn repeat(
    per_second: u32,
    mut keep_going: impl FnMut(Duration) -> bool,
    mut act: impl FnMut() -> Result<()>,
) -> Result<u64> {
    let began = clock::now();
    let mut done = 0_u64;
    while keep_going(began.elapsed()) {
        let due = began.elapsed().as_micros() * u128::from(per_second) / 1_000_000;
        let due = u64::try_from(due).unwrap_or(u64::MAX).saturating_sub(done);
        // Limit the burst when catching up.
        for _ in 0..due.min(u64::from(per_second) / 100) {
            act()?;
            done += 1;
        }
        std::thread::park_timeout(PERIOD);
    }
    let millis = u64::try_from(began.elapsed().as_millis())?;
    Ok(done * 1000 / millis.max(1))
}
