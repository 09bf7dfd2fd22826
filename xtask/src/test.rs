//! `cargo xtask test`: prepares what the tests need and runs them with cargo-nextest.
//!
//! `.config/nextest.toml` selects and schedules the tests by their modules, such as `full` and `alone`.

use std::process::Command;

use anyhow::{Context, Result};

use self::tier::Tier;
use crate::lab::artifacts::{Artifacts, Kubernetes, debian};
use crate::lab::{cilium, preflight};
use crate::packaging::binaries::{self, Profile};
use crate::release::compat;
use crate::release::history::Release;
use crate::workspace::Workspace;
use crate::{process, tools};

mod moved;
mod tier;

/// Cargo's arguments for all tests and the binaries that they start.
const TARGETS: [&str; 5] = [
    "--locked",
    "--workspace",
    "--features=ferrolb-tests/e2e",
    "--bins",
    "--tests",
];

/// Run the tests of every feature, on real Kubernetes too, and list the slowest.
///
/// Installs or builds what the tests need. The api, lab and cluster tiers need root.
#[derive(clap::Args, Default)]
pub(crate) struct Args {
    /// Test the release binaries, and add repetition, scale, long waits, the upgrade tests, the
    /// tests of the tooling and the check of the crates' public API.
    #[arg(long)]
    full: bool,
    /// Run the tests that need a QEMU guest instead: cgroup v2, IPVS, VLANs, bonds, kernel modules and arm64.
    /// Needs Debian 12.
    #[arg(long, conflicts_with = "full")]
    vm: bool,
    /// Run a short form of each benchmark instead, and fail if one misses a budget. Needs an idle machine.
    #[arg(long, conflicts_with_all = ["full", "vm"])]
    benchmarks: bool,
    /// Run the tests with real Cilium instead. FERROLB_CILIUM_DIR must name a directory with its chart and images.
    #[arg(long, conflicts_with_all = ["full", "vm", "benchmarks", "tiers"])]
    cilium: bool,
    /// Only this tier; may be repeated. `--rung` is a deprecated alias.
    #[arg(long = "tier", alias = "rung", value_name = "TIER", value_enum)]
    tiers: Vec<Tier>,
    #[command(flatten)]
    kubernetes: Kubernetes,
    /// Only tests whose name contains one of these. Implies --full or --benchmarks if only that suite has a match.
    filter: Vec<String>,
    /// Passed to `cargo nextest run`, for example `--no-capture`.
    #[arg(last = true)]
    nextest_options: Vec<String>,
}

/// A profile of `.config/nextest.toml`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suite {
    Default,
    Full,
    Benchmarks,
    Vm,
    Cilium,
}

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    args.preflight()?;
    let suite = args.suite(workspace)?;
    let mut nextest = args.nextest(workspace, "run", suite)?;
    if args.needs_cluster() {
        prepare(workspace, args, suite)?.pass_to(&mut nextest);
    }
    // The strict time limits assume an idle machine. Only the full profile runs their tests alone.
    if std::env::var_os("FERROLB_STRICT").is_some() {
        nextest.env("NEXTEST_TEST_THREADS", "1");
    }
    let status = nextest.args(&args.nextest_options).status();
    let status = status.context("cannot start cargo-nextest")?;
    let is_whole_suite = suite == Suite::Full && args.tiers.is_empty() && args.filter.is_empty();
    let api = is_whole_suite.then(|| compat::check_api(workspace));
    anyhow::ensure!(status.success(), "the test run failed; see the output above");
    api.transpose()?;
    if matches!(suite, Suite::Default | Suite::Full) && args.selects_all_unit_tests() {
        run_doc_examples(workspace)?;
    }
    if suite == Suite::Default {
        process::note(
            "`cargo xtask test --full`, `--benchmarks`, `--vm` and `--cilium` run the skipped tests",
        );
    }
    Ok(())
}

fn prepare<'a>(workspace: &'a Workspace, args: &Args, suite: Suite) -> Result<Artifacts<'a>> {
    // An unoptimized proxy alone would saturate an emulated CPU.
    let is_release = !matches!(suite, Suite::Default | Suite::Cilium);
    let profile = if is_release {
        Profile::Release
    } else {
        Profile::Lab
    };
    let mut artifacts = Artifacts::prepare(workspace, &args.kubernetes, profile)?;
    artifacts.add(&debian::NEIGHBORS)?;
    artifacts.add(&debian::WEB)?;
    artifacts.add(&debian::ROUTERS)?;
    artifacts.add(&debian::REGISTRY)?;
    artifacts.add(&debian::SSH)?;
    artifacts.add(&debian::PROMETHEUS)?;
    if suite == Suite::Full {
        // First, because they fail in a shallow clone.
        for release in Release::all()? {
            artifacts.add_release(&release)?;
        }
        artifacts.add_version_matrix()?;
        artifacts.add(&debian::BROWSER)?;
        artifacts.add_released_plugin()?;
    }
    if matches!(suite, Suite::Full | Suite::Benchmarks) || args.ignores_default_filter() {
        artifacts.add(&debian::DNS)?;
        artifacts.add_kubeadm_images()?;
        artifacts.add_example_images()?;
    }
    if args.vm {
        artifacts.add_guests()?;
    }
    build(workspace)?;
    if suite == Suite::Benchmarks {
        artifacts.add_allocations()?;
        artifacts.add_optimized_release(&Release::baseline()?)?;
    }
    if is_release {
        binaries::build_release(workspace)?;
    }
    artifacts.add_product()?;
    artifacts.add_plugin()?;
    Ok(artifacts)
}

