//! The manifest from which krew installs the kubectl plugin.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use super::platform::Platform;
use super::plugin::LICENSE;
use crate::packaging::image::TAG;

pub(super) const MANIFEST: &str = "ferrolb-krew.yaml";

/// Separates the repository from the tag in the URL of a GitHub release's file.
const RELEASES: &str = "/releases/download/";

/// Renders the manifest from the SHA-256 digest of each platform's archive.
pub(super) fn manifest(download_url: &str, digests: &BTreeMap<Platform, String>) -> String {
    let homepage = download_url
        .split_once(RELEASES)
        .map(|(repository, _)| format!("  homepage: \"{repository}\"\n"))
        .unwrap_or_default();
    let mut text = format!(
        "\
apiVersion: krew.googlecontainertools.github.com/v1alpha2
kind: Plugin
metadata:
  name: ferrolb
spec:
  version: v{TAG}
{homepage}  shortDescription: Inspect and operate the FerroLB load balancer
  description: |
    Shows the status of FerroLB, a LoadBalancer for bare-metal Kubernetes,
    explains why a Service is pending or unreachable, drains nodes, and
    migrates from MetalLB, kube-vip and Cilium.
  platforms:
"
    );
    for (platform, digest) in digests {
        let Platform { os, arch } = platform;
        let (archive, executable) = (platform.archive(), platform.executable());
        text += &format!(
            r#"  - selector:
      matchLabels:
        os: {os}
        arch: {arch}
    uri: "{download_url}/{archive}"
    sha256: "{digest}"
    files:
    - from: {executable}
      to: .
    - from: {LICENSE}
      to: .
    bin: {executable}
"#
        );
    }
    text
}

/// This version's GitHub release. Before the repository is known, the owner of a GHCR registry stands in.
pub(super) fn default_download_url(source_url: &str, registry: &str) -> String {
    if !source_url.is_empty() {
        return format!("{source_url}{RELEASES}v{TAG}");
    }
    let owner = registry
        .strip_prefix("ghcr.io/")
        .and_then(|path| path.split('/').next())
        .unwrap_or("ferrolb");
    format!("https://github.com/{owner}/ferrolb{RELEASES}v{TAG}")
}

/// Accepts a URL to which a file name can be appended, and which needs no escaping in quoted YAML.
pub(super) fn parse_download_url(text: &str) -> Result<String> {
    let text = text.trim_end_matches('/');
    let is_plain = |c: char| c.is_ascii_graphic() && !"\"\\?#".contains(c);
    ensure!(
        matches!(text.split_once("://"), Some(("http" | "https", rest)) if !rest.starts_with('/'))
            && text.chars().all(is_plain),
        "write an HTTP or HTTPS URL without spaces, query or fragment, as in https://example.org/ferrolb/v{TAG}"
    );
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packaging::arch::Arch;
    use crate::release::dist::platform::Os;

    #[test]
    fn lists_each_packed_platform_with_its_own_archive() {
        let digests = [(Os::Windows, Arch::Amd64, "22"), (Os::Linux, Arch::Arm64, "11")]
            .map(|(os, arch, digest)| (Platform { os, arch }, digest.to_owned()));
        let text = manifest("https://example.org/a", &BTreeMap::from(digests));
        let (head, platforms) = text.split_once("  platforms:\n").unwrap();
        assert!(
            head.contains(&format!("\n  version: v{TAG}\n  shortDescription: ")),
            "{head}"
        );
        let expected = r#"  - selector:
      matchLabels:
        os: linux
        arch: arm64
    uri: "https://example.org/a/kubectl-ferrolb-linux-arm64.tar.gz"
    sha256: "11"
    files:
    - from: kubectl-ferrolb
      to: .
    - from: LICENSE
      to: .
    bin: kubectl-ferrolb
  - selector:
      matchLabels:
        os: windows
        arch: amd64
    uri: "https://example.org/a/kubectl-ferrolb-windows-amd64.tar.gz"
    sha256: "22"
    files:
    - from: kubectl-ferrolb.exe
      to: .
    - from: LICENSE
      to: .
    bin: kubectl-ferrolb.exe
"#;
        assert_eq!(platforms, expected);
    }

    #[test]
    fn default_url_and_homepage_follow_the_repository() {
        for (source_url, registry, name) in [
            ("https://github.com/Me/lb", "ghcr.io/me", "Me/lb"),
            ("", "ghcr.io/me", "me/ferrolb"),
            ("", "ghcr.io/me/lb", "me/ferrolb"),
            ("", "nas:5000/me", "ferrolb/ferrolb"),
        ] {
            let url = default_download_url(source_url, registry);
            let repository = format!("https://github.com/{name}");
            assert_eq!(url, format!("{repository}/releases/download/v{TAG}"));
            let text = manifest(&url, &BTreeMap::new());
            assert!(
                text.contains(&format!("\n  homepage: \"{repository}\"\n")),
                "{text}"
            );
        }
    }

    #[test]
    fn accepts_only_a_plain_http_url() {
        for text in ["http://nas:8080", "https://example.org/a%20b/v1/"] {
            assert_eq!(parse_download_url(text).unwrap(), text.trim_end_matches('/'));
        }
        for text in [
            "",
            "example.org/a",
            "https://",
            "https:///a",
            "oci://example.org",
            "https://example.org/a b",
            "https://example.org/a?b",
            "https://example.org/\"",
        ] {
            assert!(parse_download_url(text).is_err(), "{text}");
        }
    }
}
