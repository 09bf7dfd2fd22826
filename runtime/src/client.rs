//! Builds a Kubernetes client with short timeouts, for fast recovery from API server outages.
//!
//! The client never retries, because only the caller knows whether a retry is safe.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use kube::client::{Body, ClientBuilder, ConfigExt};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use thiserror::Error;
use tower::BoxError;
use tower::timeout::TimeoutLayer;
use tower::util::{MapErrLayer, MapResultLayer, option_layer};

use crate::args::ClientArgs;
use crate::{error, throttle};

/// Time allowed for the TCP handshake. It covers one SYN retransmission, which happens after 1 s.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// The kernel closes a connection after about this long without an ACK for data or keepalives.
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(6);

/// Time allowed for the response headers. Large lists take seconds on a busy server.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// A configuration error that retrying cannot fix.
#[derive(Debug, Error)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum ClientError {
    /// The file named by `--kubeconfig` cannot be used.
    #[error("--kubeconfig {}: {reason}", path.display())]
    Kubeconfig {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// No file was named, and neither a ServiceAccount nor a default file can be used.
    #[error(
        "no credentials for the API server: {0}; run in a pod with a ServiceAccount, or pass --kubeconfig FILE"
    )]
    Nowhere(String),
    /// The credentials are invalid.
    #[error("the credentials for the API server cannot be used: {0}")]
    Credentials(String),
}

/// Builds a client from the flags and the environment, without sending a request.
///
/// # Errors
/// When there are no usable credentials.
pub async fn connect(args: &ClientArgs) -> Result<Client, ClientError> {
    // rustls panics if several providers are linked and none is installed. A repeated call is harmless.
    let _already_installed = rustls::crypto::ring::default_provider().install_default();
    let config = config(args).await?;
    build(&config).map_err(|error| ClientError::Credentials(error::chain(&error)))
}

async fn config(args: &ClientArgs) -> Result<Config, ClientError> {
    let Some(path) = &args.kubeconfig else {
        // Prefer the pod's ServiceAccount to a kubeconfig accidentally left in the image.
        if let Ok(config) = Config::incluster() {
            return Ok(config);
        }
        return Config::infer()
            .await
            .map_err(|error| ClientError::Nowhere(error::chain(&error)));
    };
    let invalid = |error: &dyn Error| ClientError::Kubeconfig {
        path: path.clone(),
        reason: error::chain(error),
    };
    let file = Kubeconfig::read_from(path).map_err(|error| invalid(&error))?;
    Config::from_custom_kubeconfig(file, &KubeConfigOptions::default())
        .await
        .map_err(|error| invalid(&error))
}

/// Builds kube's middleware stack without retries, on a connector that detects dead connections.
fn build(config: &Config) -> Result<Client, kube::Error> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    tcp.set_keepalive(Some(DEAD_PEER_TIMEOUT / 2));
    tcp.set_keepalive_interval(Some(DEAD_PEER_TIMEOUT / 6));
    tcp.set_keepalive_retries(Some(3));
    tcp.set_tcp_user_timeout(Some(DEAD_PEER_TIMEOUT));
    let tls = config.rustls_https_connector_with_connector(tcp)?;
    let http = hyper_util::client::legacy::Builder::new(TokioExecutor::new()).build::<_, Body>(tls);
    Ok(ClientBuilder::new(http, config.default_namespace.clone())
        .with_layer(&MapErrLayer::new(BoxError::from))
        .with_layer(&MapResultLayer::new(throttle::intercept))
        .with_layer(&config.extra_headers_layer()?)
        .with_layer(&option_layer(config.auth_layer()?))
        .with_layer(&config.base_uri_layer())
        .with_layer(&TimeoutLayer::new(RESPONSE_TIMEOUT))
        .build())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mk_args(path: &std::path::Path) -> ClientArgs {
        ClientArgs {
            kubeconfig: Some(path.to_owned()),
            namespace: "ferrolb-system".to_owned(),
        }
    }

    #[tokio::test]
    async fn error_names_missing_kubeconfig() {
        let path = std::env::temp_dir().join("ferrolb-no-such-kubeconfig");
        let error = connect(&mk_args(&path)).await.err().expect("no client");
        let text = error.to_string();
        assert!(
            text.starts_with(&format!("--kubeconfig {}: ", path.display())),
            "{text}"
        );
        assert!(text.contains("No such file"), "{text}");
    }

    #[tokio::test]
    async fn error_names_invalid_kubeconfig() {
        let path = std::env::temp_dir().join(format!("ferrolb-bad-kubeconfig-{}", std::process::id()));
        std::fs::write(&path, "clusters: 7\n").expect("a writable directory");
        let outcome = connect(&mk_args(&path)).await;
        std::fs::remove_file(&path).expect("the file just written");
        let text = outcome.err().expect("no client").to_string();
        assert!(
            text.starts_with(&format!("--kubeconfig {}: ", path.display())),
            "{text}"
        );
    }
}
