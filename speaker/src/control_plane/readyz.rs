//! Polls `/readyz` of the local API server, and notes which VIPs its certificate lacks.
//!
//! Like a kubelet's probe, it accepts any certificate. The token that it may send has no permissions.
//!
//! A *refusal* is a 401 or 403. For example, a server with `--anonymous-auth=false` refuses the first request, so
//! the checker repeats it with the token, and starts with the token from then on. Without a token the checker is
//! *locked out*, and infers the server's health from its answering at all and from the local etcd member.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{AUTHORIZATION, HOST};
use hyper::{Request, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use kube::client::ConfigExt as _;
use rustls::client::{Resumption, verify_server_name};
use rustls::server::ParsedCertificate;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;

use super::policy::Check;

/// The time between polls. When the API server's port closes, a client's SYN is dropped. The interval is short enough
/// for the VIP to move before the client retransmits that SYN.
const INTERVAL: Duration = Duration::from_millis(250);

/// The timeout of a poll. It outlasts the API server's two etcd checks of 2 s each, because a new request would
/// only get the previous result of a check that is still pending.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Requests per connection. A new connection shows a renewed certificate.
const REQUESTS_PER_CONNECTION: u32 = 120;

/// Requests per connection while the server listens on only one address.
const REQUESTS_UNTIL_RECHECK: u32 = 8;

/// The size limit of a response. A failing `/readyz` lists every check, in about 2 kB.
const MAX_BODY: usize = 64 * 1024;

/// How long a server that has never been ready may refuse the check because its authorizer is still starting.
const STARTUP: Duration = Duration::from_secs(60);

/// Where kubeadm, k3s and RKE2 serve etcd's `/health` without credentials.
const ETCD: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 2381);
const ETCD_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of one poll.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) check: Check,
    pub(super) error: Option<String>,
    /// The server's refusal, if the checker is locked out and has only inferred `check`.
    pub(super) unverified: Option<String>,
    /// Set if the poll opened a connection.
    pub(super) server: Option<Server>,
}

/// What a new connection shows about the API server.
#[derive(Debug, Default)]
pub(super) struct Server {
    pub(super) missing_from_certificate: Vec<IpAddr>,
    /// The node's addresses on which it does not listen.
    pub(super) refusing: Vec<IpAddr>,
}

pub(super) struct Checker {
    tls: TlsConnector,
    vips: Vec<IpAddr>,
    token_file: PathBuf,
    connection: Option<Connection>,
    /// What a connection that was opened during the current poll has shown.
    server: Option<Server>,
    /// Whether the last request that was not refused had the token.
    needs_token: bool,
    /// The end of the `STARTUP` period. A server that still refuses every request then has locked the checker
    /// out. `None` once `/readyz` has succeeded, which proves that the checker has access.
    starting_until: Option<Instant>,
    /// Whether a local etcd member has ever been healthy. Until then, a failed connection may only mean that this
    /// node runs no etcd.
    has_seen_etcd: bool,
}

struct Connection {
    server: SocketAddr,
    sender: SendRequest<Empty<Bytes>>,
    requests_left: u32,
}

type Answer = (StatusCode, Bytes);

impl Checker {
    pub(super) fn new(vips: Vec<IpAddr>, token_file: PathBuf) -> anyhow::Result<Self> {
        let _already_installed = rustls::crypto::ring::default_provider().install_default();
        let mut config = kube::Config::new(Uri::default());
        config.root_cert = Some(Vec::new());
        config.accept_invalid_certs = true;
        let mut tls = config.rustls_client_config().context("configuring TLS")?;
        tls.resumption = Resumption::disabled();
        Ok(Self {
            tls: Arc::new(tls).into(),
            vips,
            token_file,
            connection: None,
            server: None,
            needs_token: false,
            starting_until: Some(Instant::now() + STARTUP),
            has_seen_etcd: false,
        })
    }

