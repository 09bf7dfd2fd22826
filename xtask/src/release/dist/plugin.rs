//! Packs the kubectl plugin. The archives are reproducible: they contain no timestamp, user name or host name.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;

use super::platform::{Os, Platform};
use crate::packaging::arch::Arch;
use crate::packaging::binaries::RELEASED_IMAGE_VARIABLE;

/// The krew index requires this file in every archive.
pub(super) const LICENSE: &str = "LICENSE";

/// The plugin's executable for each platform.
pub(super) type Executables = BTreeMap<Platform, Vec<u8>>;

/// Reads the macOS and Windows executables. An unexpected file is an error, because a misspelled name would
/// otherwise drop a platform from the release.
pub(super) fn read_prebuilt(directory: &Path, image: &str) -> Result<Executables> {
    let platforms = [Os::Darwin, Os::Windows].map(|os| Arch::ALL.map(|arch| Platform { os, arch }));
    let platforms = platforms.concat();
    let names: Vec<_> = platforms.iter().map(|platform| platform.bare_binary()).collect();
    let advice = format!("It must hold one or more of {}", names.join(", "));
    let mut executables = Executables::new();
    for entry in fs::read_dir(directory).context("cannot list the directory")? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // Such as macOS's .DS_Store.
        if name.starts_with('.') {
            continue;
        }
        let platform = *platforms
            .iter()
            .find(|platform| platform.bare_binary() == name)
            .with_context(|| format!("the directory has the unexpected file {name}. {advice}"))?;
        let bytes = fs::read(entry.path()).with_context(|| format!("cannot read {name}"))?;
        ensure!(
            Platform::of_executable(&bytes) == Some(platform),
            "{name} is not an executable for {platform}. Rename it, or build it for that platform"
        );
        check_image(&name, &bytes, image)?;
        executables.insert(platform, bytes);
    }
    ensure!(!executables.is_empty(), "the directory is empty. {advice}");
    Ok(executables)
}

/// Fails unless the executable contains the name of the release's image. Another platform's cannot be run to ask it.
pub(super) fn check_image(name: &str, executable: &[u8], image: &str) -> Result<()> {
    ensure!(
        executable
            .windows(image.len())
            .any(|bytes| bytes == image.as_bytes()),
        "{name} would not install this release. Build it with \
         {RELEASED_IMAGE_VARIABLE}={image}"
    );
    Ok(())
}

/// A gzipped tar file with the executable and the license.
pub(super) fn archive(platform: Platform, executable: &[u8], license: &[u8]) -> Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (name, mode, bytes) in [
        (platform.executable(), 0o755, executable),
        (LICENSE.to_owned(), 0o644, license),
    ] {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_mode(mode);
        header.set_size(bytes.len() as u64);
        header.set_mtime(0);
        header.set_uid(0);
        header.set_gid(0);
        archive.append_data(&mut header, name, bytes)?;
    }
    Ok(archive.into_inner()?.finish()?)
}

#[cfg(test)]
mod tests {
    use std::io;

    use flate2::read::GzDecoder;

    use super::*;

    const DARWIN_ARM64: &[u8] = b"\xcf\xfa\xed\xfe\x0c\0\0\x01ghcr.io/owner/ferrolb-speaker:1\0";

    /// Reads a directory in which each named file is a darwin-arm64 executable.
    fn read(test: &str, names: &[&str]) -> Result<Executables> {
        read_for("ghcr.io/owner/ferrolb-speaker:1", test, names)
    }

    fn read_for(image: &str, test: &str, names: &[&str]) -> Result<Executables> {
        let directory = std::env::temp_dir().join(format!("ferrolb-plugins-{test}-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        for name in names {
            fs::write(directory.join(name), DARWIN_ARM64).unwrap();
        }
        let executables = read_prebuilt(&directory, image);
        fs::remove_dir_all(&directory).unwrap();
        executables
    }

    #[test]
    fn archive_holds_executable_and_license_without_host_metadata() {
        for (os, name) in [
            (Os::Linux, "kubectl-ferrolb"),
            (Os::Darwin, "kubectl-ferrolb"),
            (Os::Windows, "kubectl-ferrolb.exe"),
        ] {
            let arch = Arch::Arm64;
            let bytes = archive(Platform { os, arch }, b"program", b"terms").unwrap();
            // RFC 1952, section 2.3: deflate, no optional fields, no time.
            assert_eq!(bytes[..8], [0x1f, 0x8b, 8, 0, 0, 0, 0, 0]);
            let mut unpacked = tar::Archive::new(GzDecoder::new(bytes.as_slice()));
            let mut files = Vec::new();
            for entry in unpacked.entries().unwrap() {
                let entry = entry.unwrap();
                let header = entry.header().clone();
                assert_eq!(
                    [header.mtime(), header.uid(), header.gid()].map(Result::unwrap),
                    [0; 3]
                );
                files.push(format!(
                    "{} {:o} {}",
                    header.path().unwrap().display(),
                    header.mode().unwrap(),
                    io::read_to_string(entry).unwrap()
                ));
            }
            assert_eq!(files.join(", "), format!("{name} 755 program, LICENSE 644 terms"));
        }
    }

    #[test]
    fn reads_only_the_platforms_that_are_present() {
        let found = read("present", &["kubectl-ferrolb-darwin-arm64", ".DS_Store"]).unwrap();
        let (os, arch) = (Os::Darwin, Arch::Arm64);
        assert_eq!(
            found,
            Executables::from([(Platform { os, arch }, DARWIN_ARM64.to_vec())])
        );
    }

    #[test]
    fn rejects_an_executable_with_the_image_of_another_release() {
        for image in [
            "ghcr.io/other/ferrolb-speaker:1",
            "ghcr.io/owner/ferrolb-speaker:2",
        ] {
            let error = read_for(image, "image", &["kubectl-ferrolb-darwin-arm64"]).unwrap_err();
            assert!(
                error
                    .to_string()
                    .ends_with(&format!("{RELEASED_IMAGE_VARIABLE}={image}")),
                "{error}"
            );
        }
    }

    #[test]
    fn the_workflow_sets_the_variable_that_the_plugin_reads() {
        let plugin = include_str!("../../../../plugin/src/release.rs");
        assert!(plugin.contains(&format!("option_env!({RELEASED_IMAGE_VARIABLE:?})")));
        let [registry, version] =
            ["registry", "version"].map(|it| format!("${{{{ needs.version.outputs.{it} }}}}"));
        let image = crate::packaging::image::reference(&registry, "ferrolb-speaker", &version);
        let workflow = include_str!("../../../../.github/workflows/release.yaml");
        assert!(workflow.contains(&format!("{RELEASED_IMAGE_VARIABLE}: {image}")));
    }

    #[test]
    fn rejects_empty_directory_and_misnamed_executables() {
        for (name, message) in [
            (".DS_Store", "is empty"),
            (
                "kubectl-ferrolb-macos-arm64",
                "unexpected file kubectl-ferrolb-macos",
            ),
            ("kubectl-ferrolb-linux-arm64", "unexpected file"),
            (
                "kubectl-ferrolb-windows-arm64",
                "kubectl-ferrolb-windows-arm64.exe",
            ),
            (
                "kubectl-ferrolb-darwin-amd64",
                "not an executable for darwin-amd64",
            ),
            (
                "kubectl-ferrolb-windows-arm64.exe",
                "not an executable for windows-arm64",
            ),
        ] {
            let error = read("misnamed", &[name]).unwrap_err().to_string();
            assert!(error.contains(message), "{name}: {error}");
        }
    }
}
