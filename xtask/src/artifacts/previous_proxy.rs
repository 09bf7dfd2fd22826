//! Builds the first released proxy from git history, for the test of mixed versions.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;

use super::previous_release;
use crate::binaries::Profile;
use crate::process;
use crate::workspace::Workspace;

const COMMIT: &str = "5da2781";

const PACKAGE: &str = "ferrolb-proxy";

/// Returns the cached binary.
pub(super) fn ensure(workspace: &Workspace) -> Result<PathBuf> {
    let _lock = workspace.lock_cache()?;
    let program = workspace
        .cache()
        .join("releases")
        .join(format!("{PACKAGE}-{COMMIT}"));
    if program.exists() {
        return Ok(program);
    }
    let draft = program.with_extension("new");
    process::step(&format!("building the proxy of {COMMIT} (once)"), || {
        let release = previous_release::check_out(workspace, COMMIT, &draft)?;
        process::run(&mut Profile::Lab.cargo_build(&release, &["--locked", "--package", PACKAGE]))?;
        fs::rename(Profile::Lab.directory(&release).join(PACKAGE), &program)?;
        Ok(fs::remove_dir_all(&draft)?)
    })?;
    Ok(program)
}