/// Builds all tests and the binaries that they start.
pub(crate) fn build(workspace: &Workspace) -> Result<()> {
    process::step("building the tests", || {
        process::run(&mut binaries::lab_build(workspace, &TARGETS))
    })
}

/// Runs the examples in doc comments, which cargo-nextest does not support.
fn run_doc_examples(workspace: &Workspace) -> Result<()> {
    let mut test = workspace.cargo(&["test", "--quiet", "--locked", "--workspace", "--doc"]);
    test.args(["--features=ferrolb-tests/e2e", "--profile", Profile::Lab.name()]);
    binaries::configure_lab(&mut test);
    process::step("running the doc examples", || process::run(&mut test))
}

impl Args {
    /// Checks that this machine can run the selected tiers.
    pub(crate) fn preflight(&self) -> Result<()> {
        if self.cilium {
            cilium::directory()?;
        }
        if self.needs_cluster() {
            preflight::check().context("cannot run the end-to-end tests (`cargo test` runs the others)")?;
        }
        if self.tiers.is_empty() || self.tiers.contains(&Tier::Lab) {
            preflight::check_bridge_netfilter()?;
        }
        Ok(())
    }

    fn selects_all_unit_tests(&self) -> bool {
        self.filter.is_empty() && (self.tiers.is_empty() || self.tiers.contains(&Tier::Unit))
    }

    fn needs_cluster(&self) -> bool {
        self.tiers.is_empty() || self.tiers.iter().any(|tier| tier.needs_cluster())
    }

    /// `cargo nextest VERB` for the selected tests.
    pub(crate) fn nextest(&self, workspace: &Workspace, verb: &str, suite: Suite) -> Result<Command> {
        let mut command = workspace.command(&tools::NEXTEST.ensure(workspace)?, &["nextest", verb]);
        command
            .args(TARGETS)
            .args(["--cargo-profile", Profile::Lab.name()]);
        binaries::configure_lab(&mut command);
        command.args(match suite {
            Suite::Default => None,
            Suite::Full => Some("--profile=full"),
            Suite::Benchmarks => Some("--profile=benchmarks"),
            Suite::Vm => Some("--profile=vm"),
            Suite::Cilium => Some("--profile=cilium"),
        });
        if suite == Suite::Cilium {
            command.env(cilium::VARIABLE, cilium::directory()?);
        }
        if matches!(suite, Suite::Full | Suite::Benchmarks) {
            command.envs([("FERROLB_FULL", "1"), ("FERROLB_STRICT", "1")]);
        } else {
            // Every Go program inherits GOGC, and trades memory for less garbage collection.
            command.env("FERROLB_LAB_LEAN", "1").env("GOGC", "400");
        }
        // `#[ignore]` marks the unit tests that need root.
        if preflight::is_root() {
            command.arg("--run-ignored=all");
        }
        for tier in &self.tiers {
            command.arg("--filterset").arg(tier.filterset());
        }
        command.args(self.filter.iter().map(|filter| moved::current_filter(filter)));
        Ok(command)
    }

    /// Whether the tests of `--full` may run, with the default suite's binaries.
    fn ignores_default_filter(&self) -> bool {
        let mut options = self.nextest_options.iter();
        options.any(|option| option == "--ignore-default-filter")
    }

    /// The requested suite, or a later one if only that has a test with one of the names.
    fn suite(&self, workspace: &Workspace) -> Result<Suite> {
        let (requested, later): (_, &[_]) = match self {
            Self { vm: true, .. } => return Ok(Suite::Vm),
            Self { cilium: true, .. } => return Ok(Suite::Cilium),
            Self { benchmarks: true, .. } => return Ok(Suite::Benchmarks),
            Self { full: true, .. } => (Suite::Full, &[Suite::Benchmarks]),
            _ => (Suite::Default, &[Suite::Full, Suite::Benchmarks]),
        };
        if !self.filter.is_empty() && !self.ignores_default_filter() {
            for &suite in [requested].iter().chain(later) {
                let mut list = self.nextest(workspace, "list", suite)?;
                if !process::output(list.arg("--message-format=oneline"))?
                    .trim()
                    .is_empty()
                {
                    return Ok(suite);
                }
            }
        }
        Ok(requested)
    }
}
