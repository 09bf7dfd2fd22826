//! Builds the previous release from git history, for the upgrade test.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::arch::Arch;
use crate::binaries::{self, Profile};
use crate::workspace::Workspace;
use crate::{image, process};

/// The commit of the release, and the tag of its images.
const COMMIT: &str = "fb396c0";

const PACKAGES: [&str; 2] = ["ferrolb-controller", "ferrolb-speaker"];

/// Returns a cached directory with the release's `source/`, binaries and `images/`.
pub(super) fn ensure(workspace: &Workspace) -> Result<PathBuf> {
    let _lock = workspace.lock_cache()?;
    let directory = workspace.cache().join("releases").join(COMMIT);
    if directory.exists() {
        return Ok(directory);
    }
    let draft = directory.with_extension("new");
    process::step(&format!("building release {COMMIT} (once)"), || {
        let release = check_out(workspace, COMMIT, &draft)?;
        let mut build = binaries::release_command(&release, &PACKAGES);
        process::run(build.arg("--locked").env("FERROLB_COMMIT", COMMIT))?;
        for name in PACKAGES {
            fs::copy(Profile::Release.directory(&release).join(name), draft.join(name))?;
        }
        image::pack(&draft, Arch::HOST, &PACKAGES, COMMIT, &draft.join("images"))?;
        fs::remove_dir_all(release.target())?;
        Ok(fs::rename(&draft, &directory)?)
    })?;
    Ok(directory)
}

/// Unpacks a commit into `source/` of a directory.
pub(super) fn check_out(workspace: &Workspace, commit: &str, directory: &Path) -> Result<Workspace> {
    fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    // In a shared target directory, Cargo would mistake the working tree's crates for the release's.
    let release = workspace.other(directory.join("source"), directory.join("target"));
    let archive = directory.join("source.tar");
    let mut git = Command::new("git");
    git.args(["archive", commit, "--output"]).arg(&archive);
    process::run(git.current_dir(workspace.root())).with_context(|| {
        format!("the upgrade tests need commit {commit}; in a shallow clone, run `git fetch --unshallow`")
    })?;
    tar::Archive::new(fs::File::open(&archive)?).unpack(release.root())?;
    fs::remove_file(archive)?;
    Ok(release)
}
