//! Selects the cluster and the user from the kubeconfig, and applies the flags to them.

use std::collections::BTreeMap;
use std::env;

use anyhow::{Context as _, Result, ensure};
use http::Uri;
use secrecy::{ExposeSecret, SecretString};

use super::kubeconfig::{Cluster, Kubeconfig, User, non_empty};
use crate::args::Connection;
use crate::output::list;

pub(super) struct Settings {
    pub(super) server: Uri,
    pub(super) cluster: Cluster,
    pub(super) cluster_name: Option<String>,
    pub(super) user: User,
    pub(super) namespace: String,
    /// Whether to try a direct connection to the API server before an HTTP proxy.
    pub(super) prefers_direct: bool,
}

impl Settings {
    /// Flags override the kubeconfig. If neither names a server, the in-cluster configuration of the pod is used.
    pub(super) fn read(flags: &Connection) -> Result<Self> {
        let explicit = flags
            .kubeconfig
            .as_deref()
            .filter(|path| !path.as_os_str().is_empty());
        let mut file = Kubeconfig::read(explicit)?;
        let name = non_empty(&flags.context).or(non_empty(&file.current_context));
        let context = take(&mut file.contexts, "context", name, None)?;
        let mut cluster = take(
            &mut file.clusters,
            "cluster",
            non_empty(&flags.cluster),
            non_empty(&context.cluster),
        )?;
        let mut user = take(
            &mut file.users,
            "user",
            non_empty(&flags.user),
            non_empty(&context.user),
        )?;
        let mut namespace = non_empty(&flags.namespace)
            .or(non_empty(&context.namespace))
            .map(str::to_owned);
        let is_in_cluster = non_empty(&flags.server).or(non_empty(&cluster.server)).is_none();
        if is_in_cluster {
            let pod = kube::Config::incluster().ok().with_context(|| match name {
                Some(name) => {
                    format!("the kubeconfig has no server for context {name:?}. See kubectl config view")
                }
                None => {
                    "no kubeconfig has a current context. Set KUBECONFIG, or pass --kubeconfig or --context"
                        .to_owned()
                }
            })?;
            cluster.server = Some(pod.cluster_url.to_string());
            cluster.certificate_authority = pod.root_cert_file;
            user.token_file = pod.auth_info.token_file.map(Into::into);
            namespace.get_or_insert(pod.default_namespace);
        }
        if explicit.is_none() && flags.context.is_none() {
            override_from_environment(&mut cluster, &mut user);
        }
        override_cluster(&mut cluster, flags);
        override_user(&mut user, flags)?;
        let server = server_url(non_empty(&cluster.server).unwrap_or_default())?;
        // Send credentials over plain HTTP only if the kubeconfig spells out `http://`. A missing scheme, or plain
        // HTTP in `--server`, may be a typo. In that case, keep only the impersonation settings, which are not
        // secret.
        let has_scheme = non_empty(&cluster.server).is_some_and(|url| url.contains("://"));
        let is_plain = server.scheme_str() == Some("http");
        if is_plain && (non_empty(&flags.server).is_some() || !has_scheme) {
            user = User {
                as_user: user.as_user,
                as_uid: user.as_uid,
                as_groups: user.as_groups,
                as_user_extra: user.as_user_extra,
                ..User::default()
            };
        }
        Ok(Self {
            prefers_direct: (is_in_cluster || is_plain) && non_empty(&cluster.proxy_url).is_none(),
            server,
            cluster,
            cluster_name: non_empty(&flags.cluster)
                .or(non_empty(&context.cluster))
                .map(str::to_owned),
            user,
            namespace: namespace.unwrap_or_else(|| "default".to_owned()),
        })
    }
}

/// The entry named `required`, or else the one named `optional` if it exists, or else an empty one.
fn take<T: Default>(
    entries: &mut BTreeMap<String, T>,
    kind: &str,
    required: Option<&str>,
    optional: Option<&str>,
) -> Result<T> {
    let Some(name) = required else {
        return Ok(optional.and_then(|name| entries.remove(name)).unwrap_or_default());
    };
    let entry = entries.remove(name);
    entry.with_context(|| {
        format!(
            "the kubeconfig has no {kind} {name:?}. It has: {}",
            list(entries.keys())
        )
    })
}

/// Applies the variables that kube's `Config::infer` reads. Ignoring them would silently drop an impersonation.
fn override_from_environment(cluster: &mut Cluster, user: &mut User) {
    if let Ok(url) = env::var("KUBE_RS_DEBUG_OVERRIDE_URL")
        && url.parse::<Uri>().is_ok()
    {
        cluster.server = Some(url);
    }
    if let Ok(name) = env::var("KUBE_RS_DEBUG_IMPERSONATE_USER") {
        user.as_user = Some(name);
    }
    if let Ok(groups) = env::var("KUBE_RS_DEBUG_IMPERSONATE_GROUP") {
        user.as_groups = Some(groups.split(',').map(str::to_owned).collect());
    }
}

fn override_cluster(cluster: &mut Cluster, flags: &Connection) {
    if let Some(server) = non_empty(&flags.server) {
        cluster.server = Some(server.to_owned());
        cluster.tls_server_name = None;
    }
    if let Some(name) = non_empty(&flags.tls_server_name) {
        cluster.tls_server_name = Some(name.to_owned());
    }
    if flags.certificate_authority.is_some() || flags.insecure_skip_tls_verify == Some(true) {
        cluster
            .certificate_authority
            .clone_from(&flags.certificate_authority);
        cluster.certificate_authority_data = None;
        cluster.insecure_skip_tls_verify = flags.insecure_skip_tls_verify;
    }
}

fn override_user(user: &mut User, flags: &Connection) -> Result<()> {
    let expose =
        |secret: &Option<SecretString>| secret.as_ref().map(|secret| secret.expose_secret().to_owned());
    let token = expose(&flags.token);
    if non_empty(&token).is_some() {
        user.token = token;
        user.token_file = None;
        user.username = None;
        user.auth_provider = None;
    }
    if let Some(path) = &flags.client_certificate {
        user.client_certificate = Some(path.clone());
        user.client_certificate_data = None;
        user.exec = None;
    }
    if let Some(path) = &flags.client_key {
        user.client_key = Some(path.clone());
        user.client_key_data = None;
    }
    for (field, flag) in [
        (&mut user.username, &flags.username),
        (&mut user.password, &expose(&flags.password)),
        (&mut user.as_user, &flags.as_user),
        (&mut user.as_uid, &flags.as_uid),
    ] {
        *field = non_empty(flag).or(non_empty(field)).map(str::to_owned);
    }
    if !flags.as_group.is_empty() {
        user.as_groups = Some(flags.as_group.clone());
    }
    let has_uid_or_group = user.as_uid.is_some() || user.as_groups.iter().any(|groups| !groups.is_empty());
    ensure!(
        user.as_user.is_some() || !has_uid_or_group,
        "impersonating a group or a UID needs a user. Add --as"
    );
    Ok(())
}

/// As in kubectl, a server without a scheme uses plain HTTP.
fn server_url(text: &str) -> Result<Uri> {
    let scheme = if text.contains("://") { "" } else { "http://" };
    let url = format!("{scheme}{text}").parse::<Uri>().ok();
    url.filter(|url| matches!(url.scheme_str(), Some("http" | "https")))
        .with_context(|| format!("the server {text:?} is not a URL such as https://192.0.2.1:6443"))
}
