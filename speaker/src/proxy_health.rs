//! Polls the health endpoints of the node's service proxies, if any are configured.
//!
//! kube-proxy (port 10256) and Cilium (port 9879) both answer `/healthz` with 200 or 503.
//!
//! A node whose proxy is broken would attract a VIP's traffic and then drop it. For example, after kube-proxy has
//! answered 503 three times in a row, the node counts as unhealthy, and the election prefers other nodes. The node
//! keeps the VIPs that the proxy's rules still forward, for which the election needs to know the [`StoppedProxies`].

mod stops;
mod tracker;

use std::convert::Infallible;
use std::str::FromStr;
use std::time::Duration;

use ferrolb_core::placement::stopped_proxies::StoppedProxies;
use ferrolb_core::time::Time;
use ferrolb_crds::datapath::RESTART_NOTICE;
use ferrolb_runtime::clock;
use futures::future::join_all;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONNECTION, HeaderValue};
use hyper::{Request, Uri};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use self::stops::{Rules, stopped_proxies};
use self::tracker::{Check, Tracker};

/// The polling interval and request timeout.
const INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of a starting speaker's first request. A busy node can take seconds to answer.
const FIRST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a starting speaker retries a closed port. An upgrade can replace the proxy at the same moment.
const FIRST_RETRY_PERIOD: Duration = Duration::from_secs(2);
/// Unless this header is `false`, Cilium fails the check while it cannot reach the API server.
const REQUIRE_API_HEADER: &str = "require-k8s-connectivity";
/// The endpoint of `ferrolb-proxy`, which only tells whether the rules have been installed.
const DATAPATH_CHECK: &str = "/readyz";
/// The size limit for the page of a failed check, in bytes.
const MAX_PAGE: usize = 64 * 1024;

/// The result of the checks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ProxyHealth {
    pub(crate) is_unhealthy: bool,
    pub(crate) stopped: StoppedProxies,
}

/// The URLs of the proxies' health endpoints, written with spaces between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyHealthUrl(Vec<Uri>);

/// An invalid health endpoint URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not an http URL with a host; for kube-proxy use http://127.0.0.1:10256/healthz")]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ProxyHealthUrlError;

impl ProxyHealthUrl {
    /// Whether one of the endpoints is that of `ferrolb-proxy`.
    pub(crate) fn checks_datapath(&self) -> bool {
        self.0.iter().any(|url| url.path() == DATAPATH_CHECK)
    }

    /// The URLs without their user information and queries.
    pub(crate) fn without_secrets(&self) -> Vec<String> {
        let show = |url: &Uri| {
            let host = url.host().unwrap_or_default();
            let port = url.port_u16().unwrap_or(80);
            format!("http://{host}:{port}{}", url.path())
        };
        self.0.iter().map(show).collect()
    }

    /// Polls forever and publishes the first result and every change. One unhealthy proxy makes the node unhealthy.
    pub(crate) async fn follow(self, published: watch::Sender<ProxyHealth>) -> Infallible {
        let Self(urls) = self;
        let client = Client::builder(TokioExecutor::new()).build_http();
        let mut proxies = vec![(Tracker::default(), Rules::default()); urls.len()];
        let mut is_first = true;
        loop {
            let checks = if is_first {
                join_all(urls.iter().map(|url| first_check(&client, url))).await
            } else {
                join_all(urls.iter().map(|url| check(&client, url, INTERVAL))).await
            };
            let mut failing = None;
            let mut unhealthy = Vec::new();
            let now = Time::from_origin(clock::boottime());
            for ((url, (tracker, rules)), (check, error)) in urls.iter().zip(&mut proxies).zip(checks) {
                *rules = rules.after(now, check, url.path() == DATAPATH_CHECK);
                let is_failing = tracker.record(Instant::now(), check);
                if is_failing {
                    failing = Some((url, error));
                    unhealthy.push(*rules);
                }
            }
            let previous = *published.borrow();
            let health = ProxyHealth {
                is_unhealthy: failing.is_some(),
                stopped: stopped_proxies(&unhealthy),
            };
            match (previous.is_unhealthy, failing) {
                (false, Some((url, error))) => {
                    tracing::warn!(
                        event = "proxy_unhealthy",
                        %url,
                        error,
                        "The node's proxy is unhealthy; other nodes are preferred"
                    );
                }
                (true, None) => {
                    let url = urls.iter().map(Uri::to_string).collect::<Vec<_>>().join(" ");
                    tracing::info!(event = "proxy_healthy", url, "The node's proxy is healthy again");
                }
                (false, None) | (true, Some(_)) => {}
            }
            // Startup waits for the first result, so notify it even if the value is unchanged.
            if is_first || health != previous {
                published.send_replace(health);
            }
            is_first = false;
            sleep(INTERVAL).await;
        }
    }
}

