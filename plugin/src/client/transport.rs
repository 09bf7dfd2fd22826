//! Builds the HTTP client: TCP or a proxy's tunnel, TLS, and credentials that are renewed when they expire.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::{Request, Uri};
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::legacy::{self, ResponseFuture};
use hyper_util::rt::{TokioExecutor, TokioIo};
use k8s_openapi::jiff::Timestamp;
use kube::client::retry::RetryPolicy;
use kube::client::{Body, ConfigExt};
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use tokio::net::TcpStream;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceBuilder, ServiceExt};

use super::credentials::{self, Credentials};
use super::gcp;
use super::kubeconfig::non_empty;
use super::proxy::{self, Proxy};
use super::resolver::resolve;
use super::settings::Settings;

/// The time limit for connecting, which is divided among the server's addresses.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a direct connection may take before the proxy is tried instead.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens a byte stream to the API server.
type Dialer = BoxCloneSyncService<Uri, MaybeHttpsStream<TokioIo<TcpStream>>, BoxError>;

struct Transport {
    settings: Settings,
    dialer: Dialer,
    /// The TLS settings without a client certificate, which each [`Session`] adds.
    tls: ClientConfig,
}

/// Credentials and the connections that use them. A connection keeps the certificate that it was opened with.
struct Session {
    credentials: Credentials,
    http: legacy::Client<HttpsConnector<Dialer>, Body>,
}

/// Builds the client. Loads the credentials at once, so that `--request-timeout` does not cut a login short.
pub(super) fn client(settings: Settings, proxy: Option<Proxy>) -> Result<kube::Client> {
    let mut config = kube_config(&settings)?;
    let tls = config
        .rustls_client_config()
        .context("cannot use the certificate-authority")?;
    // Set only now, because building the TLS configuration would run the provider's command too.
    config.auth_info.auth_provider = settings.user.gcp().map(gcp::config);
    let gcp = config.auth_layer().ok().context(gcp::FAILED)?;
    let transport = Transport {
        dialer: dialer(&settings, proxy, &tls)?,
        settings,
        tls,
    };
    let state = Arc::new((Mutex::new(transport.open()?), transport));
    let service = ServiceBuilder::new()
        .map_err(gcp::hide_output)
        .layer(config.base_uri_layer())
        .retry(RetryPolicy::server_retry())
        .option_layer(gcp)
        .layer(config.extra_headers_layer().context("cannot impersonate")?)
        .service_fn(move |request: Request<Body>| {
            let (session, transport) = &*state;
            let response = transport.send(&mut session.lock(), request);
            async move { Ok::<_, BoxError>(response?.await?) }
        });
    Ok(kube::Client::new(service, config.default_namespace))
}

/// The settings that kube implements: the base URL, the server's certificate and impersonation.
fn kube_config(settings: &Settings) -> Result<kube::Config> {
    let Settings { cluster, user, .. } = settings;
    let mut config = kube::Config::new(settings.server.clone());
    config.default_namespace.clone_from(&settings.namespace);
    config.accept_invalid_certs = cluster.insecure_skip_tls_verify == Some(true);
    if config.accept_invalid_certs || settings.server.scheme_str() == Some("http") {
        // The system may have no root certificates.
        config.root_cert = Some(Vec::new());
    } else if let Some(pem) = cluster.authority_pem()? {
        let roots =
            credentials::certificates(&pem).context("the certificate-authority is not a PEM certificate")?;
        config.root_cert = Some(roots.iter().map(|root| root.to_vec()).collect());
    }
    config.auth_info.impersonate.clone_from(&user.as_user);
    config.auth_info.impersonate_uid.clone_from(&user.as_uid);
    config.auth_info.impersonate_groups.clone_from(&user.as_groups);
    config
        .auth_info
        .impersonate_user_extra
        .clone_from(&user.as_user_extra);
    Ok(config)
}

