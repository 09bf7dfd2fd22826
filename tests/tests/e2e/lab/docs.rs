//! Checks that the manual lists every flag and metric.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::Lab;
use ferrolb_tests::lab::artifacts::Artifacts;

#[test]
fn every_flag_is_documented_and_has_its_variable() -> Result<()> {
    let artifacts = Artifacts::from_env()?;
    let mut all = flags(&artifacts.speaker(), &["control-plane"])?;
    for program in [artifacts.controller(), artifacts.speaker(), artifacts.proxy()] {
        all.extend(flags(&program, &[])?);
    }
    same("flags", &all, &rows(&reference()?, "--"))
}

/// Many of them have the name of a speaker's flag, so a row elsewhere on the page proves nothing.
#[test]
fn every_control_plane_flag_is_in_its_section() -> Result<()> {
    let flags = flags(&Artifacts::from_env()?.speaker(), &["control-plane"])?;
    let text = section("ferrolb-speaker control-plane")?;
    let named = text.split('`').filter(|word| word.starts_with("--"));
    same("control plane flags", &flags, &named.map(str::to_owned).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_exported_metric_is_documented() -> Result<()> {
    let lab = Lab::builder()
        .bare_nodes(1)
        .controllers(1, &[])
        .speakers(&[])
        .start()
        .await?;
    let controller = lab
        .controllers()
        .first()
        .context("a controller")?
        .admin("/metrics")
        .await?;
    let speaker = lab.node("n1")?.speaker_admin("/metrics").await?;
    let documented = rows(&reference()?, "ferrolb_");
    let mut count = 0;
    for line in controller.body.lines().chain(speaker.body.lines()) {
        let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) else {
            continue;
        };
        let suffix = if kind == "counter" { "_total" } else { "" };
        let name = format!("{name}{suffix}");
        ensure!(
            documented.contains(&name),
            "docs/reference.md lacks the metric {name}"
        );
        count += 1;
    }
    ensure!(count > 15, "only {count} metrics are exported");
    Ok(())
}

/// Some metrics are exported only after their first event, so this test reads the source.
#[test]
fn every_metric_in_the_source_is_documented() -> Result<()> {
    let (controller, speaker, proxy) = ("ferrolb_controller_", "ferrolb_speaker_", "ferrolb_proxy_");
    let sources: [(&str, &[&str]); 9] = [
        ("proxy/src/metrics.rs", &[proxy]),
        ("controller/src/metrics.rs", &[controller]),
        ("controller/src/events.rs", &[controller]),
        ("speaker/src/protocol/metrics.rs", &[speaker]),
        ("speaker/src/api/metrics.rs", &[speaker]),
        ("speaker/src/bgp/metrics.rs", &[speaker]),
        ("speaker/src/announcer/metrics.rs", &[""]),
        ("speaker/src/control_plane/status.rs", &["ferrolb_control_plane_"]),
        ("runtime/src/watch/health.rs", &[controller, speaker, proxy]),
    ];
    let mut registered = BTreeSet::new();
    for (path, prefixes) in sources {
        let source = read(path)?;
        let before = registered.len();
        for call in ["registry.register(", " encode("] {
            for rest in source.split(call).skip(1) {
                let name = rest.trim_start().strip_prefix('"');
                let name = name.and_then(|rest| rest.split('"').next());
                registered.extend(
                    name.iter()
                        .flat_map(|name| prefixes.iter().map(move |prefix| format!("{prefix}{name}"))),
                );
            }
        }
        ensure!(registered.len() > before, "{path} registers no metric");
    }
    let documented = rows(&reference()?, "ferrolb_");
    let documented = documented
        .iter()
        .map(|name| name.trim_end_matches("_total").to_owned());
    same("metrics", &registered, &documented.collect())
}

/// The flags in a command's `--help`. Fails if one has no environment variable.
fn flags(program: &Path, command: &[&str]) -> Result<BTreeSet<String>> {
    let help = help(program, command)?;
    let mut flags = BTreeSet::new();
    // A flag begins a line; its variable comes before the next one.
    for entry in help.split("\n      --").skip(1) {
        let flag = entry.split([' ', '\n', '[']).next().unwrap_or_default();
        let variable = format!("[env: FERROLB_{}=", flag.to_uppercase().replace('-', "_"));
        ensure!(
            entry.contains(&variable),
            "{} {command:?}: --{flag} has no {variable}",
            program.display()
        );
        flags.insert(format!("--{flag}"));
    }
    Ok(flags)
}

/// A command's `--help` output, with an empty environment.
fn help(program: &Path, command: &[&str]) -> Result<String> {
    let done = Command::new(program)
        .args(command)
        .arg("--help")
        .env_clear()
        .output();
    let done = done.with_context(|| format!("cannot start {}", program.display()))?;
    let help = String::from_utf8(done.stdout)?;
    // --help and --version are standard flags, and have short forms.
    ensure!(help.contains("-V, --version"), "{help}");
    Ok(help)
}

/// The names in the first column of the tables that begin like this.
fn rows(text: &str, prefix: &str) -> BTreeSet<String> {
    let cells = text.lines().filter_map(|line| line.strip_prefix("| `"));
    let names = cells.filter_map(|cell| cell.split(['`', ' ']).next());
    names
        .filter(|name| name.starts_with(prefix))
        .map(str::to_owned)
        .collect()
}

/// The reference's text from this heading to the next.
fn section(heading: &str) -> Result<String> {
    let text = reference()?;
    let (_, rest) = text
        .split_once(&format!("# {heading}\n"))
        .with_context(|| format!("docs/reference.md lacks the heading {heading}"))?;
    Ok(rest.split("\n#").next().unwrap_or_default().to_owned())
}

fn same(what: &str, there: &BTreeSet<String>, documented: &BTreeSet<String>) -> Result<()> {
    let missing: Vec<_> = there.difference(documented).collect();
    let invented: Vec<_> = documented.difference(there).collect();
    ensure!(
        missing.is_empty() && invented.is_empty(),
        "docs/reference.md lacks the {what} {missing:?} and has {invented:?}, which do not exist"
    );
    ensure!(!there.is_empty(), "the programs have no {what}");
    Ok(())
}

fn reference() -> Result<String> {
    read("docs/reference.md")
}

fn read(path: &str) -> Result<String> {
    let path = chart::source().join(path);
    std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}
