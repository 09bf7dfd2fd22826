//! Builds the workspace's binaries. They are linked statically because the images contain nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::packaging::arch::Arch;
use crate::packaging::toolchain::{self, Toolchain};
use crate::process;
use crate::workspace::Workspace;

/// The binaries that we ship, which are also the names of their packages and images.
pub(crate) const SHIPPED: [&str; 3] = ["ferrolb-controller", "ferrolb-speaker", "ferrolb-proxy"];

/// The kubectl plugin's package and binary.
pub(crate) const PLUGIN: &str = "kubectl-ferrolb";

/// Makes the plugin a released one when it is compiled. The speaker's image tells it the registry and the version.
pub(crate) const RELEASED_IMAGE_VARIABLE: &str = "FERROLB_RELEASED_IMAGE";

/// The allocator benchmark, an example of `ferrolb-core`.
pub(crate) const ALLOCATIONS: &str = "allocations";

/// The ciphers use narrow vectors: setting up wide ones takes longer than encrypting a gossip datagram.
const RUSTFLAGS: &str =
    r#"-C target-feature=+crt-static --cfg poly1305_backend="soft" --cfg chacha20_backend="sse2""#;

/// Each saves about 10 % of the file. Unwind tables are unused because a panic aborts.
const RELEASE_FLAGS: &str = "-C force-unwind-tables=no -C link-arg=-zpack-relative-relocs";

/// A fixed commit name keeps `git commit` from causing a rebuild.
const LAB_COMMIT: (&str, &str) = ("FERROLB_COMMIT", "lab-build");

/// The directory of the binaries for each architecture.
pub(crate) type Builds = BTreeMap<Arch, PathBuf>;

/// The flags that choose the binaries to ship.
#[derive(clap::Args)]
pub(crate) struct Selection {
    /// Architectures to build for [default: those of the nodes for `install`, all for `dist` and `push`].
    #[arg(long, value_enum, value_delimiter = ',')]
    arch: Vec<Arch>,
    /// Take static binaries from DIRECTORY/amd64 and DIRECTORY/arm64 instead of building them.
    #[arg(long, value_name = "DIRECTORY")]
    binaries: Option<PathBuf>,
}

impl Selection {
    pub(crate) const fn is_prebuilt(&self) -> bool {
        self.binaries.is_some()
    }

    /// Whether `--arch` leaves out an architecture, named as in Kubernetes.
    pub(crate) fn excludes(&self, architecture: &str) -> bool {
        !self.arch.is_empty() && !self.arch.iter().any(|arch| arch.to_string() == architecture)
    }

    pub(crate) fn build(
        &self,
        workspace: &Workspace,
        packages: &[&str],
        default: impl FnOnce() -> Result<Vec<Arch>>,
    ) -> Result<Builds> {
        let chosen = BTreeSet::from_iter(if self.arch.is_empty() {
            default()?
        } else {
            self.arch.clone()
        });
        if let Some(directory) = &self.binaries {
            return Ok(chosen
                .into_iter()
                .map(|arch| (arch, directory.join(arch.to_string())))
                .collect());
        }
        // Report a missing tool before the first long build.
        for arch in &chosen {
            Toolchain::ensure(workspace, *arch)?;
        }
        chosen
            .into_iter()
            .map(|arch| Ok((arch, build_for(workspace, Profile::Release, arch, packages)?)))
            .collect()
    }
}

/// A Cargo profile, with the compiler flags that belong to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Profile {
    /// Quick to build. The product, `ferrolb-lab` and the tests share its dependencies.
    Lab,
    /// What we ship, with link-time optimization.
    Release,
}

impl Profile {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Lab => "lab",
            Self::Release => "release",
        }
    }

    /// The directory that Cargo writes this machine's binaries to.
    pub(crate) fn directory(self, workspace: &Workspace) -> PathBuf {
        let target = match self {
            Self::Lab => lab_target(),
            Self::Release => toolchain::target(Arch::HOST),
        };
        workspace.target().join(target).join(self.name())
    }

    /// `cargo build` with the toolchain of the shipped binaries.
    fn cross_build(self, workspace: &Workspace, arch: Arch) -> Result<Command> {
        let mut build = workspace.cargo(&["build", "--locked", "--profile", self.name()]);
        let rustflags = match self {
            Self::Lab => {
                build.envs([LAB_COMMIT]);
                RUSTFLAGS.to_owned()
            }
            Self::Release => format!("{RUSTFLAGS} {RELEASE_FLAGS}"),
        };
        Toolchain::ensure(workspace, arch)?.configure(&mut build, &rustflags)?;
        Ok(build)
    }
}

/// The lab uses the host's own toolchain, so that the demo and the tests download no other.
fn lab_target() -> String {
    format!("{}-unknown-linux-gnu", Arch::HOST.cpu())
}

/// Sets the lab's target and compiler flags in a command that runs Cargo. Naming the target keeps `crt-static` away
/// from build scripts and proc macros.
pub(crate) fn configure_lab(command: &mut Command) {
    command
        .args(["--target", &lab_target()])
        .envs([("RUSTFLAGS", RUSTFLAGS), LAB_COMMIT]);
}

/// `cargo build` for the selected packages and targets of the lab.
pub(crate) fn lab_build(workspace: &Workspace, selection: &[&str]) -> Command {
    let mut command = workspace.cargo(&["build", "--profile", Profile::Lab.name()]);
    configure_lab(command.args(selection));
    command
}

/// Builds binaries in the lab profile and returns their directory.
pub(crate) fn build_lab(workspace: &Workspace, names: &[&str]) -> Result<PathBuf> {
    // Selecting the whole workspace gives the dependencies the same features for every binary.
    let mut build = lab_build(workspace, &["--workspace"]);
    build.args(names.iter().flat_map(|name| ["--bin", name]));
    process::step(&format!("building {}", names.join(", ")), || {
        process::run(&mut build)
    })?;
    Ok(Profile::Lab.directory(workspace))
}

/// Builds the shipped binaries and returns their directory.
pub(crate) fn build_release(workspace: &Workspace) -> Result<PathBuf> {
    build_for(workspace, Profile::Release, Arch::HOST, &SHIPPED)
}

/// Builds binaries for an architecture and returns their directory.
pub(crate) fn build_for(
    workspace: &Workspace,
    profile: Profile,
    arch: Arch,
    packages: &[&str],
) -> Result<PathBuf> {
    let mut build = profile.cross_build(workspace, arch)?;
    build.args(packages.iter().flat_map(|name| ["--package", name]));
    let title = format!("building {} for {arch} (several minutes)", packages.join(", "));
    process::step(&title, || process::run(&mut build))?;
    Ok(workspace
        .target()
        .join(toolchain::target(arch))
        .join(profile.name()))
}

/// Builds the allocator benchmark and returns its path.
pub(crate) fn build_allocations(workspace: &Workspace) -> Result<PathBuf> {
    let mut build = Profile::Release.cross_build(workspace, Arch::HOST)?;
    build.args(["--package", "ferrolb-core", "--example", ALLOCATIONS]);
    process::step("building the allocator benchmark", || process::run(&mut build))?;
    let examples = Profile::Release.directory(workspace).join("examples");
    Ok(examples.join(ALLOCATIONS))
}
