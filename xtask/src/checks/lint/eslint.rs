//! Runs ESLint on the page of `kubectl ferrolb ui`.

use std::process::Command;

use anyhow::Result;

use crate::process;
use crate::workspace::Workspace;

const PACKAGES: [&str; 3] = ["eslint@10.17.0", "@eslint/js@10.0.1", "globals@17.15.1"];

pub(super) fn check(workspace: &Workspace) -> Result<()> {
    process::require("npm", "ESLint needs Node.js 20.19 or newer.")?;
    let prefix = workspace.cache().join("tools/eslint");
    process::run(
        Command::new("npm")
            .args([
                "install",
                "--loglevel=error",
                "--prefer-offline",
                "--ignore-scripts",
            ])
            .args(["--no-audit", "--no-fund", "--prefix"])
            .arg(&prefix)
            .args(PACKAGES),
    )?;
    let modules = prefix.join("node_modules");
    process::run(
        Command::new(modules.join(".bin/eslint"))
            .args(["--max-warnings=0", "src"])
            .env("NODE_PATH", &modules)
            .current_dir(workspace.root().join("plugin")),
    )
}
