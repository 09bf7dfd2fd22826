//! The admin HTTP server: `/livez`, `/readyz`, `/metrics` and `/debug/state`.
//!
//! It is read-only and binds to loopback by default.

use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{ALLOW, CONNECTION, CONTENT_TYPE};
use hyper::http::HeaderValue;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use prometheus_client::registry::Registry;
use serde_json::Value;
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::debug;

use crate::readiness::Readiness;

/// Maximum concurrent connections, ample for probes, scrapers and operators. Others wait, which bounds memory
/// during a flood.
const MAX_CONNECTIONS: usize = 32;

/// Time allowed for the request headers. The whole connection gets twice as long.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Time allowed for collecting `/debug/state` before responding with 503.
const STATE_TIMEOUT: Duration = Duration::from_secs(5);

/// Requests a snapshot from the task that owns the state.
pub type StateSource = Arc<dyn Fn() -> BoxFuture<'static, Value> + Send + Sync>;

/// The data behind the routes. Clones share it.
#[derive(Clone)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Pages {
    /// Enables `/livez` and `/readyz`.
    pub readiness: Option<Readiness>,
    /// For `/metrics`.
    pub registry: Arc<Registry>,
    /// Enables `/debug/state`.
    pub state: Option<StateSource>,
}

/// The listening socket could not be bound.
#[derive(Debug, Error)]
#[error(
    "cannot listen on {address}: {source}; stop the process that uses the port, or choose another address with {flag}"
)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct BindError {
    /// The requested address.
    pub address: SocketAddr,
    /// The flag that sets the address.
    pub flag: &'static str,
    /// The operating system's error.
    pub source: io::Error,
}

/// Binds the listener. `[::]` is dual-stack, and falls back to `0.0.0.0` if the kernel has no IPv6.
///
/// # Errors
/// If the address is unavailable. The error names the address and `flag`.
pub async fn bind(address: SocketAddr, flag: &'static str) -> Result<TcpListener, BindError> {
    bind_with(TcpListener::bind, address, flag).await
}

async fn bind_with<F>(
    open: impl Fn(SocketAddr) -> F,
    address: SocketAddr,
    flag: &'static str,
) -> Result<TcpListener, BindError>
where
    F: Future<Output = io::Result<TcpListener>>,
{
    let opened = match open(address).await {
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && error.kind() != io::ErrorKind::AddrInUse => {
            open((Ipv4Addr::UNSPECIFIED, address.port()).into()).await
        }
        opened => opened,
    };
    opened.map_err(|source| BindError {
        address,
        flag,
        source,
    })
}

/// Serves requests until dropped, which closes all connections.
///
/// # Errors
/// Never. The return type is that of a supervised task.
pub async fn serve(listener: TcpListener, pages: Pages) -> anyhow::Result<()> {
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let mut tasks = tokio::task::JoinSet::new();
    loop {
        let permit = Arc::clone(&connections).acquire_owned().await?;
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            // Transient: out of file descriptors, or the client has already disconnected.
            Err(error) => {
                debug!(error = %error, "Failed to accept admin connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        // Reap the tasks of closed connections.
        while tasks.try_join_next().is_some() {}
        let pages = pages.clone();
        tasks.spawn(async move {
            let service = service_fn(move |request| respond(pages.clone(), request));
            let connection = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEADER_TIMEOUT)
                .serve_connection(TokioIo::new(stream), service);
            // Disconnects and timeouts affect only this client.
            let mut connection = pin!(connection);
            if timeout(HEADER_TIMEOUT, &mut connection).await.is_err() {
                connection.as_mut().graceful_shutdown();
                let _ = timeout(HEADER_TIMEOUT, connection).await;
            }
            drop(permit);
        });
    }
}

/// Answers one request. Connections are limited, so the connection is then closed unless the client explicitly asks
/// for keep-alive, as the speaker's frequent health checks do.
async fn respond(pages: Pages, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let stays_open = request
        .headers()
        .get(CONNECTION)
        .is_some_and(|value| value == "keep-alive");
    let mut response = route(pages, request).await;
    if !stays_open {
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response)
}

async fn route(pages: Pages, request: Request<Incoming>) -> Response<Full<Bytes>> {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "only GET\n".to_owned());
        response
            .headers_mut()
            .insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return response;
    }
    let readiness = pages.readiness.as_ref();
    let page = match request.uri().path() {
        "/livez" => readiness.map(|_| text(StatusCode::OK, "ok\n".to_owned())),
        "/readyz" => readiness.map(|readiness| ready(readiness, request.uri().query())),
        "/metrics" => Some(metrics(&pages.registry)),
        "/debug/state" => match &pages.state {
            Some(source) => Some(state(source).await),
            None => None,
        },
        _ => None,
    };
    page.unwrap_or_else(|| not_found(&pages))
}

