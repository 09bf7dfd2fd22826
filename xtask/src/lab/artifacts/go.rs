//! Builds the Go programs in `tests/cluster` and caches them by a hash of their inputs.
//!
//! Later runs need only the 150 MB binary, not Go's 3 GB build cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use sha2::{Digest, Sha256};

use crate::process;
use crate::workspace::Workspace;

/// Cached builds per program, so that switching branches does not force a rebuild.
const KEPT: usize = 3;

/// The Go module, relative to the workspace.
const MODULE: &str = "tests/cluster";

/// A program of the Go module or of one of its dependencies.
pub(super) struct Program {
    name: &'static str,
    /// The argument of `go build`.
    package: &'static str,
    /// Build tags, which leave out unused parts of upstream.
    tags: &'static str,
    /// The expected build time, for the progress output.
    build_time: &'static str,
}

pub(super) const KCTOOLS: Program = Program {
    name: "kctools",
    package: "./cmd/kctools",
    tags: "",
    build_time: "seconds",
};

pub(super) const TESTAPP: Program = Program {
    name: "testapp",
    package: "./cmd/testapp",
    tags: "",
    build_time: "seconds",
};

pub(super) const ETCD: Program = Program {
    name: "etcd",
    package: "go.etcd.io/etcd/server/v3",
    tags: "",
    build_time: "about a minute",
};

pub(super) const KC: Program = Program {
    name: "kc",
    package: "./cmd/kc",
    tags: "selinux,providerless",
    build_time: "6 to 16 minutes on two cores, 800 MB of modules",
};

/// Fails if Go is too old for the module and cannot fetch a newer toolchain.
pub(super) fn check_version(workspace: &Workspace) -> Result<()> {
    let mut list = Command::new("go");
    process::output(
        list.args(["list", "-m"])
            .current_dir(workspace.root().join(MODULE)),
    )
    .map(drop)
    .context("install the Go version that tests/cluster/go.mod names (https://go.dev/doc/install)")
}

impl Program {
    /// Builds the program unless it is cached, and returns its path.
    pub(super) fn ensure(&self, workspace: &Workspace) -> Result<PathBuf> {
        let _lock = workspace.lock_cache()?;
        let module = workspace.root().join(MODULE);
        let version = process::output(Command::new("go").arg("version").current_dir(&module))?;
        let ldflags = ldflags(&kubernetes_version(workspace)?);
        let key = self.key(&module, &[&version, &ldflags])?;
        let directory = workspace.cache().join(format!("cluster/{}-{key}", self.name));
        if !directory.exists() {
            process::step(
                &format!("building {} ({}, once)", self.name, self.build_time),
                || {
                    let mut build = go_build(workspace, &module);
                    build.args(["-tags", self.tags, "-ldflags", &ldflags]);
                    self.build(build, &directory)
                },
            )?;
        }
        Ok(directory.join(self.name))
    }

    /// Hashes the program's sources and build settings.
    fn key(&self, module: &Path, settings: &[&str]) -> Result<String> {
        let mut files = vec![module.join("go.mod"), module.join("go.sum")];
        if let Some(local) = self.package.strip_prefix("./") {
            let sources = module.join(local);
            for entry in
                fs::read_dir(&sources).with_context(|| format!("cannot read {}", sources.display()))?
            {
                files.push(entry?.path());
            }
        }
        files.sort();
        let mut hash = Sha256::new();
        hash.update(format!("{settings:?} {}", self.tags));
        for file in files {
            let data = fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?;
            hash.update(file.file_name().unwrap_or_default().as_encoded_bytes());
            hash.update(data.len().to_le_bytes());
            hash.update(data);
        }
        Ok(hash
            .finalize()
            .iter()
            .take(8)
            .map(|byte| format!("{byte:02x}"))
            .collect())
    }

    /// Builds in a temporary directory and renames it, so that the cache never holds a partial build.
    fn build(&self, mut build: Command, directory: &Path) -> Result<()> {
        let new = directory.with_extension("new");
        if new.exists() {
            fs::remove_dir_all(&new).with_context(|| format!("cannot remove {}", new.display()))?;
        }
        fs::create_dir_all(&new).with_context(|| format!("cannot create {}", new.display()))?;
        let program = new.join(self.name);
        build.arg("-o").arg(&program).arg(self.package);
        process::run(&mut build)?;
        fs::rename(&new, directory).with_context(|| format!("cannot create {}", directory.display()))?;
        self.prune(directory)
    }

    /// Removes the oldest builds of this program beyond [`KEPT`].
    fn prune(&self, newest: &Path) -> Result<()> {
        let cluster = newest.parent().context("the build directory has no parent")?;
        let mut builds = Vec::new();
        for entry in fs::read_dir(cluster)? {
            let entry = entry?;
            let name = entry.file_name();
            let is_own = name
                .to_str()
                .and_then(|name| name.strip_prefix(self.name))
                .is_some_and(|rest| rest.starts_with('-'));
            if is_own {
                builds.push((entry.metadata()?.modified()?, entry.path()));
            }
        }
        builds.sort();
        builds.reverse();
        for (_, path) in builds.into_iter().skip(KEPT) {
            fs::remove_dir_all(&path).with_context(|| format!("cannot remove {}", path.display()))?;
        }
        Ok(())
    }
}

/// A static build whose bytes do not depend on where the clone is.
fn go_build(workspace: &Workspace, module: &Path) -> Command {
    let mut command = Command::new("go");
    command
        .args(["build", "-trimpath"])
        .current_dir(module)
        .env("CGO_ENABLED", "0")
        .env("GOFLAGS", "-buildvcs=false")
        .env("GOWORK", "off")
        .env("GOCACHE", workspace.cache().join("go-build"));
    command
}

/// The Kubernetes version that the module requires, without the `v`.
pub(super) fn kubernetes_version(workspace: &Workspace) -> Result<String> {
    let path = workspace.root().join(MODULE).join("go.mod");
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    text.lines()
        .find_map(|line| line.trim().strip_prefix("k8s.io/kubernetes v"))
        .map(str::to_owned)
        .with_context(|| format!("{} does not require k8s.io/kubernetes", path.display()))
}

/// Stamps the version into the components as upstream's build does. Their version skew checks need it.
fn ldflags(version: &str) -> String {
    let tag = format!("v{version}");
    let mut numbers = version.split('.');
    let (major, minor) = (numbers.next().unwrap_or("1"), numbers.next().unwrap_or("0"));
    let mut flags = String::from("-s -w");
    for package in ["k8s.io/component-base/version", "k8s.io/client-go/pkg/version"] {
        for (name, value) in [
            ("gitVersion", tag.as_str()),
            ("gitMajor", major),
            ("gitMinor", minor),
            ("gitTreeState", "clean"),
            ("gitCommit", "module"),
            ("buildDate", "2026-01-01T00:00:00Z"),
        ] {
            flags.push_str(&format!(" -X {package}.{name}={value}"));
        }
    }
    flags
}
