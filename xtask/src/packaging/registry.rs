//! Pushes images with skopeo and charts with Helm. Each uses the credentials of its own login or of `docker login`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::process;

/// The flags that name a registry.
#[derive(clap::Args)]
pub(crate) struct Registry {
    /// Where the images go, such as registry.example.org/ferrolb. The nodes must be able to pull from it.
    #[arg(long = "registry", value_name = "HOST/PATH", value_parser = parse)]
    pub(crate) path: String,
    /// Allow plain HTTP or an unverified certificate. Implied for localhost.
    #[arg(long)]
    insecure_registry: bool,
}

impl Registry {
    /// Fails if the registry does not answer, so that no time is spent on a build.
    pub(crate) fn check(&self) -> Result<()> {
        process::require("skopeo", "On Debian or Ubuntu, run: sudo apt-get install skopeo")?;
        let output = Command::new("skopeo")
            .args([
                "--command-timeout=15s",
                "list-tags",
                &format!("--tls-verify={}", self.verifies_tls()),
            ])
            .arg(format!("docker://{}/ferrolb-controller", self.path))
            .output()?;
        // Any other error comes from the registry itself, which need not know the image yet.
        let error = String::from_utf8_lossy(&output.stderr);
        let cause = error
            .split_once("pinging ")
            .map(|(_, cause)| cause.replace(['"', '\\', '\n'], ""));
        ensure!(
            cause.is_none(),
            "--registry {}: cannot reach the {}. Check the host and port; for plain HTTP, add --insecure-registry",
            self.path,
            cause.unwrap_or_default()
        );
        Ok(())
    }

    /// Pushes `DIRECTORY/NAME.tar` with all its platforms.
    pub(crate) fn push(&self, directory: &Path, name: &str, tag: &str) -> Result<()> {
        let reference = format!("{}/{name}:{tag}", self.path);
        let mut copy = Command::new("skopeo");
        copy.args([
            "copy",
            "--quiet",
            "--all",
            &format!("--dest-tls-verify={}", self.verifies_tls()),
        ])
        .args([format!("oci-archive:{name}.tar"), format!("docker://{reference}")])
        .current_dir(directory);
        process::step(&format!("pushing {reference}"), || process::run(&mut copy)).with_context(|| {
            format!(
                "cannot push. If access was denied, run `skopeo login {}`",
                host(&self.path)
            )
        })
    }

    /// Pushes a packaged chart to `charts/ferrolb`, where releases have it too.
    pub(crate) fn push_chart(&self, archive: &Path) -> Result<()> {
        let destination = format!("oci://{}/charts", self.path);
        // Unlike skopeo, Helm does not fall back from HTTPS to plain HTTP.
        let attempts: &[Option<&str>] = if self.verifies_tls() {
            &[None]
        } else {
            &[Some("--insecure-skip-tls-verify"), Some("--plain-http")]
        };
        process::step(&format!("pushing {destination}/ferrolb"), || {
            let mut errors = String::new();
            for &flag in attempts {
                let mut push = Command::new("helm");
                push.arg("push").arg(archive).arg(&destination).args(flag);
                let output = push.output().context("cannot start helm")?;
                if output.status.success() {
                    return Ok(());
                }
                errors.push_str(&String::from_utf8_lossy(&output.stderr));
            }
            bail!(
                "cannot push the chart. If access was denied, run `helm registry login {}`. Helm printed:\n{}",
                host(&self.path),
                errors.trim_end()
            )
        })
    }

    fn verifies_tls(&self) -> bool {
        !self.insecure_registry
            && !matches!(
                host(&self.path).split(':').next(),
                Some("localhost" | "127.0.0.1")
            )
    }
}

fn host(path: &str) -> &str {
    path.split_once('/').map_or(path, |(host, _)| host)
}

/// Container tools would take a name without a host for an account on a public registry.
pub(crate) fn parse(text: &str) -> Result<String> {
    let text = text.trim_end_matches('/');
    let is_name = |part: &str| {
        !part.is_empty()
            && part
                .chars()
                .all(|c| matches!(c, 'a'..='z' | '0'..='9' | '.' | '-' | '_'))
    };
    let host = host(text);
    let (name, port) = host.split_once(':').unwrap_or((host, "443"));
    let is_host =
        is_name(name) && port.parse::<u16>().is_ok() && (host.contains(['.', ':']) || host == "localhost");
    ensure!(
        is_host && text.split('/').skip(1).all(is_name),
        "write HOST[:PORT]/PATH in lowercase, without scheme or tag, as in registry.example.org/ferrolb"
    );
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_a_host_with_an_optional_path() {
        for text in ["nas:5000", "localhost/a", "example.org/a/b_c/"] {
            assert_eq!(parse(text).unwrap(), text.trim_end_matches('/'));
        }
        for text in [
            "",
            "me/ferrolb",
            "https://example.org",
            "example.org/Me",
            "example.org/a:1",
            "example.org/a,b=c",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