/// The response to `/readyz`. As in kube-apiserver, `?exclude=NAME` ignores one prerequisite.
fn ready(readiness: &Readiness, query: Option<&str>) -> Response<Full<Bytes>> {
    let excluded = query.and_then(|query| query.strip_prefix("exclude="));
    let status = if readiness.is_ready_except(excluded) {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    text(status, readiness.report())
}

fn metrics(registry: &Registry) -> Response<Full<Bytes>> {
    let mut body = String::new();
    if prometheus_client::encoding::text::encode(&mut body, registry).is_err() {
        return text(
            StatusCode::INTERNAL_SERVER_ERROR,
            "failed to encode metrics\n".to_owned(),
        );
    }
    with_type(
        StatusCode::OK,
        body,
        "application/openmetrics-text; version=1.0.0; charset=utf-8",
    )
}

async fn state(source: &StateSource) -> Response<Full<Bytes>> {
    match timeout(STATE_TIMEOUT, source()).await {
        Ok(value) => with_type(StatusCode::OK, format!("{value:#}\n"), "application/json"),
        Err(_) => text(
            StatusCode::SERVICE_UNAVAILABLE,
            "timed out collecting state\n".to_owned(),
        ),
    }
}

fn not_found(pages: &Pages) -> Response<Full<Bytes>> {
    let probes = if pages.readiness.is_some() {
        "/livez /readyz "
    } else {
        ""
    };
    let state = if pages.state.is_some() {
        " /debug/state"
    } else {
        ""
    };
    text(StatusCode::NOT_FOUND, format!("pages: {probes}/metrics{state}\n"))
}

fn text(status: StatusCode, body: String) -> Response<Full<Bytes>> {
    with_type(status, body, "text/plain; charset=utf-8")
}

fn with_type(status: StatusCode, body: String, content_type: &'static str) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    async fn mk_server(pages: Pages) -> SocketAddr {
        let listener = bind((Ipv4Addr::LOCALHOST, 0).into(), "--admin-bind")
            .await
            .expect("a free port");
        let address = listener.local_addr().expect("a bound address");
        tokio::spawn(serve(listener, pages));
        address
    }

    async fn send(address: SocketAddr, request: &str) -> String {
        let mut stream = TcpStream::connect(address).await.expect("a connection");
        stream
            .write_all(request.as_bytes())
            .await
            .expect("a sent request");
        let mut response = String::new();
        stream.read_to_string(&mut response).await.expect("an answer");
        response
    }

    async fn get(address: SocketAddr, path: &str) -> String {
        send(address, &format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n")).await
    }

    fn mk_pages() -> (Pages, Readiness) {
        let readiness = Readiness::new();
        let mut registry = Registry::with_prefix("ferrolb");
        let counter: prometheus_client::metrics::counter::Counter = Default::default();
        registry.register("things", "Things", counter.clone());
        counter.inc();
        let pages = Pages {
            readiness: Some(readiness.clone()),
            registry: Arc::new(registry),
            state: Some(Arc::new(|| Box::pin(async { json!({"pools": 1}) }))),
        };
        (pages, readiness)
    }

    #[tokio::test]
    async fn readyz_lists_unmet_prerequisites() {
        let (pages, readiness) = mk_pages();
        let guard = readiness.guard("list of Services");
        let address = mk_server(pages).await;
        let response = get(address, "/readyz").await;
        assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
        assert!(
            response.ends_with("\r\n\r\nmissing: list of Services\n"),
            "{response}"
        );
        guard.ready();
        let response = get(address, "/readyz").await;
        assert!(
            response.starts_with("HTTP/1.1 200 ") && response.ends_with("\r\n\r\nok\n"),
            "{response}"
        );
    }

    #[tokio::test]
    async fn a_connection_stays_open_only_on_request() {
        let address = mk_server(mk_pages().0).await;
        let request = |header| format!("GET /livez HTTP/1.1\r\nhost: x\r\n{header}\r\n");
        let requests = ["connection: keep-alive\r\n", "", ""].map(request).concat();
        assert_eq!(send(address, &requests).await.matches("200 OK").count(), 2);
    }

    #[tokio::test]
    async fn metrics_and_state_are_served() {
        let (pages, _) = mk_pages();
        let address = mk_server(pages).await;
        let response = get(address, "/metrics").await;
        assert!(
            response.contains("content-type: application/openmetrics-text"),
            "{response}"
        );
        assert!(response.contains("ferrolb_things_total 1\n"), "{response}");
        let response = get(address, "/debug/state").await;
        assert!(response.ends_with("\r\n\r\n{\n  \"pools\": 1\n}\n"), "{response}");
    }

    #[tokio::test]
    async fn metrics_only_server_has_no_other_routes() {
        let (mut pages, _) = mk_pages();
        pages.readiness = None;
        pages.state = None;
        let address = mk_server(pages).await;
        for path in ["/livez", "/readyz", "/debug/state", "/"] {
            let response = get(address, path).await;
            assert!(response.starts_with("HTTP/1.1 404 "), "{path}: {response}");
            assert!(
                response.ends_with("\r\n\r\npages: /metrics\n"),
                "{path}: {response}"
            );
        }
        assert!(get(address, "/metrics").await.starts_with("HTTP/1.1 200 "));
    }

    #[tokio::test]
    async fn rejects_post() {
        let (pages, _) = mk_pages();
        let address = mk_server(pages).await;
        let response = send(
            address,
            "POST /livez HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n\r\n",
        )
        .await;
        assert!(response.starts_with("HTTP/1.1 405 "), "{response}");
    }

    /// A kernel that was started with `ipv6.disable=1`.
    async fn open_without_ipv6(address: SocketAddr) -> io::Result<TcpListener> {
        match address {
            SocketAddr::V4(_) => TcpListener::bind(address).await,
            SocketAddr::V6(_) => Err(nix::errno::Errno::EAFNOSUPPORT.into()),
        }
    }

    #[tokio::test]
    async fn wildcard_falls_back_to_ipv4_without_ipv6() {
        let all = (Ipv6Addr::UNSPECIFIED, 0).into();
        let listener = bind_with(open_without_ipv6, all, "--admin-bind")
            .await
            .expect("IPv4 is left");
        let address = listener.local_addr().expect("a bound address");
        assert_eq!(address.ip(), Ipv4Addr::UNSPECIFIED);

        let one = (Ipv6Addr::LOCALHOST, 0).into();
        let error = bind_with(open_without_ipv6, one, "--admin-bind").await;
        let error = error.expect_err("a specific address has no fallback");
        assert!(
            error.to_string().starts_with("cannot listen on [::1]:0: "),
            "{error}"
        );
    }

    #[tokio::test]
    async fn bind_error_names_address_and_flag() {
        let taken = bind((Ipv4Addr::LOCALHOST, 0).into(), "--admin-bind")
            .await
            .expect("a free port");
        let address = taken.local_addr().expect("a bound address");
        let error = bind(address, "--admin-bind")
            .await
            .expect_err("the port is taken");
        let text = error.to_string();
        assert!(
            text.starts_with(&format!("cannot listen on {address}: Address already in use")),
            "{text}"
        );
        assert!(
            text.ends_with("choose another address with --admin-bind"),
            "{text}"
        );
    }
}
