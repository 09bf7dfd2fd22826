//! `cargo xtask image`: builds the container images without a container engine.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde_json::json;

use self::oci::Image;
use crate::packaging::arch::Arch;
use crate::packaging::binaries;
use crate::packaging::digest::digest;
use crate::process;
use crate::workspace::Workspace;

pub(crate) mod oci;

/// The chart's default repository. It only names the images of a source build, which are never pulled. A release has
/// the registry that `dist` was given.
pub(crate) const REPOSITORY: &str = "ghcr.io/ferrolb";

/// The images' tag: the version that all packages of the workspace share.
pub(crate) const TAG: &str = env!("CARGO_PKG_VERSION");

/// The URL of the Git repository, which is empty until `cargo xtask publish` sets it.
pub(crate) const SOURCE_URL: &str = env!("CARGO_PKG_REPOSITORY");

/// The size limit of each image.
const MAX_BYTES: u64 = 12_000_000;

/// Build the images without a container engine and print the path of each archive.
///
/// The archives are in OCI format, for `docker load`, `podman load` or `ctr images import`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Where to write the archives [default: `images` in cargo's target directory].
    #[arg(long)]
    output: Option<PathBuf>,
    /// The architecture of the nodes.
    #[arg(long, value_enum, default_value_t = Arch::HOST)]
    arch: Arch,
}

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    let directory = args
        .output
        .clone()
        .unwrap_or_else(|| workspace.target().join("images"));
    let archives = pack(
        &binaries::build_for(
            workspace,
            binaries::Profile::Release,
            args.arch,
            &binaries::SHIPPED,
        )?,
        args.arch,
        &binaries::SHIPPED,
        TAG,
        &directory,
    )?;
    check_sizes(&archives)?;
    for path in archives {
        println!("{}", path.display());
    }
    Ok(())
}

/// Writes the archives of the images, made from the programs in `binaries`; returns their paths.
pub(crate) fn pack(
    binaries: &Path,
    arch: Arch,
    names: &[&str],
    tag: &str,
    directory: &Path,
) -> Result<Vec<PathBuf>> {
    fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    let directory = fs::canonicalize(directory)?;
    let mut paths = Vec::new();
    for name in names {
        let path = directory.join(format!("{name}.tar"));
        let reference = reference(REPOSITORY, name, tag);
        let bytes = oci::write(&reference, &[image(name, &reference, arch, binaries)], &path)?.len();
        process::note(&format!("image {reference}: {:.1} MB", bytes as f64 / 1e6));
        paths.push(path);
    }
    Ok(paths)
}

/// Writes an OCI archive `NAME.tar` for each shipped binary, and returns a digest of them all.
pub(crate) fn pack_multi_platform(
    builds: &binaries::Builds,
    registry: &str,
    directory: &Path,
) -> Result<String> {
    pack_tagged(builds, registry, TAG, directory)
}

/// The same with another tag than the version.
pub(crate) fn pack_tagged(
    builds: &binaries::Builds,
    registry: &str,
    tag: &str,
    directory: &Path,
) -> Result<String> {
    fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    let mut digests = String::new();
    for name in binaries::SHIPPED {
        let reference = reference(registry, name, tag);
        let images: Vec<_> = builds
            .iter()
            .map(|(arch, binaries)| image(name, &reference, *arch, binaries))
            .collect();
        let path = directory.join(format!("{name}.tar"));
        digests += &digest(&oci::write(&reference, &images, &path)?);
    }
    Ok(digest(digests.as_bytes()))
}

/// The name under which an archive's image is loaded or pushed.
pub(crate) fn reference(registry: &str, name: &str, tag: &str) -> String {
    format!("{registry}/{name}:{tag}")
}

/// An image whose only file is its entrypoint.
///
/// A label holds its reference, so that each name has its own image ID. From Kubernetes 1.35, a kubelet that has
/// pulled an ID demands a pull for every other repository with that ID, which a side-loaded image cannot satisfy.
fn image(name: &str, reference: &str, arch: Arch, binaries: &Path) -> Image {
    let mut labels = BTreeMap::from([
        ("org.opencontainers.image.title", name),
        ("io.ferrolb.image.reference", reference),
        ("org.opencontainers.image.licenses", "Apache-2.0"),
    ]);
    if !SOURCE_URL.is_empty() {
        labels.insert("org.opencontainers.image.source", SOURCE_URL);
    }
    Image {
        arch,
        files: vec![(name.to_owned(), binaries.join(name))],
        config: json!({"Entrypoint": [format!("/{name}")], "User": user(name), "Labels": labels}),
    }
}

/// Fails if an image is too large to ship.
pub(crate) fn check_sizes(archives: &[PathBuf]) -> Result<()> {
    for path in archives {
        let bytes = fs::metadata(path)?.len();
        if bytes > MAX_BYTES {
            bail!("{} is {bytes} bytes; the limit is {MAX_BYTES}", path.display());
        }
    }
    Ok(())
}

/// The image's user. The speaker starts as root to open packet sockets with NET_RAW, and drops to 65534 before it
/// reads any input. The proxy needs root to have NET_ADMIN.
fn user(name: &str) -> &'static str {
    match name {
        "ferrolb-speaker" | "ferrolb-proxy" => "0:0",
        _ => "65534:65534",
    }
}
