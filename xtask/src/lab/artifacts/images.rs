//! Packs the images of the tests' workloads, because the lab reaches no registry.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Result, bail};
use serde_json::json;

use crate::packaging::arch::Arch;
use crate::packaging::image::oci::{self, Image};

/// conda-forge's Go programs need no library, but are started by the dynamic loader.
pub(super) const LOADER: &str = match Arch::HOST {
    Arch::Amd64 => "lib64/ld-linux-x86-64.so.2",
    Arch::Arm64 => "lib/ld-linux-aarch64.so.1",
};

/// Packs the test application, and the sandbox image that is made from it.
pub(super) fn pack_testapp(testapp: &Path, directory: &Path) -> Result<()> {
    for (name, entrypoint) in [("testapp", &["/testapp"][..]), ("pause", &["/testapp", "pause"])] {
        let image = Image {
            arch: Arch::HOST,
            files: vec![("testapp".into(), testapp.into())],
            config: json!({"Entrypoint": entrypoint}),
        };
        let path = directory.join(format!("{name}.tar"));
        oci::write(&format!("ferrolb.test/{name}:1"), &[image], &path)?;
    }
    Ok(())
}

/// Packs an image under each name in the manifests of `examples`. The test application stands in for whoami.
pub(super) fn pack_examples(
    examples: &Path,
    programs: &Path,
    testapp: &Path,
    directory: &Path,
) -> Result<()> {
    let mut references = BTreeSet::new();
    for entry in fs::read_dir(examples)? {
        let text = fs::read_to_string(entry?.path())?;
        let lines = text
            .lines()
            .filter_map(|line| line.trim().strip_prefix("image: "));
        references.extend(lines.map(str::to_owned));
    }
    fs::create_dir_all(directory)?;
    for reference in references {
        let name = reference.rsplit(['/', ':']).nth(1).unwrap_or_default();
        let (program, entrypoint) = match name {
            "traefik" | "coredns" => (programs.join(name), &["/program"][..]),
            "whoami" => (testapp.into(), &["/program", "serve"][..]),
            _ => bail!("the lab has no program for the image {reference}"),
        };
        let image = Image {
            arch: Arch::HOST,
            files: vec![
                ("program".into(), program),
                (LOADER.into(), Path::new("/").join(LOADER)),
            ],
            config: json!({"Entrypoint": entrypoint}),
        };
        oci::write(&reference, &[image], &directory.join(format!("{name}.tar")))?;
    }
    Ok(())
}
