//! Runs the proxies with either way of forwarding, on a kernel that has both.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::Lab;

#[derive(Clone, Copy, Debug)]
pub(super) enum Forwarding {
    Dup,
    /// The fallback on a kernel without `nft_dup`, such as Talos's.
    Tee,
}

impl Forwarding {
    pub(super) const ALL: [Self; 2] = [Self::Dup, Self::Tee];

    /// Starts this proxy binary on every node, and checks how its rules forward.
    pub(super) async fn start_proxies(self, lab: &Lab, proxy: &Path) -> Result<()> {
        let (program, expression) = match self {
            Self::Dup => (proxy.to_owned(), "[ dup"),
            Self::Tee => {
                let copy = lab.home().path("ferrolb-proxy");
                copy_without_dup(proxy, &copy)?;
                (copy, "[ target name TEE")
            }
        };
        for node in lab.nodes() {
            node.set_datapath_program(program.clone());
        }
        lab.start_datapath(&[]).await?;
        for node in lab.nodes() {
            for family in ["ip", "ip6"] {
                let command = format!("nft --debug=netlink list table {family} ferrolb 2>&1");
                let is_used = node.exec("sh", &["-c", &command])?.contains(expression);
                ensure!(
                    is_used,
                    "the {family} rules of {} do not use {self:?}",
                    node.name()
                );
            }
        }
        Ok(())
    }
}

/// Misspells the expression's name, so that the kernel rejects it as if the module were missing. A namespace cannot hide
/// a module, and released binaries have no flag for this.
fn copy_without_dup(proxy: &Path, copy: &Path) -> Result<()> {
    let mut bytes = fs::read(proxy)?;
    // String literals are stored back to back, so machine code differs from them by its short runs of text.
    for text in bytes
        .split_mut(|byte| !byte.is_ascii_graphic())
        .filter(|text| text.len() >= 8)
    {
        for start in 0..text.len() {
            if text[start..].starts_with(b"dup") && !text[start..].starts_with(b"dupl") {
                text[start] = b'x';
            }
        }
    }
    fs::write(copy, bytes)?;
    Ok(fs::set_permissions(copy, fs::metadata(proxy)?.permissions())?)
}
