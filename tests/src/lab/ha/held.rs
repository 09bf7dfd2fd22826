//! A long-lived TLS connection to the API server, like that of a kubelet.

use std::io::{self, Read as _, Write as _};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::client::{ApiClient, Stream};
use crate::lab::as_soon_as;
use crate::lab::traffic::{Log, Traffic};
use crate::timeouts::REACTION;

/// The pause between two requests.
const INTERVAL: Duration = Duration::from_millis(500);

/// One connection with a request every 500 ms. The requests do not need etcd. Dropping it closes it.
#[derive(Debug)]
pub struct HeldConnection {
    name: String,
    log: Log<Result<(), Arc<io::Error>>>,
    _traffic: Traffic,
}

impl HeldConnection {
    /// Connects without waiting.
    pub fn open(client: &ApiClient, address: IpAddr) -> Self {
        let (log, own, mut open) = (Log::default(), client.clone(), None);
        let exchange = async move || {
            let stream = open.take().map_or_else(|| own.connect(address, REACTION), Ok);
            let result = stream.and_then(|stream| ping(open.insert(stream)));
            let pause = result.is_ok().then_some(INTERVAL);
            (result.map_err(Arc::new), pause)
        };
        Self {
            name: format!("the connection from {} to {address}", client.netns.name()),
            _traffic: Traffic::in_turn(&client.netns, [(Duration::ZERO, log.clone(), exchange)]),
            log,
        }
    }

    /// Waits until a request that starts after `since` is served. Fails if the connection breaks first.
    pub async fn wait_served(&self, since: Instant) -> Result<()> {
        as_soon_as(REACTION, &format!("{} is served", self.name), async || {
            let is_decided =
                self.log.last_start(Result::is_ok) >= Some(since) || self.log.failure().is_some();
            is_decided.then_some(()).context("it hangs")
        })
        .await?;
        match self.log.failure() {
            Some((at, error)) => bail!("{} broke {:.1?} ago: {error}", self.name, at.elapsed()),
            None => Ok(()),
        }
    }

    /// Waits until the connection is reset, which must be within `limit` of `since`. Returns how long it took.
    pub async fn wait_reset(&self, since: Instant, limit: Duration) -> Result<Duration> {
        let (at, error) = as_soon_as(REACTION, &format!("{} is reset", self.name), async || {
            self.log.failure().context("it is open")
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
    // The stream's own `write` discards socket errors, so a reset between two requests would show as EPIPE.
    let request = b"GET /livez/ping HTTP/1.1\r\nHost: kubernetes\r\n\r\n";
    stream.conn.writer().write_all(request)?;
    stream.flush()?;
    let (mut response, mut buffer) = (Vec::new(), [0; 1024]);
    while !response.ends_with(b"\r\n\r\nok") {
        match stream.read(&mut buffer)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            length => response.extend(buffer.iter().take(length)),
        }
    }
    Ok(())
}
