//! Commands, and flags with their environment variables, defaults and values.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::artifacts::Artifacts;

use super::{check_kept, each_release};

#[test]
fn flags_keep_their_names_variables_and_defaults() -> Result<()> {
    let artifacts = Artifacts::from_env()?;
    each_release(|release| {
        for component in release.components() {
            let program = artifacts
                .controller()
                .with_file_name(format!("ferrolb-{component}"));
            // The changelog announces this one change of a default.
            let help = release.read(&format!("{component}-help.txt"))?;
            check(
                &program,
                "--help",
                &help.replace("[default: fast]", "[default: auto]"),
            )?;
        }
        if release.has("control-plane") {
            let help = release.read("control-plane-help.txt")?;
            check(&artifacts.speaker(), "control-plane --help", &help)?;
        }
        if release.has("plugin") {
            let pages = release.read("plugin-help.txt")?;
            for page in pages.split("$ kubectl ferrolb ").skip(1) {
                let (arguments, help) = page.split_once('\n').context("an empty page")?;
                check(&artifacts.tools().join("kubectl-ferrolb"), arguments, help)?;
            }
        }
        Ok(())
    })
}

fn check(program: &Path, arguments: &str, released: &str) -> Result<()> {
    let what = format!("{} {arguments}", program.display());
    let help = Command::new(program)
        .args(arguments.split(' '))
        .env_clear()
        .output()?;
    ensure!(help.status.success(), "{what}: {help:?}");
    check_kept(&what, &flags(released), &flags(str::from_utf8(&help.stdout)?))
}

/// Parses `--help` into entries such as `--seed`, `--seed [env: FERROLB_SEED=]`, `--output -o` and `--output json`.
fn flags(help: &str) -> BTreeSet<String> {
    let (mut entries, mut flag) = (BTreeSet::new(), "");
    for line in help.lines().skip_while(|line| *line != "Options:") {
        let mut words = line.split([' ', ',', '[']).filter(|word| !word.is_empty());
        if line.starts_with("      --") {
            flag = words.next().unwrap();
            entries.insert(flag.to_owned());
        } else if line.starts_with("  -") {
            let short = words.next().unwrap();
            flag = words.next().unwrap();
            entries.extend([flag.to_owned(), format!("{flag} {short}")]);
        } else if let Some(value) = line.trim().strip_prefix("- ") {
            entries.insert(format!("{flag} {}", value.split(':').next().unwrap()));
        }
        for (detail, _) in line.split('[').filter_map(|part| part.split_once(']')) {
            if let Some(values) = detail.strip_prefix("possible values: ") {
                entries.extend(values.split(", ").map(|value| format!("{flag} {value}")));
            }
        }
        for start in ["[env:", "[default:"] {
            let detail = line
                .find(start)
                .and_then(|at| line[at..].split_inclusive("] ").next());
            // The tag of the default image is the version.
            let detail = detail.and_then(|detail| detail.split_inclusive("/ferrolb-speaker:").next());
            entries.extend(detail.map(|detail| format!("{flag} {}", detail.trim())));
        }
    }
    entries
}
