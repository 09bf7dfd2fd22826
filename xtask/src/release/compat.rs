//! `cargo xtask compat`: records a release, and compares the crates' public API with the releases'.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::Subcommand;

use crate::lab::artifacts::{Artifacts, Kubernetes};
use crate::packaging::binaries::Profile;
use crate::release::history::Release;
use crate::workspace::Workspace;
use crate::{lab, process, tools};

const LIBRARIES: [&str; 5] = [
    "ferrolb-core",
    "ferrolb-crds",
    "ferrolb-runtime",
    "ferrolb-controller",
    "ferrolb-speaker",
];

/// The flags with which cargo-semver-checks runs rustdoc.
const RUSTDOCFLAGS: &str = "-Z unstable-options --output-format=json --document-private-items --document-hidden-items --cap-lints=allow";

/// Guard the releases that tests/released/releases.txt lists.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Build and install a release, and record its interface in tests/released/NAME. Needs root.
    Record {
        /// The release's version or commit in the table.
        name: String,
        #[command(flatten)]
        kubernetes: Kubernetes,
    },
    /// Check the crates' public API against the releases with cargo-semver-checks.
    Api,
}

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    match &args.verb {
        Verb::Record { name, kubernetes } => {
            let release = Release::all()?
                .into_iter()
                .find(|release| release.name == name || release.commit == name);
            let release =
                release.with_context(|| format!("add {name} to tests/released/releases.txt first"))?;
            let artifacts = Artifacts::prepare(workspace, kubernetes, Profile::Lab)?;
            artifacts.add_release(&release)?;
            lab::run(
                workspace,
                Some(&artifacts),
                &["record".into(), release.name.into()],
            )
        }
        Verb::Api => check_api(workspace),
    }
}

/// Fails if the working tree breaks a user of a released crate. Additions and deprecations pass.
pub(crate) fn check_api(workspace: &Workspace) -> Result<()> {
    let tool = tools::SEMVER_CHECKS.ensure(workspace)?;
    let current = rustdoc(workspace, "working-tree", workspace.root().into())?;
    let mut failed = Vec::new();
    for release in Release::all()?.iter().filter(|release| release.has("rust-api")) {
        let baseline = rustdoc(workspace, release.name, release.check_out(workspace)?)?;
        for library in LIBRARIES {
            let file = format!("{}.json", library.replace('-', "_"));
            // Without a release type, raising the version number would permit a breaking change.
            let mut check = workspace.command(&tool, &["semver-checks", "--release-type=minor"]);
            check.arg("--baseline-rustdoc").arg(baseline.join(&file));
            check.arg("--current-rustdoc").arg(current.join(&file));
            let title = format!("{library} against {}", release.name);
            if process::step(&title, || process::run(&mut check)).is_err() {
                failed.push(title);
            }
        }
    }
    ensure!(
        failed.is_empty(),
        "the public API check failed: {}",
        failed.join(", ")
    );
    Ok(())
}

/// Writes the libraries' rustdoc JSON and returns its directory. cargo-semver-checks could do that, but it would
/// ignore `Cargo.lock` and build the dependencies once per crate.
fn rustdoc(workspace: &Workspace, name: &str, source: PathBuf) -> Result<PathBuf> {
    // Its own target directory, because RUSTC_BOOTSTRAP invalidates other builds.
    let tree = workspace.other(source, workspace.target().join("public-api"));
    // The trees share their dependencies, but Cargo would mistake one tree's crates for another's.
    process::run(&mut tree.cargo(&["clean", "--quiet", "--workspace"]))?;
    let mut doc = tree.cargo(&["doc", "--quiet", "--locked", "--lib", "--no-deps"]);
    doc.args(LIBRARIES.iter().flat_map(|name| ["--package", name]))
        .env("RUSTC_BOOTSTRAP", "1")
        .env("RUSTDOCFLAGS", RUSTDOCFLAGS)
        .env("FERROLB_COMMIT", name);
    process::step(&format!("extracting the public API of {name}"), || {
        process::run(&mut doc)
    })?;
    let directory = tree.target().join(name);
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    fs::rename(tree.target().join("doc"), &directory)?;
    Ok(directory)
}
