//! A long-lived TLS connection to the API server, like that of a kubelet.

use std::io::{self, Read as _, Write as _};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;

use super::client::{ApiClient, Stream};
use crate::lab::{as_soon_as, clock};
use crate::timeouts::REACTION;

/// The pause between two requests.
const INTERVAL: Duration = Duration::from_millis(500);

/// One connection with a request every 500 ms. The requests do not need etcd. Dropping it closes it.
#[derive(Debug)]
pub struct HeldConnection {
    name: String,
    progress: Arc<Mutex<Progress>>,
    _running: Sender<()>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The start of the last request that was served.
    served: Option<Instant>,
    broken: Option<(Instant, io::Error)>,
}

impl HeldConnection {
    /// Connects without waiting.
    pub fn open(client: &ApiClient, address: IpAddr) -> Self {
        let (running, stopped) = mpsc::channel();
        let progress = Arc::new(Mutex::new(Progress::default()));
        let (own, shared) = (client.clone(), Arc::clone(&progress));
        client.netns.start_thread(move || {
            let held = own.connect(address).and_then(|mut stream| {
                stream.sock.set_read_timeout(Some(REACTION))?;
                loop {
                    let start = clock::now();
                    ping(&mut stream)?;
                    shared.lock().served = Some(start);
                    if stopped.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout) {
                        return Ok(());
                    }
                }
            });
            shared.lock().broken = held.err().map(|error| (clock::now(), error));
            Ok(())
        });
        Self {
            name: format!("the connection from {} to {address}", client.netns.name()),
            progress,
            _running: running,
        }
    }

    /// Waits until a request that starts after `since` is served. Fails if the connection breaks first.
    pub async fn wait_served(&self, since: Instant) -> Result<()> {
        as_soon_as(REACTION, &format!("{} is served", self.name), async || {
            let progress = self.progress.lock();
            let is_decided = progress.served >= Some(since) || progress.broken.is_some();
            is_decided.then_some(()).context("it hangs")
        })
        .await?;
        match &self.progress.lock().broken {
            Some((at, error)) => bail!("{} broke {:.1?} ago: {error}", self.name, at.elapsed()),
            None => Ok(()),
        }
    }

    /// Waits until the connection is reset, which must be within `limit` of `since`. Returns how long it took.
    pub async fn wait_reset(&self, since: Instant, limit: Duration) -> Result<Duration> {
        let (at, error) = as_soon_as(REACTION, &format!("{} is reset", self.name), async || {
            self.progress.lock().broken.take().context("it is open")
        })
        .await?;
        let after = at.checked_duration_since(since);
        ensure!(
            error.kind() == io::ErrorKind::ConnectionReset && after.is_some_and(|after| after <= limit),
            "{} should be reset within {limit:?}, but broke after {after:.1?}: {error}",
            self.name
        );
        Ok(at - since)
    }
}

fn ping(stream: &mut Stream) -> io::Result<()> {
    stream.write_all(b"GET /livez/ping HTTP/1.1\r\nHost: kubernetes\r\n\r\n")?;
    let (mut response, mut buffer) = (Vec::new(), [0; 1024]);
    while !response.ends_with(b"\r\n\r\nok") {
        match stream.read(&mut buffer)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            length => response.extend(buffer.iter().take(length)),
        }
    }
    Ok(())
}
