//! `cargo xtask dist`: writes the files of a release.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use self::platform::{Os, Platform};
use self::plugin::Executables;
use crate::packaging::arch::Arch;
use crate::packaging::binaries::{self, PLUGIN, SHIPPED};
use crate::packaging::chart::{self, Values};
use crate::packaging::digest::digest;
use crate::packaging::image::{self, TAG};
use crate::packaging::registry::Registry;
use crate::process;
use crate::workspace::Workspace;

mod krew;
mod platform;
mod plugin;

const MANIFEST: &str = "ferrolb.yaml";

/// The manifest is rendered for the oldest supported version.
const KUBERNETES: &str = "--kube-version=1.31.0";

/// Write a release: multi-platform images, the chart, a single manifest, the kubectl plugin with its krew
/// manifest, and checksums.
///
/// The chart, the manifest and the plugin's commands pull from --registry. Chart values apply to the manifest only. Needs Helm.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    registry: Registry,
    /// Also push the images. Needs skopeo.
    #[arg(long)]
    push: bool,
    /// Where to write the files.
    #[arg(long, value_name = "DIRECTORY", default_value = "target/dist")]
    output: PathBuf,
    /// Also pack the macOS and Windows plugins in DIRECTORY, named like kubectl-ferrolb-darwin-arm64 and
    /// kubectl-ferrolb-windows-amd64.exe. Build them with FERROLB_RELEASED_IMAGE=REGISTRY/ferrolb-speaker:VERSION.
    #[arg(long, value_name = "DIRECTORY")]
    plugins: Option<PathBuf>,
    /// Where krew downloads the plugin's archives [default: this version's release on GitHub].
    #[arg(long, value_name = "URL", value_parser = krew::parse_download_url)]
    download_url: Option<String>,
    #[command(flatten)]
    values: Values,
    #[command(flatten)]
    binaries: binaries::Selection,
}

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    let Args { registry, output, .. } = args;
    let speaker = image::reference(&registry.path, "ferrolb-speaker", TAG);
    let mut plugins = match &args.plugins {
        Some(directory) => plugin::read_prebuilt(directory, &speaker)
            .with_context(|| format!("--plugins {}", directory.display()))?,
        None => Executables::new(),
    };
    if args.push {
        registry.check()?;
    }
    let chart = chart::stamp(workspace, &registry.path)?;
    let objects = process::output(args.values.helm("template", &chart)?.args([
        "--include-crds",
        "--no-hooks",
        KUBERNETES,
    ]))?;
    check_no_custom_objects(&objects)?;
    fs::create_dir_all(output).with_context(|| format!("cannot create {}", output.display()))?;
    fs::write(
        output.join(MANIFEST),
        [chart::NAMESPACE_MANIFEST, &objects].concat(),
    )?;
    process::output(
        Command::new("helm")
            .arg("package")
            .arg(chart)
            .arg("--destination")
            .arg(output),
    )?;
    let mut files = vec![MANIFEST.to_owned(), format!("ferrolb-{TAG}.tgz")];

    let stamped = workspace.with_variable(binaries::RELEASED_IMAGE_VARIABLE, &speaker);
    let build = |packages: &[&str]| args.binaries.build(&stamped, packages, || Ok(Arch::ALL.into()));
    image::pack_multi_platform(&build(&SHIPPED)?, &registry.path, output)?;
    files.extend(SHIPPED.map(|name| format!("{name}.tar")));
    // A separate build keeps the features of the plugin's dependencies out of the images.
    for (arch, directory) in build(&[PLUGIN])? {
        let platform = Platform { os: Os::Linux, arch };
        let (source, file) = (directory.join(PLUGIN), platform.bare_binary());
        let executable = fs::read(&source).with_context(|| format!("cannot read {}", source.display()))?;
        // Only --binaries can cause this, and its images are still of use.
        if let Err(error) = plugin::check_image(&file, &executable, &speaker) {
            process::note(&format!("warning: {error}"));
        }
        plugins.insert(platform, executable);
        fs::copy(source, output.join(&file)).with_context(|| format!("cannot write {file}"))?;
        files.push(file);
    }
    files.extend(write_plugin_archives(workspace, args, &plugins)?);
    write_checksums(output, &files)?;
    if args.push {
        SHIPPED
            .iter()
            .try_for_each(|name| registry.push(output, name, TAG))?;
    }
    println!("{}", output.display());
    Ok(())
}

fn check_no_custom_objects(manifest: &str) -> Result<()> {
    for (kind, value) in [
        ("AddressPool", "addressPools"),
        ("BGPPeer", "bgpPeers"),
        ("BGPAdvertisement", "bgpAdvertisements"),
    ] {
        ensure!(
            !manifest.contains(&format!("\nkind: {kind}\n")),
            "{value}: one `kubectl apply` cannot create both a CRD and its objects. Remove the value, and apply the \
             objects after the manifest"
        );
    }
    Ok(())
}

/// Writes an archive per platform and the krew manifest, and returns their file names.
fn write_plugin_archives(workspace: &Workspace, args: &Args, plugins: &Executables) -> Result<Vec<String>> {
    let license = fs::read(workspace.root().join(plugin::LICENSE)).context("cannot read the license")?;
    let mut files = Vec::new();
    let mut write = |file: String, bytes: &[u8]| -> Result<()> {
        fs::write(args.output.join(&file), bytes).with_context(|| format!("cannot write {file}"))?;
        files.push(file);
        Ok(())
    };
    let mut digests = BTreeMap::new();
    for (&platform, executable) in plugins {
        let archive = plugin::archive(platform, executable, &license)?;
        write(platform.archive(), &archive)?;
        digests.insert(platform, digest(&archive));
    }
    let download_url = args
        .download_url
        .clone()
        .unwrap_or_else(|| krew::default_download_url(image::SOURCE_URL, &args.registry.path));
    let manifest = krew::manifest(&download_url, &digests);
    write(krew::MANIFEST.to_owned(), manifest.as_bytes())?;
    Ok(files)
}

fn write_checksums(directory: &Path, files: &[String]) -> Result<()> {
    let line = |file: &String| Ok(format!("{}  {file}\n", digest(&fs::read(directory.join(file))?)));
    Ok(fs::write(
        directory.join("SHA256SUMS"),
        files.iter().map(line).collect::<Result<String>>()?,
    )?)
}
