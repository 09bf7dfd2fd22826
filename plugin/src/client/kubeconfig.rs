//! Reads and merges kubeconfig files by kubectl's rules, which are more lenient than the `kube` crate's rules.
//!
//! Any field may be missing, null or empty. No type implements `Debug`, because most hold secrets.

use std::collections::{BTreeMap, HashMap};
use std::io::ErrorKind;
use std::path::{Path, PathBuf, is_separator};
use std::{env, fs};

use anyhow::{Context as _, Result, anyhow};
use base64::prelude::{BASE64_STANDARD, Engine};
use kube::config::ExecInteractiveMode;
use serde::Deserialize;
use serde_json::Value;

/// The merged files. The first file that has a name defines it.
#[derive(Default)]
pub(super) struct Kubeconfig {
    pub(super) current_context: Option<String>,
    pub(super) contexts: BTreeMap<String, Context>,
    pub(super) clusters: BTreeMap<String, Cluster>,
    pub(super) users: BTreeMap<String, User>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Document {
    current_context: Option<String>,
    contexts: Option<Vec<Entry>>,
    clusters: Option<Vec<Entry>>,
    users: Option<Vec<Entry>>,
}

#[derive(Deserialize)]
struct Entry {
    name: Option<String>,
    context: Option<Context>,
    cluster: Option<Cluster>,
    user: Option<User>,
}

#[derive(Default, Deserialize)]
pub(super) struct Context {
    pub(super) cluster: Option<String>,
    pub(super) user: Option<String>,
    pub(super) namespace: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Cluster {
    pub(super) server: Option<String>,
    pub(super) tls_server_name: Option<String>,
    pub(super) insecure_skip_tls_verify: Option<bool>,
    pub(super) certificate_authority: Option<PathBuf>,
    pub(super) certificate_authority_data: Option<String>,
    pub(super) proxy_url: Option<String>,
    pub(super) extensions: Option<Vec<Extension>>,
}

#[derive(Deserialize)]
pub(super) struct Extension {
    pub(super) name: Option<String>,
    pub(super) extension: Option<Value>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct User {
    pub(super) token: Option<String>,
    #[serde(rename = "tokenFile")]
    pub(super) token_file: Option<PathBuf>,
    pub(super) client_certificate: Option<PathBuf>,
    pub(super) client_certificate_data: Option<String>,
    pub(super) client_key: Option<PathBuf>,
    pub(super) client_key_data: Option<String>,
    pub(super) username: Option<String>,
    pub(super) password: Option<String>,
    pub(super) exec: Option<Exec>,
    pub(super) auth_provider: Option<AuthProvider>,
    #[serde(rename = "as")]
    pub(super) as_user: Option<String>,
    pub(super) as_uid: Option<String>,
    pub(super) as_groups: Option<Vec<String>>,
    pub(super) as_user_extra: Option<HashMap<String, Vec<String>>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Exec {
    pub(super) api_version: Option<String>,
    pub(super) command: Option<PathBuf>,
    pub(super) args: Option<Vec<String>>,
    pub(super) env: Option<Vec<Variable>>,
    pub(super) install_hint: Option<String>,
    pub(super) interactive_mode: Option<ExecInteractiveMode>,
    pub(super) provide_cluster_info: Option<bool>,
}

#[derive(Deserialize)]
pub(super) struct Variable {
    pub(super) name: Option<String>,
    pub(super) value: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct AuthProvider {
    pub(super) name: Option<String>,
    pub(super) config: Option<BTreeMap<String, Option<String>>>,
}

impl Kubeconfig {
    /// Reads `explicit`, or else the files that exist among those in `KUBECONFIG`, or else `~/.kube/config`.
    pub(super) fn read(explicit: Option<&Path>) -> Result<Self> {
        let list = env::var_os("KUBECONFIG")
            .filter(|list| env::split_paths(list).any(|path| !path.as_os_str().is_empty()));
        let paths: Vec<PathBuf> = match (explicit, list) {
            (Some(path), _) => vec![path.to_owned()],
            (None, Some(list)) => env::split_paths(&list).collect(),
            (None, None) => Vec::from_iter(default_path()),
        };
        let mut merged = Self::default();
        for path in paths {
            let context = || format!("cannot read the kubeconfig {}", path.display());
            let bytes = match fs::read(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound && explicit.is_none() => continue,
                result => result.with_context(context)?,
            };
            for document in parse(&bytes).with_context(context)? {
                merged.add(document, path.parent().unwrap_or(&path));
            }
        }
        Ok(merged)
    }

