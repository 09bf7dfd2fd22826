//! The toolchain of the shipped binaries, which is the same on every host and for every architecture.
//!
//! Rust's musl targets include the C library, and Rust includes the linker. zig compiles the C code of dependencies.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result, ensure};

use crate::packaging::arch::Arch;
use crate::process;
use crate::tools::conda;
use crate::workspace::Workspace;

const ZIG: &str = "zig=0.15.2";

/// Everything that Cargo needs to build static Linux binaries for one architecture.
pub(crate) struct Toolchain {
    arch: Arch,
    /// The directory of `zig`, unless it is in the PATH.
    zig: Option<PathBuf>,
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
        Ok(Self { arch, zig })
    }

    /// zig has its own target names, and checks for undefined behavior with a runtime that is not linked.
    fn c_flags(&self) -> String {
        format!("--target={}-linux-musl -fno-sanitize=undefined", self.arch.cpu())
    }

    /// Sets the target, the tools and the compiler flags of a Cargo command.
    pub(crate) fn configure(&self, cargo: &mut Command, rustflags: &str) -> Result<()> {
        cargo.env("CARGO_ENCODED_RUSTFLAGS", rustflags.replace(' ', "\x1f"));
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
