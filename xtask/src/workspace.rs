//! Locates the source tree and the cache, and prepares Cargo commands.
//!
//! Only xtask itself is built inside the clone, so a fresh clone reuses earlier builds.

use std::env;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::process;

/// The paths that every command needs.
#[derive(Clone, Debug)]
pub(crate) struct Workspace {
    /// The top of the source tree.
    root: PathBuf,
    /// Downloads and slow builds: `~/.cache/ferrolb`, or under `XDG_CACHE_HOME`.
    cache: PathBuf,
    /// Cargo's target directory: `CARGO_TARGET_DIR`, else in the cache.
    target: PathBuf,
    /// Further environment variables of Cargo commands.
    variables: Vec<(&'static str, String)>,
}

/// A workspace package, from `cargo metadata`.
#[derive(Clone, Debug)]
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) version: String,
    /// The directory of its `Cargo.toml`.
    pub(crate) directory: PathBuf,
    /// The root file of each of its targets.
    pub(crate) roots: Vec<PathBuf>,
}

impl Workspace {
    /// Finds the workspace that `cargo xtask` was started in.
    pub(crate) fn find() -> Result<Self> {
        let manifest =
            env::var_os("CARGO_MANIFEST_DIR").context("start this as `cargo xtask`, inside the clone")?;
        let root = Path::new(&manifest)
            .parent()
            .context("the xtask directory has no parent")?
            .to_path_buf();
        let cache = cache_home()?.join("ferrolb");
        let target = match env::var_os("CARGO_TARGET_DIR") {
            Some(directory) => env::current_dir()?.join(directory),
            None => cache.join("target"),
        };
        let workspace = Self {
            root,
            cache,
            target,
            variables: Vec::new(),
        };
        workspace.open_lock()?;
        Ok(workspace)
    }

    fn open_lock(&self) -> Result<File> {
        let file = fs::create_dir_all(&self.cache).and_then(|()| File::create(self.cache.join("lock")));
        let cache = self.cache.to_string_lossy();
        let cache = shlex::try_quote(&cache)?;
        file.with_context(|| {
            format!(
                "cannot write to the cache {cache}. If a run under sudo left it to root, \
                 take it back with `sudo chown -R \"$USER\" {cache} ~/.cargo target`"
            )
        })
    }

    /// The top of the source tree.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// The cache outside the clone.
    pub(crate) fn cache(&self) -> &Path {
        &self.cache
    }

    /// Cargo's target directory.
    pub(crate) fn target(&self) -> &Path {
        &self.target
    }

    /// Another source tree and target directory that use the same cache.
    pub(crate) fn other(&self, root: PathBuf, target: PathBuf) -> Self {
        Self {
            root,
            target,
            ..self.clone()
        }
    }

    /// The same workspace, with a variable for the compiler.
    pub(crate) fn with_variable(&self, name: &'static str, value: &str) -> Self {
        let mut workspace = self.clone();
        workspace.variables.push((name, value.to_owned()));
        workspace
    }

    /// Keeps other runs out of the cache until the returned file is closed. Not reentrant.
    pub(crate) fn lock_cache(&self) -> Result<File> {
        let file = self.open_lock()?;
        if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
            process::note("waiting for another cargo xtask that is filling the cache");
        }
        file.lock()
            .with_context(|| format!("cannot lock {}", self.cache.display()))?;
        Ok(file)
    }

    /// A Cargo command for this workspace and target directory.
    pub(crate) fn cargo(&self, arguments: &[&str]) -> Command {
        let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        self.command(Path::new(&cargo), arguments)
    }

    /// The same for a Cargo plugin.
    pub(crate) fn command(&self, program: &Path, arguments: &[&str]) -> Command {
        let mut command = Command::new(program);
        command
            .args(arguments)
            .current_dir(&self.root)
            .envs(self.variables.iter().cloned())
            .env("CARGO_TARGET_DIR", &self.target);
        // `cargo run` sets these for xtask. Build scripts that track them would trigger rebuilds whenever xtask or
        // its path changes.
        for (name, _) in env::vars_os() {
            let is_about_xtask =
                |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
            if name.to_str().is_some_and(is_about_xtask) {
                command.env_remove(name);
            }
        }
        command
    }

    /// Every package of the workspace.
    pub(crate) fn packages(&self) -> Result<Vec<Package>> {
        let json = process::output(&mut self.cargo(&["metadata", "--no-deps", "--format-version", "1"]))?;
        let metadata: Value = serde_json::from_str(&json).context("cargo metadata printed no JSON")?;
        let packages = metadata.get("packages").and_then(Value::as_array);
        let packages = packages.context("cargo metadata has no packages")?;
        packages.iter().map(Package::parse).collect()
    }
}

impl Package {
    fn parse(json: &Value) -> Result<Self> {
        let text = |value: &Value, key: &str| value.get(key)?.as_str().map(str::to_owned);
        let parsed = (|| {
            let directory = Path::new(&text(json, "manifest_path")?).parent()?.to_path_buf();
            let targets = json.get("targets")?.as_array()?.iter();
            let roots = targets
                .map(|target| text(target, "src_path").map(PathBuf::from))
                .collect::<Option<_>>()?;
            Some(Self {
                name: text(json, "name")?,
                version: text(json, "version")?,
                directory,
                roots,
            })
        })();
        parsed.with_context(|| format!("unexpected package format in cargo metadata: {json}"))
    }
}

fn cache_home() -> Result<PathBuf> {
    if let Some(path) = env::var_os("XDG_CACHE_HOME").filter(|path| !path.is_empty()) {
        return Ok(path.into());
    }
    match env::var_os("HOME") {
        Some(home) => Ok(Path::new(&home).join(".cache")),
        None => bail!("cannot locate the build cache: set XDG_CACHE_HOME or HOME"),
    }
}
