//! Cargo plugins and other tools at pinned versions, installed into the cache on first use.

pub(crate) mod conda;

use std::path::PathBuf;

use anyhow::Result;

use crate::process;
use crate::workspace::Workspace;

/// A tool whose crate, conda-forge package and binary have the same name.
pub(crate) struct Tool {
    name: &'static str,
    version: &'static str,
    on_conda_forge: bool,
}

pub(crate) const DENY: Tool = Tool {
    name: "cargo-deny",
    version: "0.19.0",
    on_conda_forge: true,
};

pub(crate) const MACHETE: Tool = Tool {
    name: "cargo-machete",
    version: "0.9.1",
    on_conda_forge: true,
};

pub(crate) const MDBOOK: Tool = Tool {
    name: "mdbook",
    version: "0.5.2",
    on_conda_forge: true,
};

pub(crate) const MUTANTS: Tool = Tool {
    name: "cargo-mutants",
    version: "27.1.0",
    on_conda_forge: false,
};

pub(crate) const NEXTEST: Tool = Tool {
    name: "cargo-nextest",
    version: "0.9.132",
    on_conda_forge: true,
};

/// Reads only the rustdoc formats of recent toolchains, so it is raised together with `rust-toolchain.toml`.
pub(crate) const SEMVER_CHECKS: Tool = Tool {
    name: "cargo-semver-checks",
    version: "0.51.0",
    on_conda_forge: false,
};

impl Tool {
    /// Returns the binary: from conda-forge, or built from source.
    pub(crate) fn ensure(&self, workspace: &Workspace) -> Result<PathBuf> {
        let Self { name, version, .. } = self;
        let root = workspace.cache().join(format!("tools/{name}-{version}"));
        let built = root.join("bin").join(name);
        if built.is_file() {
            return Ok(built);
        }
        if self.on_conda_forge {
            match conda::install(workspace, &[&format!("{name}={version}")]) {
                Ok(directory) => return Ok(directory.join(name)),
                Err(error) => process::note(&format!("no prebuilt {name}: {error:#}")),
            }
        }
        let mut install = workspace.cargo(&["install", "--quiet", "--locked", name, "--version", version]);
        // Without a target directory, Cargo builds in a temporary one and removes it.
        install.arg("--root").arg(&root).env_remove("CARGO_TARGET_DIR");
        process::step(&format!("building {name} (several minutes, once)"), || {
            process::run(&mut install)
        })?;
        Ok(built)
    }
}
