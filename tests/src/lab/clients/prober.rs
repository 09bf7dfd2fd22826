//! Measures outages by sending numbered datagrams to a UDP echo server, by default 1,000 per second.
//!
//! A datagram is served if its reply arrives within the tolerance, so time queued during a failover counts as an
//! outage. A stalled prober could hide loss, so [`ProbeReport::check_send_rate`] checks the send rate too.

use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::RcvBufForce;
use nix::sys::time::TimeSpec;
use parking_lot::Mutex;

mod report;
mod rounds;

pub use report::{Outage, Probe, ProbeReport};
pub use rounds::Rounds;

use crate::lab::Lab;
use crate::lab::clock;
use crate::lab::eventually::eventually;
use crate::lab::netns::Netns;
use crate::timeouts::{FAILOVER, REACTION};

/// How long replies and their duplicates are waited for after the last datagram.
const LINGER: Duration = Duration::from_millis(300);

/// The same while the last datagram is unanswered. A server that gets no CPU replies late, which must not count as loss
/// at the end of a run any more than in its middle.
const MAX_LINGER: Duration = Duration::from_secs(3);

/// Holds several seconds of replies, because drops at a descheduled prober would look like network loss.
const BUFFER: usize = 8 << 20;

/// Prober settings.
#[derive(Clone, Copy, Debug)]
pub struct ProberOptions {
    /// The time between two datagrams.
    pub interval: Duration,
    /// The longest time to a reply that counts as served.
    pub tolerance: Duration,
}

/// A running prober.
#[derive(Debug)]
pub struct Prober {
    target: SocketAddr,
    stop: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    began: Instant,
    thread: Option<JoinHandle<Result<ProbeReport>>>,
}

/// The state of the sending threads.
struct Run {
    socket: UdpSocket,
    target: SocketAddr,
    options: ProberOptions,
    stop: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    began: Instant,
    due: Instant,
    stopped_at: Option<Instant>,
    report: ProbeReport,
}

impl Default for ProberOptions {
    /// A datagram a millisecond; a reply within 50 ms counts.
    fn default() -> Self {
        Self {
            interval: Duration::from_millis(1),
            tolerance: Duration::from_millis(50),
        }
    }
}

impl Prober {
    pub(crate) fn start(netns: &Netns, target: SocketAddr, options: ProberOptions) -> Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let answered = Arc::new(AtomicU64::new(0));
        let own: SocketAddr = match target {
            SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        };
        let socket = netns.run(|| {
            let socket = UdpSocket::bind(own)?;
            socket.set_nonblocking(true)?;
            setsockopt(&socket, RcvBufForce, &BUFFER).context("cannot enlarge a prober's buffer")?;
            Ok(socket)
        })?;
        let began = clock::now();
        let run = Run {
            socket,
            target,
            options,
            stop: Arc::clone(&stop),
            answered: Arc::clone(&answered),
            began,
            due: began,
            stopped_at: None,
            report: ProbeReport {
                started: clock::wall_clock(),
                probes: Vec::new(),
                options,
                asked_for: Duration::ZERO,
                duplicates: 0,
                servers: BTreeMap::new(),
            },
        };
        let thread = std::thread::Builder::new()
            .name(format!("probe {target}"))
            .spawn(move || run.probe())
            .context("cannot start a prober's thread")?;
        Ok(Self {
            target,
            stop,
            answered,
            began,
            thread: Some(thread),
        })
    }

    /// How many datagrams have been answered so far.
    pub fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    /// The time since the start, on the same scale as the report.
    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Waits for `more` additional replies.
    pub async fn wait_for_answers(&self, more: u64, deadline: Duration) -> Result<()> {
        let goal = self.answered() + more;
        eventually(deadline, &format!("{more} datagrams are answered"), async || {
            let answered = self.answered();
            if answered < goal {
                return Err(anyhow!("{} are missing", goal - answered));
            }
            Ok(())
        })
        .await
    }

    /// Stops sending, waits for the last replies, and reports.
    pub fn stop(mut self) -> Result<ProbeReport> {
        self.stop.store(true, Ordering::Relaxed);
        let thread = self.thread.take().context("the prober is already stopped")?;
        thread
            .join()
            .unwrap_or_else(|_| Err(anyhow!("the prober's thread panicked")))
    }

    /// Waits until a VIP that failed over answers again and for a while longer, then stops.
    pub async fn stop_after_failover(self) -> Result<ProbeReport> {
        self.wait_for_answers(300, FAILOVER).await?;
        self.stop()
    }

    /// Stops, and fails if a datagram was lost.
    pub fn stop_lossless(self) -> Result<ProbeReport> {
        let target = self.target;
        let report = self.stop()?;
        let lost: Vec<_> = report.lost_at().collect();
        ensure!(
            lost.is_empty(),
            "of {} datagrams to {target}, these were lost: {lost:?}",
            report.sent()
        );
        Ok(report)
    }
}

impl Lab {
    /// Starts probing a VIP 1,000 times a second, and waits for a reply.
    pub async fn probe(&self, vip: IpAddr) -> Result<Prober> {
        let prober = self.client_host()?.probe(vip, 80, ProberOptions::default())?;
        prober.wait_for_answers(100, REACTION).await?;
        Ok(prober)
    }