    /// Polls the server at its latest addresses, once there are any.
    pub(super) fn follow(self, addresses: watch::Receiver<Vec<SocketAddr>>) -> BoxStream<'static, Outcome> {
        stream::unfold((self, addresses, Duration::ZERO), |state| async move {
            let (mut checker, mut addresses, pause) = state;
            sleep(pause).await;
            let current = addresses.wait_for(|all| !all.is_empty()).await.ok()?.clone();
            let outcome = checker.poll(&current).await;
            Some((outcome, (checker, addresses, INTERVAL)))
        })
        .boxed()
    }

    async fn poll(&mut self, addresses: &[SocketAddr]) -> Outcome {
        // The kubelet replaces the token every hour.
        let token = std::fs::read_to_string(&self.token_file).ok();
        let mut unverified = None;
        let (check, error) =
            match timeout(TIMEOUT, self.ask(addresses, token.as_deref().map(str::trim))).await {
                Ok(Ok((status, _))) if self.is_locked_out(status, token.is_some()) => {
                    unverified = Some(format!("/readyz: {status}"));
                    self.check_etcd().await
                }
                Ok(Ok((status, body))) => judge(status, &String::from_utf8_lossy(&body)),
                Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    (Check::Gone, error.to_string())
                }
                Ok(Err(error)) => (Check::Failed, error.to_string()),
                Err(_) => (Check::Failed, format!("no answer within {TIMEOUT:?}")),
            };
        if check == Check::Ready && unverified.is_none() {
            self.starting_until = None;
        }
        let server = self
            .connection
            .as_ref()
            .map(|connection| connection.server)
            .or(addresses.first().copied());
        let error = if check == Check::Ready {
            None
        } else {
            server.map(|server| format!("https://{server}/readyz: {error}"))
        };
        Outcome {
            check,
            error,
            unverified,
            server: self.server.take(),
        }
    }

    /// Whether the response means that the checker lacks access, rather than that the server is unhealthy.
    fn is_locked_out(&self, status: StatusCode, has_token: bool) -> bool {
        if status == StatusCode::UNAUTHORIZED && !has_token {
            return true;
        }
        let Some(starting_until) = self.starting_until else {
            // The checker has had access before, so a refusal is a fault of the server.
            return false;
        };
        // A starting server also refuses valid requests.
        let has_started = starting_until <= Instant::now();
        is_refusal(status) && has_started
    }

    /// Requests `/readyz` with or without the token, whichever worked last. After a refusal, tries the other way.
    async fn ask(&mut self, addresses: &[SocketAddr], token: Option<&str>) -> io::Result<Answer> {
        let first_token = if self.needs_token { token } else { None };
        let (status, body) = self.get(addresses, first_token).await?;
        if !is_refusal(status) || token.is_none() {
            return Ok((status, body));
        }
        let second_token = if self.needs_token { None } else { token };
        let (status, body) = self.get(addresses, second_token).await?;
        if !is_refusal(status) {
            self.needs_token = second_token.is_some();
        }
        Ok((status, body))
    }

    /// Uses the open connection, or a new one if that fails.
    async fn get(&mut self, addresses: &[SocketAddr], token: Option<&str>) -> io::Result<Answer> {
        let reusable = self
            .connection
            .take()
            .filter(|open| addresses.contains(&open.server) && open.requests_left > 0);
        if let Some(mut open) = reusable
            && let Ok(answer) = open.get("/readyz", token).await
        {
            self.connection = Some(open);
            return Ok(answer);
        }
        let mut new = self.connect(addresses).await?;
        let answer = new.get("/readyz", token).await?;
        self.connection = Some(new);
        Ok(answer)
    }

    /// Connects to every address to learn which are closed, and keeps the first connection that succeeds.
    async fn connect(&mut self, addresses: &[SocketAddr]) -> io::Result<Connection> {
        let mut server = Server::default();
        let mut result = Err(io::ErrorKind::ConnectionRefused.into());
        for &address in addresses {
            match self.connect_to(address, &mut server).await {
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    server.refusing.push(address.ip());
                }
                other => result = result.or(other),
            }
        }
        let mut connection = result?;
        if !server.refusing.is_empty() {
            // The server may have opened its port between the attempts.
            connection.requests_left = REQUESTS_UNTIL_RECHECK;
        }
        self.server = Some(server);
        Ok(connection)
    }

    async fn connect_to(&self, address: SocketAddr, server: &mut Server) -> io::Result<Connection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let stream = self.tls.connect(address.ip().into(), stream).await?;
        let (_, session) = stream.get_ref();
        let certificate = session.peer_certificates().and_then(<[_]>::first);
        if let Some(Ok(certificate)) = certificate.map(ParsedCertificate::try_from) {
            let is_missing = |vip: &IpAddr| verify_server_name(&certificate, &(*vip).into()).is_err();
            server.missing_from_certificate = self.vips.iter().copied().filter(is_missing).collect();
        }
        Connection::open(address, Box::new(stream)).await
    }

    /// The substitute check while locked out: the server counts as ready unless the node has an unhealthy etcd
    /// member.
    async fn check_etcd(&mut self) -> (Check, String) {
        let request = async {
            let stream = TcpStream::connect(ETCD).await?;
            Connection::open(ETCD, Box::new(stream))
                .await?
                .get("/health", None)
                .await
        };
        let problem = match timeout(ETCD_TIMEOUT, request).await {
            Ok(Ok((StatusCode::OK, _))) => {
                self.has_seen_etcd = true;
                None
            }
            Ok(Ok((status, _))) => status.is_server_error().then(|| status.to_string()),
            Ok(Err(error)) => self.has_seen_etcd.then(|| error.to_string()),
            Err(_) => Some(format!("no answer within {ETCD_TIMEOUT:?}")),
        };
        match problem {
            None => (Check::Ready, String::new()),
            Some(problem) => (Check::Failed, format!("refused; http://{ETCD}/health: {problem}")),
        }
    }
}

