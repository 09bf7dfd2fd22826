//! `cargo xtask fuzz`: builds and runs the libFuzzer harness in `tests/fuzz`.
//!
//! Each target's invariants are in a `fuzz` module next to the code under test.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use clap::ValueEnum;

use crate::lab::artifacts::packages::{self, Apt};
use crate::process;
use crate::workspace::Workspace;

/// The coverage instrumentation of `cargo fuzz --sanitizer none`. Safe code needs no sanitizer, so this works on
/// stable Rust.
const FLAGS: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares";

/// Fuzz the parsers and state machines for panics, hangs and invariant violations.
///
/// On failure, prints the command that reproduces it. The corpus is kept between runs.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The fuzz target [default: each in turn].
    #[arg(value_enum)]
    target: Option<Target>,
    /// Run time per target.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Replay the input in this file.
    #[arg(long, requires = "target", conflicts_with = "seconds")]
    input: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Target {
    /// ARP, NDP and other frames received by the responder.
    Frames,
    /// Gossip datagrams and their decrypted payloads.
    Gossip,
    /// Ownership and state transfer messages from peers.
    Ownership,
    /// Netlink messages about links, addresses and routes.
    Interfaces,
    /// IPv6 router advertisements.
    Routers,
    /// BGP messages from a router.
    Bgp,
}

/// Selects the harness's separate workspace.
const MANIFEST: [&str; 3] = ["--locked", "--manifest-path", "tests/fuzz/Cargo.toml"];

/// Runs Clippy on the harness.
pub(crate) fn check(workspace: &Workspace) -> Result<()> {
    ensure_compiler()?;
    let mut command = workspace.cargo(&["clippy", "--quiet"]);
    process::run(command.args(MANIFEST).args(["--", "-D", "warnings"]))
}

/// libFuzzer is in C++.
fn ensure_compiler() -> Result<()> {
    packages::ensure_these(&mut Apt::default(), &[("c++", "g++")])
}

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    ensure_compiler()?;
    match args.target {
        Some(target) => target.run(workspace, args),
        None => Target::value_variants()
            .iter()
            .try_for_each(|target| target.run(workspace, args)),
    }
}

impl Target {
    fn run(self, workspace: &Workspace, args: &Args) -> Result<()> {
        let name = format!("{self:?}").to_lowercase();
        let directory = workspace.cache().join("fuzz").join(&name);
        let [corpus, seeds] = ["corpus", "seeds"].map(|name| directory.join(name));
        for directory in [&corpus, &seeds] {
            fs::create_dir_all(directory)
                .with_context(|| format!("cannot create {}", directory.display()))?;
        }
        let mut command = workspace.cargo(&["run", "--release", "--target", "host-tuple"]);
        command
            .args(MANIFEST)
            .env("RUSTFLAGS", FLAGS)
            .env("FERROLB_FUZZ", &name)
            .arg("--");
        if let Some(input) = &args.input {
            let input =
                fs::canonicalize(input).with_context(|| format!("cannot read {}", input.display()))?;
            return process::run(command.arg(input));
        }

        let found = directory.join("found");
        if found.exists() {
            fs::remove_file(&found).with_context(|| format!("cannot remove {}", found.display()))?;
        }
        command.env("FERROLB_SEEDS", &seeds).args([&corpus, &seeds]);
        command.arg(format!("-exact_artifact_path={}", found.display()));
        command.arg(format!("-max_total_time={}", args.seconds));
        command.args(["-timeout=10", "-print_final_stats=1"]);
        let title = format!("fuzzing {name} for {} s", args.seconds);
        let result = process::step(&title, || process::run(&mut command));
        if found.exists() {
            let found = found.display();
            bail!("input {found} fails; reproduce it with: cargo xtask fuzz {name} --input {found}");
        }
        result
    }
}