    /// Starts probing a VIP that should be unaffected, and waits for a reply. The rate is low so as not to
    /// disturb the main prober.
    pub async fn probe_beside(&self, vip: IpAddr) -> Result<Prober> {
        let options = ProberOptions {
            interval: Duration::from_millis(5),
            ..ProberOptions::default()
        };
        let prober = self.client_host()?.probe(vip, 80, options)?;
        prober.wait_for_answers(10, REACTION).await?;
        Ok(prober)
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

impl Run {
    /// Sends from whichever of two CPUs wakes first, because a hypervisor can take one away for 100 ms.
    fn probe(self) -> Result<ProbeReport> {
        let socket = self.socket.try_clone()?;
        let run = Mutex::new(self);
        let take_turns = |cpu| {
            claim_cpu(cpu);
            let step = || run.lock().step();
            while let Some(time) = step()? {
                wait(&socket, time)?;
            }
            anyhow::Ok(())
        };
        std::thread::scope(|scope| {
            let second = scope.spawn(|| take_turns("1"));
            take_turns("0")?;
            second.join().map_err(|_| anyhow!("a prober's thread panicked"))?
        })?;
        Ok(run.into_inner().report)
    }

    /// Returns the time until the next step, or `None` at the end.
    fn step(&mut self) -> Result<Option<Duration>> {
        self.receive()?;
        let now = clock::now();
        if self.stopped_at.is_none() && self.stop.load(Ordering::Relaxed) {
            self.stopped_at = Some(now);
            self.report.asked_for = now - self.began;
        }
        if let Some(stopped_at) = self.stopped_at {
            let awaits_last_reply = self
                .report
                .probes
                .last()
                .is_some_and(|last| last.received.is_none());
            let linger = if awaits_last_reply { MAX_LINGER } else { LINGER };
            // The other thread may read that reply, so this one must not sleep until the later deadline.
            let left = (stopped_at + linger).checked_duration_since(now);
            return Ok(left.map(|left| left.min(LINGER)));
        }
        if now >= self.due {
            self.send(now);
            // Skip missed ticks, because catching up in a burst would change the measurement.
            self.due = (self.due + self.options.interval).max(now);
        }
        Ok(Some(self.due.saturating_duration_since(now)))
    }

    fn send(&mut self, now: Instant) {
        let number = u64::try_from(self.report.probes.len()).unwrap_or(u64::MAX);
        self.report.probes.push(Probe {
            sent: now - self.began,
            received: None,
        });
        // A failed send (no route, no neighbor) counts as a loss.
        let _ = self.socket.send_to(&number.to_be_bytes(), self.target);
    }

    fn receive(&mut self) -> Result<()> {
        let mut buffer = [0; 512];
        loop {
            let (length, from) = match self.socket.recv_from(&mut buffer) {
                Ok(received) => received,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error).context("a prober cannot receive"),
            };
            let datagram = buffer.get(..length).unwrap_or_default();
            let Some((number, rest)) = datagram.split_first_chunk::<8>() else {
                continue;
            };
            let index = usize::try_from(u64::from_be_bytes(*number)).unwrap_or(usize::MAX);
            let received = clock::now() - self.began;
            match self.report.probes.get_mut(index) {
                Some(probe) if from.ip() == self.target.ip() => match probe.received {
                    None => probe.received = Some(received),
                    Some(_) => {
                        self.report.duplicates += 1;
                        continue;
                    }
                },
                // Not ours.
                _ => continue,
            }
            self.answered.fetch_add(1, Ordering::Relaxed);
            let words = String::from_utf8_lossy(rest);
            let server: VecDeque<&str> = words.trim().split(' ').take(2).collect();
            let name = Vec::from(server).join(" ");
            *self.report.servers.entry(name).or_default() += 1;
        }
    }
}

/// Waits until the socket is readable. `poll` has only millisecond resolution.
fn wait(socket: &UdpSocket, time: Duration) -> Result<()> {
    let mut descriptors = [PollFd::new(socket.as_fd(), PollFlags::POLLIN)];
    match ppoll(&mut descriptors, Some(TimeSpec::from_duration(time)), None) {
        Ok(_) | Err(nix::errno::Errno::EINTR) => Ok(()),
        Err(error) => Err(error).context("a prober cannot wait"),
    }
}

/// Pins this thread and gives it real-time priority, so that the programs under test cannot delay it. If that is not
/// permitted, [`ProbeReport::check_send_rate`] detects any effect.
fn claim_cpu(cpu: &str) {
    let thread = nix::unistd::gettid().to_string();
    let _ = Command::new("taskset").args(["-cp", cpu, &thread]).output();
    claim_real_time_priority();
}

/// Lets this thread run before all ordinary ones, if that is permitted.
pub(crate) fn claim_real_time_priority() {
    let thread = nix::unistd::gettid().to_string();
    let _ = Command::new("chrt")
        .args(["--fifo", "--pid", "1", &thread])
        .output();
}
