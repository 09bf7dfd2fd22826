//! The releases in `tests/released/releases.txt`, built from git history into the cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::packaging::arch::Arch;
use crate::packaging::binaries::{self, PLUGIN, Profile, SHIPPED};
use crate::packaging::image;
use crate::process;
use crate::workspace::Workspace;

const TABLE: &str = include_str!("../../../tests/released/releases.txt");

/// `tests/src/bench/baseline.rs` names the same release.
const BASELINE: &str = "0.7.0";

/// Defines the lab profile for releases that predate it.
const LAB_PROFILE: [&str; 2] = [
    "--config=profile.lab.inherits='dev'",
    "--config=profile.lab.debug=false",
];

/// A row of the table.
pub(crate) struct Release {
    pub(crate) name: &'static str,
    /// Also the tag of its images.
    pub(crate) commit: &'static str,
    parts: Vec<&'static str>,
}

impl Release {
    pub(crate) fn all() -> Result<Vec<Self>> {
        let rows = TABLE.lines().filter(|line| !line.starts_with('#'));
        rows.map(|row| {
            Self::parse(row).with_context(|| format!("releases.txt: {row:?} needs a name and a commit"))
        })
        .collect()
    }

    /// The release that the benchmarks compare with.
    pub(crate) fn baseline() -> Result<Self> {
        let found = Self::all()?.into_iter().find(|release| release.name == BASELINE);
        found.context("releases.txt lacks the benchmarks' baseline")
    }

    fn parse(row: &'static str) -> Option<Self> {
        let mut words = row.split_whitespace();
        Some(Self {
            name: words.next()?,
            commit: words.next()?,
            parts: words.collect(),
        })
    }

    pub(crate) fn has(&self, part: &str) -> bool {
        self.parts.contains(&part)
    }

    /// Returns the cached source tree, which is `source/` in the directory of [`Self::build`].
    pub(crate) fn check_out(&self, workspace: &Workspace) -> Result<PathBuf> {
        let _lock = workspace.lock_cache()?;
        let (commit, directory) = (self.commit, self.directory(workspace));
        let source = directory.join("source");
        create_once(&source, |draft| {
            let archive = directory.join("source.tar");
            let mut git = Command::new("git");
            git.args(["archive", commit, "--output"]).arg(&archive);
            process::run(git.current_dir(workspace.root())).with_context(|| {
                format!(
                    "cannot export commit {commit}; in a shallow clone, run `git fetch --unshallow`, and if the \
                     history was squashed or rewritten, restore it"
                )
            })?;
            tar::Archive::new(fs::File::open(&archive)?).unpack(draft)?;
            Ok(fs::remove_file(archive)?)
        })?;
        Ok(source)
    }

    /// Returns a cached directory with the release's `source/`, binaries and `images/`.
    pub(crate) fn build(&self, workspace: &Workspace) -> Result<PathBuf> {
        let directory = self.directory(workspace);
        let release = workspace.other(self.check_out(workspace)?, directory.with_file_name("target"));
        let _lock = workspace.lock_cache()?;
        let images = self.images();
        let programs = images.iter().copied().chain(self.has("plugin").then_some(PLUGIN));
        create_once(&directory.join("images"), |draft| {
            // The releases share their dependencies, but Cargo would mistake one release's crates for another's.
            let mut clean = release.cargo(&["clean", "--quiet", "--workspace", "--profile=lab"]);
            binaries::configure_lab(clean.args(LAB_PROFILE));
            process::run(&mut clean)?;
            let mut build = binaries::lab_build(&release, &LAB_PROFILE);
            build.args(["--locked", "--workspace"]);
            build.envs([("FERROLB_COMMIT", self.commit), ("CARGO_INCREMENTAL", "0")]);
            build.args(programs.clone().flat_map(|name| ["--bin", name]));
            process::step(&format!("building release {} (once)", self.name), || {
                process::run(&mut build)
            })?;
            for name in programs {
                fs::copy(Profile::Lab.directory(&release).join(name), directory.join(name))?;
            }
            image::pack(&directory, Arch::HOST, &images, self.commit, draft)?;
            Ok(())
        })?;
        Ok(directory)
    }

    /// Returns a cached directory with the release's controller, speaker and proxy, built as they are shipped.
    pub(crate) fn build_optimized(&self, workspace: &Workspace) -> Result<PathBuf> {
        let directory = self.directory(workspace);
        let release = workspace.other(self.check_out(workspace)?, directory.join("target"));
        let release = release.with_variable("FERROLB_COMMIT", self.commit);
        let optimized = directory.join("optimized");
        create_once(&optimized, |draft| {
            // All packages, because together they decide the dependencies' features.
            let built = binaries::build_release(&release)?;
            for name in SHIPPED {
                fs::copy(built.join(name), draft.join(name))?;
            }
            Ok(fs::remove_dir_all(release.target())?)
        })?;
        Ok(optimized)
    }

    fn images(&self) -> Vec<&'static str> {
        let is_released = |name: &&str| self.has(name.trim_start_matches("ferrolb-"));
        SHIPPED.into_iter().filter(is_released).collect()
    }

    fn directory(&self, workspace: &Workspace) -> PathBuf {
        workspace.cache().join("releases").join(self.commit)
    }
}

/// Fills a directory unless it exists. An interrupted run leaves only a draft.
fn create_once(directory: &Path, fill: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    if !directory.exists() {
        let draft = directory.with_extension("new");
        fs::create_dir_all(&draft).with_context(|| format!("cannot create {}", draft.display()))?;
        fill(&draft)?;
        fs::rename(&draft, directory)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_has_the_images_of_its_parts() {
        let releases = Release::all().unwrap();
        assert_eq!((releases[0].name, releases[0].commit), ("0.1.0", "fb396c0"));
        assert_eq!(releases[0].images(), ["ferrolb-controller", "ferrolb-speaker"]);
        assert_eq!(releases[1].images(), SHIPPED);
    }
}
