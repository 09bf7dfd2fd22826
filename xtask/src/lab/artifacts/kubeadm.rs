//! Packs the images that kubeadm deploys, from the programs that are installed beside it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::json;

use super::images::LOADER;
use crate::packaging::arch::Arch;
use crate::packaging::image::oci::{self, Image};
use crate::process;
use crate::workspace::Workspace;

/// The API client of the test's pods.
const KUBECTL: &str = "ferrolb.test/kubectl:1";

/// Packs the images unless they are cached, and returns their directory.
pub(super) fn ensure_images(workspace: &Workspace, kubeadm: &Path, testapp: &Path) -> Result<PathBuf> {
    let printed = process::output(Command::new(kubeadm).args(["version", "--output=short"]))?;
    let version = printed.trim();
    // Without a version, kubeadm would look up the latest one on the internet.
    let list = ["config", "images", "list", "--kubernetes-version", version];
    let references = process::output(Command::new(kubeadm).args(list))?;
    let mut images = Vec::new();
    for reference in references.lines().chain([KUBECTL]) {
        let name = reference.rsplit(['/', ':']).nth(1).unwrap_or_default();
        let program = match name {
            // The lab disables these add-ons.
            "coredns" | "kube-proxy" => continue,
            // Only kubeadm's preflight check needs it, because containerd has the lab's sandbox image.
            "pause" => testapp.to_path_buf(),
            _ => kubeadm.with_file_name(name),
        };
        let program = fs::canonicalize(&program)
            .with_context(|| format!("the image {reference} needs {}", program.display()))?;
        images.push((reference, name, program));
    }

    // The path of a cached program changes with its content.
    let inputs = format!("{images:?}");
    let directory = workspace.cache().join("kubeadm-images").join(version);
    let complete = directory.join("complete");
    if !fs::read_to_string(&complete).is_ok_and(|packed| packed == inputs) {
        fs::create_dir_all(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
        process::step("packing kubeadm's images (once)", || {
            for (reference, name, program) in &images {
                let path = directory.join(format!("{name}.tar"));
                oci::write(reference, &[image(name, program)], &path)?;
            }
            fs::write(&complete, &inputs).with_context(|| format!("cannot write {}", complete.display()))
        })?;
    }
    Ok(directory)
}

/// kubeadm's static pods look their command up in the image's PATH.
fn image(name: &str, program: &Path) -> Image {
    Image {
        arch: Arch::HOST,
        files: vec![
            (format!("usr/local/bin/{name}"), program.into()),
            (LOADER.into(), Path::new("/").join(LOADER)),
        ],
        config: json!({"Entrypoint": [name], "Env": ["PATH=/usr/local/bin"]}),
    }
}
