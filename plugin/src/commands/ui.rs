//! `ui`: serves a read-only page on loopback, with the user's credentials.
//!
//! The Host header must be a loopback name, against DNS rebinding. Every path starts with a random token, against
//! other users of the machine.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use http::{Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::task::{LocalSet, spawn_local};

use super::explain;
use super::status::Status;
use crate::client::{Client, is_forbidden};
use crate::output::{self, Format};
use crate::snapshot::Snapshot;
use crate::snapshot::target::Target;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const TEXT: &str = "text/plain";

#[derive(Clone)]
struct Server {
    client: Client,
    token: String,
    namespace: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Route<'a> {
    File {
        content_type: &'static str,
        body: &'static str,
    },
    Status,
    Explain(&'a str),
    Refuse(StatusCode),
}

/// Runs until the process is interrupted.
pub(super) async fn run(client: Client, port: u16, namespace: Option<&str>) -> Result<bool> {
    // Reports a wrong context or a missing permission in the terminal.
    Snapshot::read(&client).await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let listener =
        listener.with_context(|| format!("cannot listen on port {port}; choose another with --port"))?;
    let mut secret = [0; 16];
    getrandom::fill(&mut secret).map_err(|error| anyhow::anyhow!("cannot generate a token: {error}"))?;
    let server = Server {
        client: client.watching(),
        token: format!("{:032x}", u128::from_le_bytes(secret)),
        namespace: namespace.map(str::to_owned),
    };
    output::print_data(&format!(
        "Serving http://{}/{}/ until Ctrl-C\n",
        listener.local_addr()?,
        server.token
    ))?;
    LocalSet::new().run_until(server.accept(listener)).await
}

impl Server {
    async fn accept(self, listener: TcpListener) -> Result<bool> {
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                // The client has disconnected, or there are too many open files.
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            let server = self.clone();
            let service =
                service_fn(move |request: Request<Incoming>| server.clone().respond(request.map(drop)));
            // The timer enables hyper's time limit for request headers.
            spawn_local(
                http1::Builder::new()
                    .timer(TokioTimer::new())
                    .serve_connection(TokioIo::new(stream), service),
            );
        }
    }

    async fn respond(self, request: Request<()>) -> Result<Response<String>, Infallible> {
        let (content_type, body) = match route(&request, &self.token) {
            Route::Refuse(status) => {
                return Ok(response(
                    status,
                    TEXT,
                    format!("{status}. Use the printed URL.\n"),
                ));
            }
            Route::File { content_type, body } => (content_type, Ok(body.to_owned())),
            Route::Status => ("application/json", self.status().await),
            Route::Explain(target) => (TEXT, self.explain(target).await),
        };
        Ok(match body {
            Ok(body) => response(StatusCode::OK, content_type, body),
            Err(error) => response(StatusCode::BAD_GATEWAY, TEXT, format!("{error:#}")),
        })
    }

    async fn status(&self) -> Result<String> {
        // A watch of an unresponsive API server looks like one of an idle cluster.
        let probe = self.client.find(self.client.kube.apiserver_version()).await;
        if let Some(error) = probe.err().filter(|error| !is_forbidden(error)) {
            return Err(error);
        }
        let snapshot = Snapshot::read_all(&self.client).await?;
        output::render(
            &Status::of(&snapshot, self.namespace.as_deref()),
            Some(Format::Json),
        )
    }

    async fn explain(&self, target: &str) -> Result<String> {
        let explanation =
            explain::run(&self.client, &Target::parse(target, self.client.namespace())?).await?;
        let text = output::render(&explanation, Some(Format::Wide))?;
        Ok(anstream::adapter::strip_str(&text).to_string())
    }
}

fn route<'a>(request: &'a Request<()>, token: &str) -> Route<'a> {
    let host = request
        .headers()
        .get(header::HOST)
        .and_then(|host| host.to_str().ok());
    // Any port is accepted, for SSH tunnels.
    let host = host.and_then(|host| host.split(':').next());
    if !matches!(host, Some("127.0.0.1" | "localhost")) {
        return Route::Refuse(StatusCode::FORBIDDEN);
    }
    if request.method() != Method::GET {
        return Route::Refuse(StatusCode::METHOD_NOT_ALLOWED);
    }
    let path = request.uri().path().trim_start_matches('/').split_once('/');
    let file = |content_type, body| Route::File { content_type, body };
    match path.filter(|(first, _)| *first == token).map(|(_, rest)| rest) {
        Some("") => file("text/html", include_str!("ui/index.html")),
        Some("page.js") => file("text/javascript", include_str!("ui/page.js")),
        Some("page.css") => file("text/css", include_str!("ui/page.css")),
        Some("status") => Route::Status,
        other => {
            let target = other.and_then(|path| path.strip_prefix("explain/"));
            target.map_or(Route::Refuse(StatusCode::NOT_FOUND), Route::Explain)
        }
    }
}

fn response(status: StatusCode, content_type: &str, body: String) -> Response<String> {
    let response = Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, format!("{content_type}; charset=utf-8"))
        .header(header::CONTENT_SECURITY_POLICY, POLICY)
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
        .header(header::REFERRER_POLICY, "no-referrer")
        .header(header::CACHE_CONTROL, "no-store");
    // The headers are constant and valid.
    response.body(body).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requires_a_loopback_host_the_token_and_get() {
        let refuse = |code| Route::Refuse(StatusCode::from_u16(code).unwrap());
        for (method, host, path, expected) in [
            ("GET", "127.0.0.1:80", "/t/status", Route::Status),
            (
                "GET",
                "localhost:9",
                "/t/explain/shop/web",
                Route::Explain("shop/web"),
            ),
            ("GET", "localhost.example:80", "/t/status", refuse(403)),
            ("GET", "", "/t/status", refuse(403)),
            ("POST", "localhost", "/t/status", refuse(405)),
            ("GET", "localhost", "/u/status", refuse(404)),
            ("GET", "localhost", "/status", refuse(404)),
            ("GET", "localhost", "/", refuse(404)),
        ] {
            let request = Request::builder().method(method).uri(path).header("host", host);
            assert_eq!(
                route(&request.body(()).unwrap(), "t"),
                expected,
                "{method} {host}{path}"
            );
        }
    }
}
