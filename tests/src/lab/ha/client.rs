//! An API client that opens a new TCP and TLS connection for every request, and never retries.

use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::control_plane::API_SERVER_PORT;
use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::report::{Mark, Outcome, Report};
use crate::lab::home::Home;
use crate::lab::netns::Netns;
use crate::lab::traffic::{Log, Rate, Traffic};
use crate::lab::{as_soon_as, clock};
use crate::timeouts::RECONCILE;

/// The default time between the starts of two requests.
const INTERVAL: Duration = Duration::from_millis(20);

/// The timeout for connecting and for each read. It allows for retransmitted SYNs.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Without a resource version, the API server reads an object from an etcd quorum rather than from its cache.
const QUORUM_READ: &str = "/api/v1/namespaces/default";

/// The number of successes that count as steady service.
const STEADY: usize = 5;

pub(super) type Stream = StreamOwned<ClientConnection, TcpStream>;

/// An admin client in one namespace. It verifies that the server's certificate lists the address.
#[derive(Clone, Debug)]
pub struct ApiClient {
    pub(super) netns: Netns,
    tls: Arc<ClientConfig>,
    port: u16,
    interval: Duration,
}

/// A client that starts requests at a fixed interval, whether or not earlier ones have finished. Dropping it stops it.
#[derive(Debug)]
pub struct Requests {
    traffic: Traffic,
    log: Log<Outcome>,
}

impl ApiClient {
    pub(super) fn new(home: &Home, netns: &Netns) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(home.pki("ca.crt"))?)?;
        let provider = CryptoProvider {
            // ring has assembly for this group, so it is fast even in an unoptimized build.
            kx_groups: vec![ring::kx_group::SECP256R1],
            ..ring::default_provider()
        };
        let mut tls = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(
                vec![CertificateDer::from_pem_file(home.pki("admin.crt"))?],
                PrivateKeyDer::from_pem_file(home.pki("admin.key"))?,
            )?;
        tls.resumption = Resumption::disabled();
        Ok(Self {
            netns: netns.clone(),
            tls: Arc::new(tls),
            port: API_SERVER_PORT,
            interval: INTERVAL,
        })
    }

    /// Uses another port than the API server's.
    #[must_use]
    pub fn with_port(self, port: u16) -> Self {
        Self { port, ..self }
    }

    /// Sets the time between two [continuous requests](ApiClient::start).
    #[must_use]
    pub fn with_interval(self, interval: Duration) -> Self {
        Self { interval, ..self }
    }

    /// Makes one request that needs an etcd quorum.
    pub async fn read(&self, address: IpAddr) -> Result<()> {
        self.get(address, QUORUM_READ).await
    }

    /// Makes one request, which must return status 200.
    pub async fn get(&self, address: IpAddr, path: &'static str) -> Result<()> {
        let client = self.clone();
        let request = move || client.netns.run(|| Ok(client.request(address, path)));
        let outcome = tokio::task::spawn_blocking(request).await??;
        ensure!(outcome == Outcome::Served, "GET {path} from {address}: {outcome}");
        Ok(())
    }

    /// Starts making [such requests](ApiClient::read) continuously, and waits until they are served.
    pub async fn start(&self, address: IpAddr) -> Result<Requests> {
        let (log, client) = (Log::default(), self.clone());
        let read = move |_| client.request(address, QUORUM_READ);
        let traffic = Traffic::at_rate_blocking(&self.netns, Rate::every(self.interval), &log, read);
        let requests = Requests { traffic, log };
        requests.wait_steady().await?;
        Ok(requests)
    }

    /// Blocks, and uses the namespace of the calling thread.
    fn request(&self, address: IpAddr, path: &str) -> Outcome {
        match self.connect(address, TIMEOUT) {
            Err(error) => Outcome::NotConnected(error.to_string()),
            Ok(stream) => match exchange(stream, path) {
                Ok(status) if status.contains(" 200 ") => Outcome::Served,
                Ok(status) if status.is_empty() => Outcome::Declined("no response".to_owned()),
                Ok(status) => Outcome::Declined(status),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    Outcome::Broken("timeout".to_owned())
                }
                Err(error) => Outcome::Broken(error.to_string()),
            },
        }
    }

    /// Opens a TCP connection in the namespace of the calling thread. The first write starts the TLS handshake.
    pub(super) fn connect(&self, address: IpAddr, read_timeout: Duration) -> io::Result<Stream> {
        let stream = TcpStream::connect_timeout(&SocketAddr::new(address, self.port), TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(read_timeout))?;
        let tls = ClientConnection::new(Arc::clone(&self.tls), address.into()).map_err(io::Error::other)?;
        Ok(StreamOwned::new(tls, stream))
    }
}

/// Reads the whole response and returns its status line.
fn exchange(mut stream: Stream, path: &str) -> io::Result<String> {
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response.lines().next().unwrap_or_default().to_owned())
}

impl Requests {
    /// Waits for the first success of a request that started after the mark, and returns the time since the mark.
    pub async fn gap(&self, mark: Mark) -> Result<Duration> {
        as_soon_as(RECONCILE, "a request succeeds", async || {
            mark.gap(&self.log.attempts()).context("none did")
        })
        .await
    }

    /// Waits until several requests that start from now on are served.
    pub async fn wait_steady(&self) -> Result<()> {
        let now = clock::now();
        as_soon_as(RECONCILE, "requests succeed", async || {
            let requests = self.log.attempts();
            let served = requests.iter().filter(|request| request.is_served_since(now));
            let last = requests.iter().rev().find_map(|request| request.outcome.as_ref());
            ensure!(served.count() >= STEADY, "the last outcome was {last:?}");
            Ok(())
        })
        .await
    }

    /// Waits for the requests in flight, and reports all that ended after the mark.
    pub async fn stop(self, mark: Mark) -> Result<Report> {
        tokio::task::spawn_blocking(move || self.traffic.finish()).await??;
        let requests = self.log.attempts().clone();
        Ok(Report::new(mark, requests))
    }
}
