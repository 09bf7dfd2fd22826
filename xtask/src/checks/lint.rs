//! `cargo xtask lint`: runs all static checks, cheapest first, and reports every failure.

use anyhow::{Result, bail};

use crate::checks::fuzz;
use crate::generate::{crds, docs};
use crate::workspace::Workspace;
use crate::{process, tools};

mod chart;
mod cycles;
mod deny;
mod eslint;
mod graph;
mod modules;
mod workflows;

/// Check formatting, Clippy, ESLint, workflows, dependencies, licenses, docs, generated files and crate layering.
#[derive(clap::Args, Default)]
pub(crate) struct Args {
    /// Only the checks whose name contains this text. `advisories` needs the internet, and runs only when named.
    filter: Option<String>,
}

type Check = fn(&Workspace) -> Result<()>;

const CHECKS: [(&str, Check); 15] = [
    ("format", format),
    ("every source file is compiled", modules::check),
    ("dependency layering", graph::check),
    ("import cycles", cycles::check),
    ("chart and workspace agree", chart::check),
    ("every page is in the site", docs::check),
    ("unused dependencies", unused_dependencies),
    ("licenses, bans and sources", deny::check),
    ("workflows", workflows::check),
    ("eslint", eslint::check),
    ("clippy", clippy),
    ("each crate alone", alone),
    ("fuzzers", fuzz::check),
    ("generated CRDs", crds::check),
    ("docs", rustdoc),
];

const ADVISORIES: (&str, Check) = ("advisories", deny::check_advisories);

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    let wanted = |name: &str| {
        args.filter
            .as_ref()
            .is_none_or(|text| name.contains(text.as_str()))
    };
    let mut checks: Vec<_> = CHECKS.into_iter().filter(|(name, _)| wanted(name)).collect();
    if args.filter.as_deref() == Some(ADVISORIES.0) {
        checks.push(ADVISORIES);
    }
    if checks.is_empty() {
        let names: Vec<_> = CHECKS
            .iter()
            .chain([&ADVISORIES])
            .map(|(name, _)| *name)
            .collect();
        bail!(
            "no check matches {:?}; the checks are: {}",
            args.filter.as_deref().unwrap_or_default(),
            names.join("; ")
        );
    }
    let mut failed = Vec::new();
    for (name, check) in &checks {
        if let Err(error) = process::step(name, || check(workspace)) {
            eprintln!("    {error:#}");
            failed.push(*name);
        }
    }
    if !failed.is_empty() {
        bail!(
            "{} of {} checks failed: {}",
            failed.len(),
            checks.len(),
            failed.join("; ")
        );
    }
    println!("lint: {} checks passed", checks.len());
    Ok(())
}

fn format(workspace: &Workspace) -> Result<()> {
    process::run(&mut workspace.cargo(&["fmt", "--all", "--check"]))?;
    let fuzz = ["fmt", "--check", "--manifest-path", "tests/fuzz/Cargo.toml"];
    process::run(&mut workspace.cargo(&fuzz))
}

/// Searches each crate's source for the names in its `[dependencies]`. Unused features go undetected.
fn unused_dependencies(workspace: &Workspace) -> Result<()> {
    let machete = tools::MACHETE.ensure(workspace)?;
    // With `CARGO` set, it assumes that Cargo started it and skips the first argument.
    process::run(
        workspace
            .command(&machete, &["--skip-target-dir"])
            .env_remove("CARGO"),
    )
}

fn clippy(workspace: &Workspace) -> Result<()> {
    let arguments = [
        "clippy",
        "--quiet",
        "--workspace",
        "--all-targets",
        "--features=ferrolb-tests/e2e",
        "--locked",
        "--",
        "-D",
        "warnings",
    ];
    process::run(&mut workspace.cargo(&arguments))
}

/// Checks each crate separately, because feature unification in a workspace build can hide a missing feature.
fn alone(workspace: &Workspace) -> Result<()> {
    for package in workspace.packages()? {
        process::run(&mut workspace.cargo(&["check", "--quiet", "--locked", "--package", &package.name]))?;
    }
    Ok(())
}

fn rustdoc(workspace: &Workspace) -> Result<()> {
    let arguments = [
        "doc",
        "--quiet",
        "--workspace",
        "--no-deps",
        "--locked",
        "--document-private-items",
    ];
    process::run(workspace.cargo(&arguments).env("RUSTDOCFLAGS", "-D warnings"))
}
