//! Provides Kubernetes, etcd and helm as one command, `kc COMPONENT`: prebuilt, or built from source.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};

use super::{go, link};
use crate::process;
use crate::tools::conda;
use crate::workspace::Workspace;

/// The default version on machines with a conda client.
const PREBUILT: &str = "1.34.3";

/// The oldest minor version that the chart's `kubeVersion` admits.
const OLDEST_MINOR: u8 = 31;

const HELM: &str = "4.2.0";

/// The older versions that `cluster::versions` tests: a name, Kubernetes and Helm.
pub(super) const MATRIX: [(&str, &str, &str); 3] = [
    ("oldest-helm-3", "1.31.4", "3.14.4"),
    ("oldest-helm-4", "1.32.3", "4.0.0"),
    // The upgrade from 0.1.0 needs Kubernetes 1.33.
    ("newest-helm-3", "1.33.4", "3.19.0"),
];

/// Gives separate binaries the interface of the multi-call binary in `tests/cluster/cmd/kc`.
const DISPATCHER: &str = r#"#!/bin/sh
self=$(readlink -f "$0")
component=${1:?usage: kc COMPONENT [flags]}
shift
exec "${self%/*}/$component" "$@"
"#;

/// The `--kubernetes` flag of every command that starts a cluster.
#[derive(clap::Args, Default)]
pub(crate) struct Kubernetes {
    /// Kubernetes version, such as 1.33 or 1.34.3.
    ///
    /// The version in tests/cluster/go.mod is built from source; `source` selects it too. Other versions come from
    /// conda-forge and need micromamba, mamba or conda in the PATH. The default is a prebuilt version if one of those
    /// is present, and `source` otherwise.
    #[arg(long, value_name = "VERSION", value_parser = parse_version)]
    kubernetes: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Origin<'a> {
    Source,
    CondaForge(&'a str),
}

impl Kubernetes {
    /// Installs or builds the selected version. Returns the version and the path of `kc`.
    pub(super) fn ensure(&self, workspace: &Workspace) -> Result<(String, PathBuf)> {
        go::check_version(workspace)?;
        let source = go::kubernetes_version(workspace)?;
        let requested = self.kubernetes.as_deref();
        match choose(requested, &source, conda::client().is_some())? {
            Origin::CondaForge(version) => Ok((version.to_owned(), install(workspace, version, HELM)?)),
            Origin::Source => {
                if requested.is_none() {
                    process::note(
                        "Kubernetes is built from source; with micromamba in the PATH it is downloaded",
                    );
                }
                Ok((source, go::KC.ensure(workspace)?))
            }
        }
    }
}

fn parse_version(text: &str) -> Result<String> {
    let version = text.strip_prefix('v').unwrap_or(text);
    let numbers: Option<Vec<u8>> = version.split('.').map(|part| part.parse().ok()).collect();
    ensure!(
        text == "source"
            || matches!(
                numbers.as_deref(),
                Some([1, minor] | [1, minor, _]) if *minor >= OLDEST_MINOR
            ),
        "expected 1.{OLDEST_MINOR} or newer, written as 1.34 or 1.34.3, or `source`"
    );
    Ok(version.to_owned())
}

fn choose<'a>(requested: Option<&'a str>, source: &str, has_conda: bool) -> Result<Origin<'a>> {
    let source_minor = source.rsplit_once('.').map_or(source, |(minor, _)| minor);
    Ok(match requested {
        Some(version) if ["source", source, source_minor].contains(&version) => Origin::Source,
        _ if has_conda => Origin::CondaForge(requested.unwrap_or(PREBUILT)),
        None => Origin::Source,
        Some(version) => bail!(
            "--kubernetes {version} needs micromamba, mamba or conda in the PATH. \
             Install one, or use `--kubernetes source` to build {source} with Go."
        ),
    })
}

/// Installs prebuilt versions of Kubernetes and Helm, and returns the path of `kc`.
pub(super) fn install(workspace: &Workspace, version: &str, helm: &str) -> Result<PathBuf> {
    // The server package depends on the node package, which has the kubelet and kube-proxy.
    let [server, client] = ["server", "client"].map(|part| format!("kubernetes-{part}={version}"));
    let bin = conda::install(workspace, &[&server, &client, &format!("kubernetes-helm={helm}")]);
    let bin = bin.with_context(|| {
        format!(
            "cannot install Kubernetes {version}. Pass --kubernetes a version that \
             `micromamba search -c conda-forge kubernetes-server` lists, or `source` to build it with Go"
        )
    })?;
    // conda-forge's etcd, 3.4, is older than these Kubernetes versions support.
    link(&go::ETCD.ensure(workspace)?, &bin.join("etcd"))?;
    let kc = bin.join("kc");
    if !fs::read_to_string(&kc).is_ok_and(|script| script == DISPATCHER) {
        fs::write(&kc, DISPATCHER).with_context(|| format!("cannot write {}", kc.display()))?;
    }
    fs::set_permissions(&kc, fs::Permissions::from_mode(0o755))?;
    Ok(kc)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefers_prebuilt_binaries_and_never_substitutes_a_requested_version() {
        let origin = |requested, has_conda| choose(requested, "1.36.3", has_conda).ok();
        assert_eq!(origin(None, true), Some(Origin::CondaForge(PREBUILT)));
        assert_eq!(origin(None, false), Some(Origin::Source));
        for version in ["source", "1.36", "1.36.3"] {
            assert_eq!(origin(Some(version), true), Some(Origin::Source));
            assert_eq!(origin(Some(version), false), Some(Origin::Source));
        }
        for version in ["1.33", "1.3", "1.36.1"] {
            assert_eq!(origin(Some(version), true), Some(Origin::CondaForge(version)));
            assert_eq!(origin(Some(version), false), None);
        }
    }

    #[test]
    fn accepts_only_version_numbers() {
        assert_eq!(parse_version("v1.34.3").unwrap(), "1.34.3");
        for text in [
            "",
            "1",
            "latest",
            "1.20",
            "1.34.",
            "2.0",
            "1.34/../x",
            "1.34 curl",
        ] {
            assert!(parse_version(text).is_err(), "{text:?}");
        }
    }
}
