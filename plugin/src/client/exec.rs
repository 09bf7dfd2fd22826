//! Runs an exec credential plugin.

use std::env;
use std::io::{IsTerminal, stdin};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::config::{ExecAuthCluster, ExecInteractiveMode};
use serde::Deserialize;
use serde_json::json;

use super::kubeconfig::{Cluster, Exec, non_empty};

/// The cluster's extension that configures the plugin.
const EXTENSION: &str = "client.authentication.k8s.io/exec";

#[derive(Deserialize)]
struct ExecCredential {
    status: Status,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Status {
    pub(super) token: Option<String>,
    pub(super) client_certificate_data: Option<String>,
    pub(super) client_key_data: Option<String>,
    pub(super) expiration_timestamp: Option<Time>,
}

/// Runs the plugin and returns its credentials. Errors omit the plugin's arguments, environment and output, which
/// may all be secret.
pub(super) fn run(plugin: &Exec, cluster: &Cluster) -> Result<Status> {
    let program = plugin
        .command
        .as_ref()
        .context("the user's exec has no command")?;
    let name = format!("the credential plugin {}", program.display());
    let is_interactive = match plugin.interactive_mode {
        Some(ExecInteractiveMode::Always) => true,
        Some(ExecInteractiveMode::Never) => false,
        // Piped input belongs to `-f -`.
        Some(ExecInteractiveMode::IfAvailable) | None => stdin().is_terminal(),
    };
    let spec = match plugin.provide_cluster_info {
        Some(true) => json!({"interactive": is_interactive, "cluster": describe(cluster)?}),
        Some(false) | None => json!({"interactive": is_interactive}),
    };
    let request = json!({"apiVersion": plugin.api_version, "kind": "ExecCredential", "spec": spec});
    let variables = plugin.env.iter().flatten();
    let found = if cfg!(windows) {
        with_windows_extension(program)
    } else {
        None
    };
    let output = Command::new(found.as_ref().unwrap_or(program))
        .args(plugin.args.iter().flatten())
        .envs(variables.filter_map(|variable| {
            Some((
                non_empty(&variable.name)?,
                variable.value.as_deref().unwrap_or_default(),
            ))
        }))
        .env("KUBERNETES_EXEC_INFO", request.to_string())
        .stdin(if is_interactive {
            Stdio::inherit()
        } else {
            Stdio::null()
        })
        .stderr(Stdio::inherit())
        .output();
    let output = output.with_context(|| match non_empty(&plugin.install_hint) {
        Some(hint) => format!(
            "cannot start {name} ({})",
            hint.split_whitespace().collect::<Vec<_>>().join(" ")
        ),
        None => format!("cannot start {name}"),
    })?;
    ensure!(output.status.success(), "{name} failed with {}", output.status);
    let credential = serde_saphyr::from_slice::<ExecCredential>(&output.stdout).ok();
    let status = credential.map(|credential| credential.status);
    status
        .filter(|status| {
            non_empty(&status.token)
                .or(non_empty(&status.client_certificate_data))
                .is_some()
        })
        .with_context(|| format!("{name} did not print an ExecCredential with a token or a certificate"))
}

/// Finds `gcloud.cmd` for `gcloud`, as kubectl does. [`Command`] tries only `.exe`.
fn with_windows_extension(program: &Path) -> Option<PathBuf> {
    let files: Vec<_> = if program.components().count() > 1 {
        vec![program.to_owned()]
    } else {
        let path = env::var_os("PATH")?;
        // Like kubectl, never runs a program just because it is in the current directory.
        let directories = env::split_paths(&path).filter(|directory| directory.is_absolute());
        directories.map(|directory| directory.join(program)).collect()
    };
    files
        .iter()
        .flat_map(|file| ["com", "exe", "bat", "cmd"].map(|extension| file.with_added_extension(extension)))
        .find(|file| file.is_file())
}

/// The cluster's details, for a plugin with `provideClusterInfo`.
fn describe(cluster: &Cluster) -> Result<ExecAuthCluster> {
    let mut extensions = cluster.extensions.iter().flatten();
    let extension = extensions.find(|entry| non_empty(&entry.name) == Some(EXTENSION));
    Ok(ExecAuthCluster {
        server: cluster.server.clone(),
        insecure_skip_tls_verify: cluster.insecure_skip_tls_verify,
        certificate_authority_data: cluster.authority_pem()?,
        proxy_url: cluster.proxy_url.clone(),
        tls_server_name: cluster.tls_server_name.clone(),
        config: extension.and_then(|entry| entry.extension.clone()),
    })
}