/// Like [`check`], but waits longer for an answer. No earlier result can excuse a failure of the first check, so that
/// failure alone would move the VIPs that wait for this speaker.
async fn first_check(client: &Client<HttpConnector, Empty<Bytes>>, url: &Uri) -> (Check, Option<String>) {
    let retry_until = Instant::now() + FIRST_RETRY_PERIOD;
    loop {
        let (result, error) = check(client, url, FIRST_TIMEOUT).await;
        if result != Check::Closed || retry_until <= Instant::now() {
            return (result, error);
        }
        sleep(INTERVAL).await;
    }
}

/// Requests one health endpoint. Returns the result, and the error to log unless it passed.
async fn check(
    client: &Client<HttpConnector, Empty<Bytes>>,
    url: &Uri,
    limit: Duration,
) -> (Check, Option<String>) {
    let mut request = Request::new(Empty::new());
    *request.uri_mut() = url.clone();
    let headers = request.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("keep-alive"));
    headers.insert(REQUIRE_API_HEADER, HeaderValue::from_static("false"));
    // The tracker takes `Closed` for a restart, and excuses it for 60 s. A timeout of ferrolb-proxy is excused too. Its
    // rules keep forwarding meanwhile, and moving the VIPs would break the connections that kube-proxy carries.
    let on_timeout = if url.path() == DATAPATH_CHECK {
        Check::Closed
    } else {
        Check::Failed
    };
    match timeout(limit, client.request(request)).await {
        Ok(Ok(answer)) if answer.status().is_success() => (Check::Passed, None),
        Ok(Ok(answer)) => {
            let status = answer.status().to_string();
            let result = timeout(limit, classify_failure(answer.into_body())).await;
            (result.unwrap_or(on_timeout), Some(status))
        }
        Ok(Err(error)) => (Check::Closed, Some(error.to_string())),
        Err(_) => (on_timeout, Some(format!("no answer within {limit:?}"))),
    }
}

/// Reads from the page of a failed check whether the proxy is only restarting.
async fn classify_failure(page: Incoming) -> Check {
    let Ok(page) = Limited::new(page, MAX_PAGE).collect().await else {
        return Check::Failed;
    };
    if String::from_utf8_lossy(&page.to_bytes()).contains(RESTART_NOTICE) {
        Check::Restarting
    } else {
        Check::Failed
    }
}

impl FromStr for ProxyHealthUrl {
    type Err = ProxyHealthUrlError;

