//! Loads a user's token and client certificate. No error contains a secret.

use std::fs;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use http::HeaderValue;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::exec;
use super::kubeconfig::{AuthProvider, Cluster, User, load, non_empty};

/// How long a token from a file is used before the file is read again. The kubelet replaces a pod's token file
/// while a long command such as `ui` runs.
const TOKEN_FILE_LIFETIME: SignedDuration = SignedDuration::from_mins(1);
/// The minimum time for which an exec plugin's credentials are used. Otherwise a wrong clock would make the plugin
/// run for every request.
const MIN_LIFETIME: SignedDuration = SignedDuration::from_secs(10);

pub(super) struct Credentials {
    pub(super) authorization: Option<HeaderValue>,
    pub(super) certificate: Option<Arc<CertifiedKey>>,
    /// When the credentials must be loaded again.
    pub(super) expiry: Option<Timestamp>,
}

impl Credentials {
    /// The exec plugin runs only if the user has no token or password. If it fails, a stored certificate suffices.
    pub(super) fn load(user: &User, cluster: &Cluster) -> Result<Self> {
        let chain = load(
            "client-certificate",
            &user.client_certificate_data,
            &user.client_certificate,
        )?;

        let stored = Self {
            authorization: authorization(user)?,
            certificate: match chain {
                Some(chain) => {
                    let key = load("client-key", &user.client_key_data, &user.client_key)?;
                    Some(certificate(&chain, &key.unwrap_or_default())?)
                }
                None => None,
            },
            expiry: user
                .token_file
                .as_ref()
                .map(|_| Timestamp::now() + TOKEN_FILE_LIFETIME),
        };
        let needs_plugin = stored.authorization.is_none() && user.gcp().is_none();
        let plugin = match &user.exec {
            Some(plugin) if needs_plugin => plugin,
            _ => return Ok(stored),
        };
        let status = match exec::run(plugin, cluster) {
            Err(_) if stored.certificate.is_some() => return Ok(stored),
            result => result?,
        };
        let token = non_empty(&status.token);
        let key = non_empty(&status.client_key_data);
        let authorization = token.map(bearer).transpose()?;
        let certificate = match non_empty(&status.client_certificate_data) {
            // A certificate without its key is an error only if there is no token to use instead.
            Some(chain) if key.is_some() || token.is_none() => {
                Some(certificate(chain.as_bytes(), key.unwrap_or_default().as_bytes())?)
            }
            _ => stored.certificate,
        };
        Ok(Self {
            authorization,
            certificate,
            expiry: status
                .expiration_timestamp
                .map(|at| at.0.max(Timestamp::now() + MIN_LIFETIME)),
        })
    }
}

/// The `Authorization` header from the credentials that the kubeconfig stores, tried in order of precedence.
fn authorization(user: &User) -> Result<Option<HeaderValue>> {
    if user.gcp().is_some() {
        // kube's auth layer adds the header.
        return Ok(None);
    }
    let file = user.token_file.as_ref().map(|path| {
        fs::read_to_string(path).with_context(|| format!("cannot read tokenFile {}", path.display()))
    });
    let name = non_empty(&user.username);
    if let (Some(name), Some(password)) = (name, non_empty(&user.password)) {
        return basic(name, password).map(Some);
    }
    if let Some(Ok(token)) = &file
        && !token.trim().is_empty()
    {
        return bearer(token).map(Some);
    }
    if let Some(token) = non_empty(&user.token) {
        return bearer(token).map(Some);
    }
    if let Some(Err(error)) = file {
        return Err(error);
    }
    if let Some(provider) = &user.auth_provider {
        let token = id_token(provider)?;
        return bearer(token).map(Some);
    }
    match name {
        Some(name) if user.exec.is_none() => basic(name, "").map(Some),
        _ => Ok(None),
    }
}

/// The token that kubectl last stored for `oidc`, the only auth provider that kubectl still has.
fn id_token(provider: &AuthProvider) -> Result<&str> {
    let name = non_empty(&provider.name).unwrap_or_default();
    ensure!(
        name == "oidc",
        "the auth-provider {name:?} is not supported. Use an exec credential plugin"
    );
    let token = provider
        .config
        .as_ref()
        .and_then(|config| non_empty(config.get("id-token")?));
    token.context("the oidc auth-provider has no id-token. Run any kubectl command to get one")
}

fn bearer(token: &str) -> Result<HeaderValue> {
    sensitive(format!("Bearer {}", token.trim()))
}

pub(super) fn basic(name: &str, password: &str) -> Result<HeaderValue> {
    sensitive(format!(
        "Basic {}",
        BASE64_STANDARD.encode(format!("{name}:{password}"))
    ))
}

fn sensitive(text: String) -> Result<HeaderValue> {
    let mut value = HeaderValue::try_from(text)
        .ok()
        .context("the token contains a line break or control character")?;
    value.set_sensitive(true);
    Ok(value)
}

/// Pairs a PEM certificate chain with its key. The certificate is not parsed, because rustls rejects X.509 v1,
/// which API servers accept and MicroK8s issues.
fn certificate(chain_pem: &[u8], key_pem: &[u8]) -> Result<Arc<CertifiedKey>> {
    // The certificate may be in the key's field, and the key in the certificate's.
    let chain = certificates(chain_pem).or_else(|| certificates(key_pem));
    let key = PrivateKeyDer::from_pem_slice(key_pem)
        .or_else(|_| PrivateKeyDer::from_pem_slice(chain_pem))
        .ok();
    let chain = chain.context("the client-certificate is not a PEM certificate")?;
    let key = key.context("the client-key is missing, or is not an unencrypted PEM private key")?;
    let key = any_supported_type(&key).ok();
    let key =
        key.context("the client-key must be RSA of 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519")?;
    // A certificate contains its public key verbatim.
    let is_pair = key
        .public_key()
        .zip(chain.first())
        .is_none_or(|(public, leaf)| leaf.windows(public.len()).any(|bytes| bytes == &*public));
    ensure!(
        is_pair,
        "the client-key does not belong to the client-certificate"
    );
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

/// `None` unless the PEM text is valid and has a certificate.
pub(super) fn certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    found.ok().filter(|chain| !chain.is_empty())
}
