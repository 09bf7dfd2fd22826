//! The programs' flags, from their `--help`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::artifacts::Artifacts;

/// A list of the flags that the chart's three programs share, and one of each command's other flags.
pub(super) fn lists() -> Result<Vec<(&'static str, String)>> {
    let artifacts = Artifacts::from_env()?;
    let [controller, speaker, proxy] =
        [artifacts.controller(), artifacts.speaker(), artifacts.proxy()].map(|program| items(&program, &[]));
    let (controller, speaker, proxy) = (controller?, speaker?, proxy?);
    let mut common = controller.clone();
    common.retain(|item| speaker.contains(item) && proxy.contains(item));
    let commands = [
        ("controller", controller),
        ("speaker", speaker),
        ("proxy", proxy),
        ("control-plane", items(&artifacts.speaker(), &["control-plane"])?),
    ];
    let mut lists = vec![("common", common.concat())];
    for (name, mut items) in commands {
        items.retain(|item| !common.contains(item));
        lists.push((name, items.concat()));
    }
    Ok(lists)
}

/// Fails if a flag has no environment variable.
fn items(program: &Path, command: &[&str]) -> Result<Vec<String>> {
    let done = Command::new(program)
        .args(command)
        .arg("--help")
        .env_clear()
        .output();
    let help = String::from_utf8(
        done.with_context(|| format!("cannot start {}", program.display()))?
            .stdout,
    )?;
    // --help and --version are left out, because their lines begin with a short form.
    ensure!(help.contains("-V, --version"), "{help}");
    let mut items = Vec::new();
    for entry in help.split("\n      --").skip(1) {
        let flag = entry.split([' ', '\n', '[']).next().unwrap_or_default();
        let variable = format!("[env: FERROLB_{}=", flag.to_uppercase().replace('-', "_"));
        ensure!(entry.contains(&variable), "--{flag} has no {variable}");
        let mut lines = entry.lines().map(str::trim).skip(1);
        let purpose = lines
            .next()
            .and_then(|line| line.split("; ").next()?.split(": ").next())
            .context("no help")?;
        let default = lines.find_map(|line| line.strip_prefix("[default: ")?.strip_suffix(']'));
        let default = default.map(|value| format!("={value}")).unwrap_or_default();
        items.push(format!("- `--{flag}{default}`: {purpose}\n"));
    }
    Ok(items)
}