/// Connects directly or through the proxy. As in kubectl, an HTTPS proxy is verified with the cluster's certificate
/// authority.
fn dialer(settings: &Settings, proxy: Option<Proxy>, tls: &ClientConfig) -> Result<Dialer> {
    let mut tcp = HttpConnector::new_with_resolver(tower::service_fn(|name: Name| async move {
        let lookup = tokio::task::spawn_blocking(move || resolve(name.as_str()));
        lookup
            .await
            .map_err(io::Error::other)
            .and_then(|found| found.map(Vec::into_iter))
    }));
    tcp.enforce_http(false);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    let direct = Dialer::new(
        tcp.clone()
            .map_response(MaybeHttpsStream::Http)
            .map_err(BoxError::from),
    );
    let Some(proxy) = proxy else {
        return Ok(direct);
    };
    let to_proxy = HttpsConnector::from((tcp, tls.clone()));
    let tunnel = if proxy.is_socks {
        let mut socks = SocksV5::new(proxy.address, to_proxy);
        if let Some((name, password)) = proxy.login {
            socks = socks.with_auth(name, password);
        }
        Dialer::new(socks.map_err(BoxError::from))
    } else {
        let mut connect = Tunnel::new(proxy.address, to_proxy);
        if let Some((name, password)) = proxy.login {
            connect = connect.with_auth(credentials::basic(&name, &password)?);
        }
        Dialer::new(connect.map_err(BoxError::from))
    };
    let server = &settings.server;
    // Both tunnels default to port 443, whatever the scheme.
    let target: Uri = format!("{}:{}", server.host().unwrap_or_default(), proxy::port(server)).parse()?;
    let tunnel = Dialer::new(tunnel.map_request(move |_: Uri| target.clone()));
    Ok(if settings.prefers_direct {
        with_fallback(direct, tunnel)
    } else {
        tunnel
    })
}

fn with_fallback(direct: Dialer, tunnel: Dialer) -> Dialer {
    Dialer::new(tower::service_fn(move |server: Uri| {
        let first: BoxFuture<'static, _> = Box::pin(direct.clone().oneshot(server.clone()));
        let second: BoxFuture<'static, _> = Box::pin(tunnel.clone().oneshot(server));
        async move {
            if let Ok(Ok(stream)) = tokio::time::timeout(DIRECT_TIMEOUT, first).await {
                return Ok(stream);
            }
            second.await
        }
    }))
}

impl Transport {
    fn open(&self) -> Result<Session> {
        let Settings { cluster, user, .. } = &self.settings;
        let credentials = Credentials::load(user, cluster)?;
        let mut tls = self.tls.clone();
        if let Some(certificate) = credentials.certificate.clone() {
            tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certificate));
        }
        let connector = match non_empty(&cluster.tls_server_name) {
            None => HttpsConnector::from((self.dialer.clone(), tls)),
            Some(name) => {
                let parsed = ServerName::try_from(name.to_owned());
                let parsed = parsed.with_context(|| format!("cannot use the tls-server-name {name:?}"))?;
                HttpsConnector::new(
                    self.dialer.clone(),
                    tls,
                    false,
                    Arc::new(FixedServerNameResolver::new(parsed)),
                )
            }
        };
        let http = legacy::Client::builder(TokioExecutor::new()).build(connector);
        Ok(Session { credentials, http })
    }

    /// Sends a request, after renewing expired credentials. Blocks while a credential plugin runs, since no request
    /// can succeed until the plugin is done.
    fn send(&self, session: &mut Session, mut request: Request<Body>) -> Result<ResponseFuture> {
        if session
            .credentials
            .expiry
            .is_some_and(|at| at <= Timestamp::now())
        {
            *session = self.open()?;
        }
        if let Some(value) = &session.credentials.authorization {
            request.headers_mut().insert(AUTHORIZATION, value.clone());
        }
        Ok(session.http.request(request))
    }
}
