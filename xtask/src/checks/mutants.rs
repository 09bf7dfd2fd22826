//! `cargo xtask mutants`: runs cargo-mutants on the election. `.cargo/mutants.toml` selects the files and tests.

use std::fs;

use anyhow::{Context, Result, ensure};

use crate::workspace::Workspace;
use crate::{process, tools};

/// Exit codes of cargo-mutants. A timeout takes precedence over a missed mutant.
const MISSED: i32 = 2;
const TIMED_OUT: i32 = 3;

/// Inject bugs into the election code, one at a time, and fail if the tests miss one.
///
/// Every mutant needs a rebuild, so use a filter.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Only files whose path contains one of these.
    filter: Vec<String>,
    /// Passed to `cargo mutants`, for example `--list` or `--in-diff FILE`.
    #[arg(last = true)]
    options: Vec<String>,
}

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    let program = tools::MUTANTS.ensure(workspace)?;
    let mutants = || {
        let mut command = workspace.command(&program, &["mutants", "--package=ferrolb-core"]);
        // In a shared target directory, Cargo could reuse a mutated build for the working tree.
        command.env_remove("CARGO_TARGET_DIR");
        command
    };
    // Filter by exclusion: `--file` only adds to the configured files, and `--re` ignores "delete field" mutants.
    let files = process::output(mutants().arg("--list-files"))?;
    let (selected, skipped): (Vec<_>, Vec<_>) = files
        .lines()
        .partition(|file| args.filter.is_empty() || args.filter.iter().any(|text| file.contains(text)));
    ensure!(
        !selected.is_empty(),
        "no file matches {:?}; `cargo xtask mutants -- --list-files` lists them",
        args.filter
    );

    let output = workspace.target();
    fs::create_dir_all(output).with_context(|| format!("cannot create {}", output.display()))?;
    let mut command = mutants();
    command.args(skipped.iter().map(|file| format!("--exclude={file}")));
    let status = command.arg("--output").arg(output).args(&args.options).status();
    let status = status.context("cannot start cargo-mutants")?;
    if !matches!(status.code(), Some(MISSED | TIMED_OUT)) {
        ensure!(status.success(), "cargo-mutants failed; see the output above");
        return Ok(());
    }
    // A mutant that makes a test hang counts as caught.
    let path = output.join("mutants.out/missed.txt");
    let missed = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(
        missed.is_empty(),
        "the tests miss the mutants in {}",
        path.display()
    );
    Ok(())
}
