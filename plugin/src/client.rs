//! The connection to the API server: time limits, and errors that name the cause.

mod credentials;
mod exec;
mod gcp;
mod kubeconfig;
mod list;
mod proxy;
mod resolver;
mod settings;
#[cfg(test)]
mod tests;
mod transport;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Result, anyhow};
use http::Uri;
use kube::{Api, Resource};

use self::kubeconfig::non_empty;
use self::list::Watches;
pub(crate) use self::list::{Parsed, Selector, Unreadable, parse};
use self::proxy::Proxy;
use self::settings::Settings;
use crate::args::Connection;

pub(crate) const FIELD_MANAGER: &str = "kubectl-ferrolb";

/// A connection with the user's credentials.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) kube: kube::Client,
    /// The server's URL and any proxy, for error messages.
    server: String,
    timeout: Duration,
    /// Set by [`Self::watching`].
    watches: Option<Watches>,
}

/// The API server that the kubeconfig and the flags select.
pub(crate) struct Endpoint {
    /// Where the user named it, such as `the kubeconfig's cluster "home"`.
    pub(crate) origin: String,
    pub(crate) url: Uri,
}

/// An error response of the API server.
#[derive(Debug)]
struct Refusal {
    code: u16,
    message: String,
}

impl Endpoint {
    /// Loads no credentials and sends no request.
    pub(crate) fn configured(flags: &Connection) -> Result<Self> {
        let settings = Settings::read(flags)?;
        let origin = match (non_empty(&flags.server), settings.cluster_name) {
            (Some(_), _) => "the flag --server".to_owned(),
            (None, Some(name)) => format!("the kubeconfig's cluster {name:?}"),
            (None, None) => "the pod's environment".to_owned(),
        };
        Ok(Self {
            origin,
            url: settings.server,
        })
    }

    /// The addresses of the URL's host.
    pub(crate) fn addresses(&self) -> Result<Vec<IpAddr>> {
        let host = self.url.host().unwrap_or_default().trim_matches(['[', ']']);
        Ok(match host.parse() {
            Ok(address) => vec![address],
            Err(_) => resolver::resolve(host)?.iter().map(SocketAddr::ip).collect(),
        })
    }
}

impl Client {
    /// Reads the kubeconfig and loads the credentials. Sends no request.
    pub(crate) async fn connect(flags: &Connection) -> Result<Self> {
        let settings = Settings::read(flags)?;
        let proxy_url = non_empty(&settings.cluster.proxy_url);
        let proxy = Proxy::choose(&settings.server, proxy_url, |name| std::env::var(name).ok())?;
        Ok(Self {
            server: match &proxy {
                Some(proxy) => format!("{} (through the proxy {proxy})", settings.server),
                None => settings.server.to_string(),
            },
            kube: transport::client(settings, proxy)?,
            timeout: flags.request_timeout,
            watches: None,
        })
    }

    /// The namespace from `--namespace` or the context.
    pub(crate) fn namespace(&self) -> &str {
        self.kube.default_namespace()
    }

    pub(crate) fn api<K: Resource<DynamicType = ()>>(&self) -> Api<K> {
        Api::all(self.kube.clone())
    }

    /// Like [`Self::send`], but `None` if the object or its resource type does not exist.
    pub(crate) async fn find<T>(&self, request: impl Future<Output = kube::Result<T>>) -> Result<Option<T>> {
        match self.send(request).await {
            Err(error) if code(&error) == Some(404) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Awaits a request for at most `--request-timeout`.
    pub(crate) async fn send<T>(&self, request: impl Future<Output = kube::Result<T>>) -> Result<T> {
        let server = &self.server;
        match tokio::time::timeout(self.timeout, request).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(kube::Error::SerdeError(error))) => Err(anyhow!(
                "{server} did not respond with the expected JSON: {error}"
            )),
            Ok(Err(kube::Error::Api(status))) => Err(anyhow!(Refusal {
                code: status.code,
                message: status.message.clone(),
            })),
            Ok(Err(error)) => {
                let error = anyhow!(error);
                Err(anyhow!(
                    "cannot reach the API server {server}: {}",
                    error.root_cause()
                ))
            }
            Err(_) => Err(anyhow!(
                "the API server {server} did not respond within {:?}",
                self.timeout
            )),
        }
    }
}

/// Whether a request failed for lack of a permission.
pub(crate) fn is_forbidden(error: &anyhow::Error) -> bool {
    code(error) == Some(403)
}

fn code(error: &anyhow::Error) -> Option<u16> {
    error.downcast_ref::<Refusal>().map(|refusal| refusal.code)
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code {
            401 => write!(f, "the API server rejected your credentials: {}", self.message),
            403 => write!(f, "missing permission: {}", self.message),
            _ => f.write_str(&self.message),
        }
    }
}

impl std::error::Error for Refusal {}