    /// Adds the entries whose names are still undefined. Relative paths are resolved against the file's
    /// `directory`.
    fn add(&mut self, document: Document, directory: &Path) {
        let resolve = |path: &mut Option<PathBuf>| {
            *path = path
                .take()
                .filter(|path| !path.as_os_str().is_empty())
                .map(|path| directory.join(path));
        };
        self.current_context = non_empty(&self.current_context)
            .or(non_empty(&document.current_context))
            .map(str::to_owned);
        for Entry { name, context, .. } in document.contexts.into_iter().flatten() {
            self.contexts
                .entry(name.unwrap_or_default())
                .or_insert(context.unwrap_or_default());
        }
        for Entry { name, cluster, .. } in document.clusters.into_iter().flatten() {
            let mut cluster = cluster.unwrap_or_default();
            resolve(&mut cluster.certificate_authority);
            self.clusters.entry(name.unwrap_or_default()).or_insert(cluster);
        }
        for Entry { name, user, .. } in document.users.into_iter().flatten() {
            let mut user = user.unwrap_or_default();
            resolve(&mut user.token_file);
            resolve(&mut user.client_certificate);
            resolve(&mut user.client_key);
            // A bare name is looked up in PATH.
            if let Some(Exec { command, .. }) = &mut user.exec
                && command
                    .as_ref()
                    .is_some_and(|path| path.to_string_lossy().contains(is_separator))
            {
                resolve(command);
            }
            self.users.entry(name.unwrap_or_default()).or_insert(user);
        }
    }
}

/// `~/.kube/config`. On Windows, kubectl takes the first of three home directories that has the file.
fn default_path() -> Option<PathBuf> {
    let variable = |name: &str| env::var_os(name).filter(|value| cfg!(windows) && !value.is_empty());
    let on_drive = variable("HOMEDRIVE").zip(variable("HOMEPATH"));
    let preferred = [
        variable("HOME").map(PathBuf::from),
        on_drive.map(|(drive, path)| Path::new(&drive).join(path)),
    ];
    let config = |home: PathBuf| home.join(".kube").join("config");
    let found = preferred
        .into_iter()
        .flatten()
        .map(config)
        .find(|path| path.exists());
    found.or_else(|| env::home_dir().map(config))
}

/// Parses a kubeconfig file. An error gives only the position, because the parser's message may quote a secret.
fn parse(mut bytes: &[u8]) -> Result<Vec<Document>> {
    let options = serde_saphyr::options! {
        duplicate_keys: serde_saphyr::DuplicateKeyPolicy::LastWins,
    };
    let documents: Result<_, _> = serde_saphyr::read_with_options(&mut bytes, options).collect();
    documents.map_err(|error| {
        let line = error.location().map_or(1, |location| location.line());
        anyhow!("line {line} is not valid. See the cause with: kubectl config view")
    })
}

/// The value, unless it is empty.
pub(super) fn non_empty(value: &Option<String>) -> Option<&str> {
    value.as_deref().filter(|text| !text.is_empty())
}

/// The content of the field `NAME-data`, or else of the file in the field `NAME`.
pub(super) fn load(name: &str, data: &Option<String>, file: &Option<PathBuf>) -> Result<Option<Vec<u8>>> {
    if let Some(data) = non_empty(data) {
        let decoded = BASE64_STANDARD
            .decode(data.split_whitespace().collect::<String>())
            .ok();
        return decoded
            .map(Some)
            .with_context(|| format!("{name}-data is not base64"));
    }
    let read =
        |path: &PathBuf| fs::read(path).with_context(|| format!("cannot read {name} {}", path.display()));
    file.as_ref().map(read).transpose()
}

impl User {
    /// The `gcp` auth provider, which takes precedence over the user's other tokens.
    pub(super) fn gcp(&self) -> Option<&AuthProvider> {
        self.auth_provider
            .as_ref()
            .filter(|provider| non_empty(&provider.name) == Some("gcp"))
    }
}

impl Cluster {
    pub(super) fn authority_pem(&self) -> Result<Option<Vec<u8>>> {
        load(
            "certificate-authority",
            &self.certificate_authority_data,
            &self.certificate_authority,
        )
    }
}