    fn from_str(text: &str) -> Result<Self, ProxyHealthUrlError> {
        let parse = |word: &str| {
            let url: Uri = word.parse().ok()?;
            (url.scheme_str() == Some("http") && url.host().is_some()).then_some(url)
        };
        let urls: Option<Vec<Uri>> = text.split_whitespace().map(parse).collect();
        urls.filter(|urls| !urls.is_empty())
            .map(Self)
            .ok_or(ProxyHealthUrlError)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[test]
    fn accepts_only_http_urls_with_a_host() {
        assert!("http://127.0.0.1:10256/healthz".parse::<ProxyHealthUrl>().is_ok());
        for text in [
            "",
            "/healthz",
            "127.0.0.1:10256",
            "https://127.0.0.1/healthz",
            "http://127.0.0.1/ /readyz",
        ] {
            assert_eq!(text.parse::<ProxyHealthUrl>(), Err(ProxyHealthUrlError), "{text}");
        }
    }

    /// Answers each connection with the next status, repeating the last.
    async fn answer(listener: TcpListener, statuses: &[&str]) {
        let mut last = "";
        for status in statuses.iter().copied().map(Some).chain(std::iter::repeat(None)) {
            last = status.unwrap_or(last);
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut request = [0; 1024];
            let _length = stream.read(&mut request).await;
            assert!(String::from_utf8_lossy(&request).contains("require-k8s-connectivity: false"));
            let answer = format!("HTTP/1.1 {last}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
            stream
                .write_all(answer.as_bytes())
                .await
                .expect("the client waits");
        }
    }

    /// A socket that refuses connections until it listens, and its URL.
    fn closed_port() -> (TcpSocket, ProxyHealthUrl) {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        let url = format!("http://{}/healthz", socket.local_addr().expect("it is bound"));
        (socket, url.parse().expect("a URL"))
    }

    async fn is_unhealthy_at_first(url: ProxyHealthUrl) -> bool {
        let (sender, mut receiver) = watch::channel(ProxyHealth::default());
        tokio::spawn(url.follow(sender));
        receiver.changed().await.expect("a first result");
        receiver.borrow().is_unhealthy
    }

    #[tokio::test]
    async fn first_result_waits_for_a_slow_proxy() {
        let (socket, url) = closed_port();
        let listener = socket.listen(8).expect("it is bound");
        let proxy = async move {
            sleep(2 * INTERVAL).await;
            answer(listener, &["200 OK"]).await;
        };
        tokio::select! {
            () = proxy => panic!("the proxy answers forever"),
            is_unhealthy = is_unhealthy_at_first(url) => assert!(!is_unhealthy),
        }
    }

    #[tokio::test]
    async fn first_result_waits_for_a_proxy_that_is_being_replaced() {
        let (socket, url) = closed_port();
        let proxy = async move {
            sleep(INTERVAL).await;
            answer(socket.listen(8).expect("it is bound"), &["200 OK"]).await;
        };
        tokio::select! {
            () = proxy => panic!("the proxy answers forever"),
            is_unhealthy = is_unhealthy_at_first(url) => assert!(!is_unhealthy),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn first_result_is_unhealthy_if_the_proxy_never_answers() {
        let (socket, url) = closed_port();
        assert!(is_unhealthy_at_first(url.clone()).await);
        let _silent = socket.listen(8).expect("it is bound");
        assert!(is_unhealthy_at_first(url).await);
    }

    #[tokio::test]
    async fn a_silent_datapath_proxy_counts_as_restarting_and_any_other_as_failing() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let client = Client::builder(TokioExecutor::new()).build_http();
        for (path, expected) in [("readyz", Check::Closed), ("healthz", Check::Failed)] {
            let url = format!("http://{}/{path}", listener.local_addr().expect("it is bound"));
            assert_eq!(
                check(&client, &url.parse().expect("a URL"), INTERVAL).await.0,
                expected
            );
        }
    }

    #[tokio::test]
    async fn three_failures_in_a_row_make_it_unhealthy_and_one_answer_healthy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let healthy = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let urls = [&listener, &healthy]
            .map(|each| format!("http://{}/healthz", each.local_addr().expect("it is bound")));
        let url: ProxyHealthUrl = urls.join(" ").parse().expect("a URL");
        let (sender, mut receiver) = watch::channel(ProxyHealth::default());
        const BAD: &str = "503 Service Unavailable";
        let statuses = ["200 OK", BAD, BAD, "200 OK", BAD, BAD, BAD, "200 OK"];
        let follow = async move { match url.follow(sender).await {} };
        let seen = async {
            let mut seen = Vec::new();
            while seen.len() < 3 {
                receiver.changed().await.expect("it goes on asking");
                let health = *receiver.borrow_and_update();
                assert_eq!(health.stopped.service_proxy_since.is_some(), health.is_unhealthy);
                seen.push(health.is_unhealthy);
            }
            seen
        };
        tokio::select! {
            () = follow => {}
            () = answer(listener, &statuses) => {}
            () = answer(healthy, &["200 OK"]) => {}
            seen = seen => assert_eq!(seen, [false, true, false]),
        }
    }
}
