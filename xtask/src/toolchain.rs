//! The toolchain of the shipped binaries, which is the same on every host and for every architecture.
//!
//! Rust's musl targets include the C library, and Rust includes the linker. zig compiles the C code of dependencies.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result, ensure};

use crate::arch::Arch;
use crate::digest::digest;
use crate::workspace::Workspace;
use crate::{conda, process};

const ZIG: &str = "zig=0.15.2";

const MEMMOVE: &str = include_str!("toolchain/memmove.c");

/// Everything that Cargo needs to build static Linux binaries for one architecture.
pub(crate) struct Toolchain {
    arch: Arch,
    /// The directory of `zig`, unless it is in the PATH.
    zig: Option<PathBuf>,
    /// The object file of [`MEMMOVE`].
    memmove: PathBuf,
}

/// Rust's name for the platform.
pub(crate) fn target(arch: Arch) -> String {
    format!("{}-unknown-linux-musl", arch.cpu())
}

impl Toolchain {
    /// Installs what is missing.
    pub(crate) fn ensure(workspace: &Workspace, arch: Arch) -> Result<Self> {
        let zig = match process::find("zig") {
            Some(_) => None,
            None => {
                ensure!(
                    conda::client().is_some(),
                    "zig is not in the PATH. Install it (`brew install zig`, `snap install zig --classic --beta`, or \
                     https://ziglang.org/download), or install micromamba, and this command will download it"
                );
                Some(conda::install(workspace, &[ZIG])?)
            }
        };
        let target = target(arch);
        let mut rustc = workspace.command("rustc".as_ref(), &["--print=target-libdir", "--target", &target]);
        if !fs::exists(process::output(&mut rustc)?.trim())? {
            process::run(&mut workspace.command("rustup".as_ref(), &["target", "add", &target]))
                .with_context(|| format!("install Rust's standard library for {target}"))?;
        }
        // Cargo links again only if the path changes.
        let name = format!("memmove-{arch}-{:.12}.o", digest(MEMMOVE.as_bytes()));
        let memmove = workspace.cache().join(name);
        let toolchain = Self { arch, zig, memmove };
        toolchain.compile_memmove(workspace)?;
        Ok(toolchain)
    }

    fn compile_memmove(&self, workspace: &Workspace) -> Result<()> {
        let _lock = workspace.lock_cache()?;
        if self.memmove.exists() {
            return Ok(());
        }
        let (source, draft) = (
            self.memmove.with_extension("c"),
            self.memmove.with_extension("new.o"),
        );
        fs::write(&source, MEMMOVE)?;
        let mut zig = Command::new(self.zig.clone().unwrap_or_default().join("zig"));
        zig.arg("cc").args(self.c_flags().split(' '));
        // Unless it is freestanding, the compiler turns the loops into calls to memmove.
        zig.args(["-O2", "-g0", "-fPIC", "-ffreestanding", "-c"]);
        process::run(zig.arg(source).arg("-o").arg(&draft))?;
        Ok(fs::rename(draft, &self.memmove)?)
    }

    /// zig has its own target names, and checks for undefined behavior with a runtime that is not linked.
    fn c_flags(&self) -> String {
        format!("--target={}-linux-musl -fno-sanitize=undefined", self.arch.cpu())
    }

    /// Sets the target, the tools and the compiler flags of a Cargo command.
    pub(crate) fn configure(&self, cargo: &mut Command, rustflags: &str) -> Result<()> {
        let object = format!("-Clink-arg={}", self.memmove.display());
        let link = [&object, "-Clink-arg=--wrap=memcpy", "-Clink-arg=--wrap=memmove"];
        // The encoded form allows spaces in the path.
        let rustflags = Vec::from_iter(rustflags.split(' ').chain(link));
        cargo.env("CARGO_ENCODED_RUSTFLAGS", rustflags.join("\x1f"));
        let target = target(self.arch);
        cargo.args(["--target", &target]);
        let target = target.replace('-', "_");
        // Through the PATH, because the `cc` crate splits these variables at spaces.
        let path = env::var_os("PATH").unwrap_or_default();
        let path = env::join_paths(env::split_paths(&path).chain(self.zig.clone()))?;
        cargo
            .env("PATH", path)
            .env(
                format!("CARGO_TARGET_{}_LINKER", target.to_uppercase()),
                "rust-lld",
            )
            .env(format!("CC_{target}"), "zig cc")
            .env(format!("AR_{target}"), "zig ar")
            .env(format!("CFLAGS_{target}"), self.c_flags());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memmove_agrees_with_the_c_library() {
        let program = env::temp_dir().join(format!("ferrolb-memmove-{}", std::process::id()));
        let source = env::var("CARGO_MANIFEST_DIR").unwrap() + "/src/toolchain/memmove_test.c";
        let mut cc = Command::new("cc");
        cc.args([
            "-O2",
            "-ffreestanding",
            "-Wall",
            "-Wextra",
            "-Werror",
            &source,
            "-o",
        ]);
        process::run(cc.arg(&program)).unwrap();
        let result = process::run(&mut Command::new(&program));
        fs::remove_file(program).unwrap();
        result.unwrap();
    }
}
