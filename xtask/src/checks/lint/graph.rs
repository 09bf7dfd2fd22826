//! Enforces crate layering on the resolved dependency graph. In particular, `core` must stay free of I/O.

use std::collections::BTreeSet;

use anyhow::{Result, bail};

use crate::process;
use crate::workspace::Workspace;

/// Crates that a package must not depend on, directly or transitively. Dev and build dependencies are exempt.
struct Rule {
    /// The package.
    package: &'static str,
    /// The reason, for the error message.
    because: &'static str,
    /// Forbidden crate names; a trailing `*` matches any suffix.
    forbidden: &'static [&'static str],
}

const RULES: [Rule; 7] = [
    Rule {
        package: "ferrolb-core",
        because: "core has no I/O, no runtime, no clock and no source of randomness of its own",
        forbidden: &[
            "tokio*",
            "mio",
            "async-*",
            "kube*",
            "k8s-openapi",
            "hyper*",
            "rustls*",
            "socket2",
            "nix",
            "libc",
            "rustix",
            "rtnetlink",
            "netlink-*",
            "pnet_datalink",
            "pnet_sys",
            "tracing-subscriber",
            "getrandom",
            "chrono",
            "ferrolb-*",
        ],
    },
    Rule {
        package: "ferrolb-crds",
        because: "crds only converts between core and Kubernetes types",
        forbidden: &[
            "ferrolb-runtime",
            "ferrolb-controller",
            "ferrolb-speaker",
            "rtnetlink",
            "pnet_datalink",
            "pnet_sys",
        ],
    },
    Rule {
        package: "ferrolb-runtime",
        because: "runtime is shared by the binaries and independent of the CRDs",
        forbidden: &["ferrolb-crds", "ferrolb-controller", "ferrolb-speaker"],
    },
    Rule {
        package: "ferrolb-controller",
        because: "the binaries communicate only through the API",
        forbidden: &["ferrolb-speaker", "pnet_datalink", "aws-lc-rs", "openssl-sys"],
    },
    Rule {
        package: "ferrolb-proxy",
        because: "the binaries communicate only through the API",
        forbidden: &[
            "ferrolb-controller",
            "ferrolb-speaker",
            "aws-lc-rs",
            "openssl-sys",
        ],
    },
    Rule {
        package: "ferrolb-speaker",
        because: "the binaries communicate only through the API, and pnet_datalink is promiscuous by default",
        forbidden: &["ferrolb-controller", "pnet_datalink", "aws-lc-rs", "openssl-sys"],
    },
    Rule {
        package: "kubectl-ferrolb",
        because: "the plugin runs on workstations, so it must not need Linux",
        forbidden: &[
            "ferrolb-runtime",
            "nix",
            "rtnetlink",
            "netlink-*",
            "seccompiler",
            "aws-lc-rs",
            "openssl-sys",
        ],
    },
];

/// Checks every rule.
pub(crate) fn check(workspace: &Workspace) -> Result<()> {
    let mut broken = Vec::new();
    for rule in &RULES {
        for name in dependencies(workspace, rule.package)? {
            if let Some(pattern) = rule.forbidden.iter().find(|pattern| matches(pattern, &name)) {
                broken.push(format!(
                    "{} depends on {name} ({pattern}): {}",
                    rule.package, rule.because
                ));
            }
        }
    }
    if !broken.is_empty() {
        bail!(
            "{}\n    `cargo tree -e normal -p PACKAGE -i NAME` shows the dependency path",
            broken.join("\n    ")
        );
    }
    Ok(())
}

/// The names of a package's transitive normal dependencies.
fn dependencies(workspace: &Workspace, package: &str) -> Result<BTreeSet<String>> {
    let arguments = [
        "tree",
        "--locked",
        "--package",
        package,
        "--edges",
        "normal",
        "--prefix",
        "none",
        "--format",
        "{p}",
    ];
    let tree = process::output(&mut workspace.cargo(&arguments))?;
    let names = tree
        .lines()
        .filter_map(|line| line.split_whitespace().next())
        .map(str::to_owned);
    let names: BTreeSet<_> = names.filter(|name| name != package).collect();
    if names.is_empty() {
        bail!("cargo tree shows no dependency of {package}: this check would prove nothing");
    }
    Ok(names)
}

fn matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => name == pattern,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_trailing_star_matches_a_prefix() {
        assert!(matches("kube*", "kube-client"));
        assert!(matches("kube*", "kube"));
        assert!(!matches("kube", "kube-client"));
        assert!(!matches("pnet_datalink", "pnet_packet"));
    }
}
