//! Unpacks Debian's kernel and BusyBox for a QEMU guest.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::unpacked;
use crate::packaging::arch::Arch;
use crate::process;
use crate::workspace::Workspace;

/// Returns a cached directory with `vmlinuz`, `lib/modules` and `bin/busybox`.
pub(super) fn ensure(workspace: &Workspace, arch: Arch) -> Result<PathBuf> {
    let directory = workspace.cache().join(format!("guest-{arch}"));
    if directory.exists() {
        return Ok(directory);
    }
    let draft = directory.with_extension("new");
    process::step(
        &format!("unpacking Debian's kernel for {arch} (a minute)"),
        || {
            download(arch, &draft)?;
            unpacked::unpack_all(&draft)?;
            let modules = fs::read_dir(draft.join("lib/modules"))?.next();
            let version = modules.context("the kernel has no modules")??.file_name();
            process::run(Command::new("depmod").arg("--basedir").arg(&draft).arg(&version))?;
            let kernel = format!("boot/vmlinuz-{}", version.display());
            fs::rename(draft.join(kernel), draft.join("vmlinuz"))?;
            Ok(fs::rename(&draft, &directory)?)
        },
    )?;
    Ok(directory)
}

/// Uses package lists of its own, so that the host does not gain a foreign architecture.
fn download(arch: Arch, directory: &Path) -> Result<()> {
    let state = directory.join("apt");
    fs::create_dir_all(state.join("partial"))?;
    let options = [
        "APT::Sandbox::User=root".to_owned(),
        format!("APT::Architecture={arch}"),
        format!("APT::Architectures={arch}"),
        "Dir::State::status=/dev/null".to_owned(),
        format!("Dir::State::lists={}", state.display()),
        format!("Dir::Cache={}", state.display()),
    ];
    let apt = |program: &str, arguments: &[&str]| {
        let mut command = Command::new(program);
        command.args(options.iter().flat_map(|option| ["-o", option]));
        process::output(command.args(arguments).current_dir(directory))
    };
    apt("apt-get", &["update", "-qq"])?;
    let dependencies = apt("apt-cache", &["depends", &format!("linux-image-{arch}")]).unwrap_or_default();
    let kernel = dependencies
        .lines()
        .find_map(|line| line.trim().strip_prefix("Depends: "))
        .with_context(|| format!("apt has no package linux-image-{arch}; the VM tests need Debian 12"))?;
    apt("apt-get", &["download", "-qq", kernel, "busybox-static"])?;
    Ok(fs::remove_dir_all(state)?)
}
