//! Polls `/readyz` of the local API server, and notes which VIPs its certificate lacks.
//!
//! Like a kubelet's probe, it sends no credentials and accepts any certificate.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::HOST;
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use kube::client::ConfigExt as _;
use rustls::client::{Resumption, verify_server_name};
use rustls::server::ParsedCertificate;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use super::health::Check;

/// Short enough for a move to finish before a client retransmits the first SYN that the closed port dropped.
const INTERVAL: Duration = Duration::from_millis(250);

/// Outlasts the API server's two etcd checks of 2 s each. While one is pending, a new request would get its last result.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Requests per connection. A new connection shows a renewed certificate.
const REQUESTS: u32 = 120;

/// A failing `/readyz` lists every check, in about 2 kB.
const MAX_BODY: usize = 64 * 1024;

/// The result of one poll.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) check: Check,
    pub(super) error: Option<String>,
    /// Set if the poll opened a connection.
    pub(super) missing_from_certificate: Option<Vec<IpAddr>>,
}

pub(super) struct Checker {
    tls: TlsConnector,
    vips: Vec<IpAddr>,
    connection: Option<Connection>,
    missing_from_certificate: Option<Vec<IpAddr>>,
}

struct Connection {
    server: SocketAddr,
    sender: SendRequest<Empty<Bytes>>,
    requests: u32,
}

impl Checker {
    pub(super) fn new(vips: Vec<IpAddr>) -> anyhow::Result<Self> {
        let _already_installed = rustls::crypto::ring::default_provider().install_default();
        let mut config = kube::Config::new(Uri::default());
        (config.root_cert, config.accept_invalid_certs) = (Some(Vec::new()), true);
        let mut tls = config.rustls_client_config().context("configuring TLS")?;
        tls.resumption = Resumption::disabled();
        Ok(Self {
            tls: Arc::new(tls).into(),
            vips,
            connection: None,
            missing_from_certificate: None,
        })
    }

    /// Polls the server at the latest address, once there is one.
    pub(super) fn follow(self, server: watch::Receiver<Option<SocketAddr>>) -> BoxStream<'static, Outcome> {
        let next = |(mut checker, mut server, pause): (Self, watch::Receiver<Option<SocketAddr>>, _)| async move {
            sleep(pause).await;
            let address = (*server.wait_for(Option::is_some).await.ok()?)?;
            Some((checker.poll(address).await, (checker, server, INTERVAL)))
        };
        stream::unfold((self, server, Duration::ZERO), next).boxed()
    }

    async fn poll(&mut self, server: SocketAddr) -> Outcome {
        let (check, error) = match timeout(TIMEOUT, self.get(server)).await {
            Ok(Ok((status, body))) => judge(status, &String::from_utf8_lossy(&body)),
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                (Check::Gone, error.to_string())
            }
            Ok(Err(error)) => (Check::Failed, error.to_string()),
            Err(_) => (Check::Failed, format!("no answer within {TIMEOUT:?}")),
        };
        Outcome {
            check,
            error: (check != Check::Ready).then(|| format!("https://{server}/readyz: {error}")),
            missing_from_certificate: self.missing_from_certificate.take(),
        }
    }

    /// Uses the open connection, or a new one if that fails.
    async fn get(&mut self, server: SocketAddr) -> io::Result<(StatusCode, Bytes)> {
        let open = self.connection.take();
        if let Some(mut open) = open.filter(|open| open.server == server && open.requests < REQUESTS)
            && let Ok(answer) = open.get().await
        {
            self.connection = Some(open);
            return Ok(answer);
        }
        let mut new = self.connect(server).await?;
        let answer = new.get().await?;
        self.connection = Some(new);
        Ok(answer)
    }

    async fn connect(&mut self, server: SocketAddr) -> io::Result<Connection> {
        let stream = TcpStream::connect(server).await?;
        stream.set_nodelay(true)?;
        let stream = self.tls.connect(server.ip().into(), stream).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        if let Some(Ok(certificate)) = certificate.map(ParsedCertificate::try_from) {
            let is_missing = |vip: &IpAddr| verify_server_name(&certificate, &(*vip).into()).is_err();
            self.missing_from_certificate = Some(self.vips.iter().copied().filter(is_missing).collect());
        }
        let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        // Ends when the sender is dropped.
        tokio::spawn(connection);
        Ok(Connection {
            server,
            sender,
            requests: 0,
        })
    }
}

impl Connection {
    async fn get(&mut self) -> io::Result<(StatusCode, Bytes)> {
        self.requests += 1;
        let request = Request::get("/readyz").header(HOST, self.server.to_string());
        let request = request.body(Empty::new()).map_err(io::Error::other)?;
        self.sender.ready().await.map_err(io::Error::other)?;
        let answer = self
            .sender
            .send_request(request)
            .await
            .map_err(io::Error::other)?;
        let status = answer.status();
        let body = Limited::new(answer.into_body(), MAX_BODY).collect().await;
        Ok((status, body.map_err(io::Error::other)?.to_bytes()))
    }
}

/// Returns the result, and the status with the names of the failed checks.
fn judge(status: StatusCode, body: &str) -> (Check, String) {
    let failed = body
        .lines()
        .filter_map(|line| line.strip_prefix("[-]")?.split(' ').next());
    let failed: Vec<_> = failed.collect();
    let check = match status {
        // Without anonymous access, as on k3s, RKE2 and Talos, a prompt refusal is the only sign of health.
        StatusCode::OK | StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Check::Ready,
        _ if failed.contains(&"shutdown") => Check::Gone,
        _ => Check::Failed,
    };
    match failed.as_slice() {
        [] => (check, status.to_string()),
        names => (check, format!("{status}; failing: {}", names.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    #[test]
    fn judges_by_status_and_failed_checks() {
        let etcd = "[+]ping ok\n[-]etcd failed: reason withheld\n[+]shutdown ok\nreadyz check failed\n";
        for (status, body, expected) in [
            (200, "ok", Check::Ready),
            (401, "{}", Check::Ready),
            (403, "{}", Check::Ready),
            (503, "starting", Check::Failed),
            (500, etcd, Check::Failed),
            (
                500,
                "[+]etcd ok\n[-]shutdown failed: reason withheld\n",
                Check::Gone,
            ),
        ] {
            assert_eq!(
                judge(StatusCode::from_u16(status).unwrap(), body).0,
                expected,
                "{body}"
            );
        }
        let (_, error) = judge(StatusCode::INTERNAL_SERVER_ERROR, etcd);
        assert_eq!(error, "500 Internal Server Error; failing: etcd");
    }

    #[tokio::test]
    async fn a_closed_port_means_that_the_server_is_gone() {
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let outcome = Checker::new(Vec::new())
            .unwrap()
            .poll(closed.local_addr().unwrap())
            .await;
        assert_eq!(outcome.check, Check::Gone, "{outcome:?}");
    }
}
