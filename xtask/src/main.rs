//! `cargo xtask`: the installer for source builds, and the developer commands.
//!
//! Users run only `install`, which builds on `packaging`. The other commands are for developers. All modules share
//! `workspace` for paths, `process` for running programs and `tools` for pinned programs.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "command-line output")]

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};

use crate::checks::{ci, fuzz, lint, mutants};
use crate::generate::{crds, docs};
use crate::install::push;
use crate::lab::{cluster, demo};
use crate::packaging::image;
use crate::release::{compat, dist, publish, rehearse};
use crate::workspace::Workspace;

mod bench;
mod checks;
mod generate;
mod install;
mod lab;
mod packaging;
mod process;
mod release;
mod test;
mod tools;
mod workspace;

/// FerroLB developer commands.
#[derive(Parser)]
#[command(
    name = "cargo xtask",
    bin_name = "cargo xtask",
    disable_help_subcommand = true
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

/// Each command's help text is on its `Args` type.
#[derive(Subcommand)]
enum Command {
    Install(install::Args),
    Push(push::Args),
    Demo(demo::Args),
    Test(test::Args),
    Lint(lint::Args),
    Crds(crds::Args),
    Docs(docs::Args),
    Bench(bench::Args),
    Fuzz(fuzz::Args),
    Ci(ci::Args),
    Image(image::Args),
    Dist(dist::Args),
    Publish(publish::Args),
    Rehearse(rehearse::Args),
    Cluster(cluster::Args),
    Mutants(mutants::Args),
    Compat(compat::Args),
    /// Only the checks that `test` starts with. A test runs them in a guest.
    #[command(hide = true)]
    Preflight,
}

fn main() -> ExitCode {
    match run(Cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("\nerror: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(cli: Cli) -> Result<()> {
    let workspace = Workspace::find()?;
    match cli.command {
        Command::Install(args) => install::run(&workspace, &args),
        Command::Push(args) => push::run(&workspace, &args),
        Command::Dist(args) => dist::run(&workspace, &args),
        Command::Publish(args) => publish::run(&workspace, &args),
        Command::Rehearse(args) => rehearse::run(&workspace, &args),
        Command::Demo(args) => demo::run(&workspace, &args),
        Command::Test(args) => test::run(&workspace, &args),
        Command::Lint(args) => lint::run(&workspace, &args),
        Command::Crds(args) => crds::run(&workspace, &args),
        Command::Docs(args) => docs::run(&workspace, &args),
        Command::Bench(args) => bench::run(&workspace, &args),
        Command::Fuzz(args) => fuzz::run(&workspace, &args),
        Command::Ci(args) => ci::run(&workspace, &args),
        Command::Image(args) => image::run(&workspace, &args),
        Command::Cluster(args) => cluster::run(&workspace, &args),
        Command::Mutants(args) => mutants::run(&workspace, &args),
        Command::Compat(args) => compat::run(&workspace, &args),
        Command::Preflight => test::Args::default().preflight(),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use super::*;

    fn parse_error(line: &str) -> clap::Error {
        Cli::try_parse_from(line.split(' '))
            .err()
            .unwrap_or_else(|| panic!("`{line}` was accepted"))
    }

    #[test]
    fn every_command_has_help() {
        Cli::command().debug_assert();
        let commands = [
            "demo",
            "test",
            "lint",
            "crds",
            "docs",
            "bench",
            "fuzz",
            "ci",
            "image",
            "install",
            "push",
            "dist",
            "publish",
            "rehearse",
            "mutants",
            "compat record",
            "compat api",
            "cluster up",
            "cluster down",
            "cluster status",
        ];
        for command in commands {
            let help = parse_error(&format!("xtask {command} --help"));
            assert_eq!(help.kind(), ErrorKind::DisplayHelp, "{command}");
            let usage = format!("cargo xtask {command}");
            assert!(help.to_string().contains(&usage), "{command}: {help}");
        }
    }

    #[test]
    fn demo_rejects_invalid_node_counts() {
        for nodes in ["0", "1", "10", "many"] {
            let error = parse_error(&format!("xtask demo --nodes={nodes}"));
            assert!(
                error.to_string().contains(&format!("'{nodes}' for '--nodes")),
                "{error}"
            );
        }
    }
}