/// Lets TCP and TLS share one copy of the HTTP client's code.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

impl Connection {
    async fn open(server: SocketAddr, stream: Box<dyn Stream>) -> io::Result<Self> {
        let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        // Ends when the sender is dropped.
        tokio::spawn(connection);
        Ok(Self {
            server,
            sender,
            requests_left: REQUESTS_PER_CONNECTION,
        })
    }

    async fn get(&mut self, path: &str, token: Option<&str>) -> io::Result<Answer> {
        self.requests_left -= 1;
        let mut request = Request::get(path).header(HOST, self.server.to_string());
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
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

fn is_refusal(status: StatusCode) -> bool {
    matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
}

/// Interprets a response of `/readyz`. Returns the result, and a message with the status and the failed checks.
fn judge(status: StatusCode, body: &str) -> (Check, String) {
    // A failed check is a line such as "[-]etcd failed: reason withheld".
    let failed = body
        .lines()
        .filter_map(|line| line.strip_prefix("[-]")?.split(' ').next());
    let failed: Vec<_> = failed.collect();
    let check = match status {
        StatusCode::OK => Check::Ready,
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
            (401, "{}", Check::Failed),
            (403, "{}", Check::Failed),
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

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_a_failure_unless_the_check_cannot_work() {
        let mut checker = Checker::new(Vec::new(), PathBuf::new()).unwrap();
        let locked_out = |checker: &Checker| {
            [(401, false), (401, true), (403, false), (500, false)]
                .map(|(status, has_token)| checker.is_locked_out(status.try_into().unwrap(), has_token))
        };
        assert_eq!(locked_out(&checker), [true, false, false, false]);
        sleep(STARTUP).await;
        assert_eq!(locked_out(&checker), [true, true, true, false]);
        checker.starting_until = None;
        assert_eq!(locked_out(&checker), [true, false, false, false]);
    }

    #[tokio::test]
    async fn a_closed_port_means_that_the_server_is_gone() {
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let outcome = Checker::new(Vec::new(), PathBuf::new())
            .unwrap()
            .poll(&[closed.local_addr().unwrap()])
            .await;
        assert_eq!(outcome.check, Check::Gone, "{outcome:?}");
    }
}
