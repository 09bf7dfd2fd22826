//! Checks `.config/nextest.toml` against the end-to-end tests that exist.

use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart;

const CONFIG: &str = ".config/nextest.toml";

#[test]
fn every_pattern_names_a_module_with_tests() -> Result<()> {
    let (mut unused, tests) = (modules(&read(CONFIG)?)?, tests()?);
    unused.retain(|module| !tests.iter().any(|test| test.contains(module)));
    ensure!(unused.is_empty(), "no test matches {unused:?} in {CONFIG}");
    Ok(())
}

#[test]
fn every_promise_is_tested_by_default() -> Result<()> {
    let (config, page, tests) = (read(CONFIG)?, read("docs/contributing/testing.md")?, tests()?);
    let filter = config
        .lines()
        .find_map(|line| line.strip_prefix("default-filter = \"not "));
    let excluded = modules(filter.context("the default profile has no filter")?)?;
    let table = page.lines().skip_while(|line| *line != "| Promise | Test |");
    let rows = Vec::from_iter(table.skip(2).take_while(|line| line.starts_with('|')));
    ensure!(!rows.is_empty(), "testing.md lists no promises");
    for row in rows {
        let name = row
            .rsplit('`')
            .nth(1)
            .with_context(|| format!("no test in {row}"))?;
        let test = tests.iter().find(|test| test.ends_with(&format!("::{name}")));
        let test = test.with_context(|| format!("testing.md cites {name}, which does not exist"))?;
        ensure!(
            !excluded.iter().any(|module| test.contains(module)),
            "{name} tests a promise, but is not in the default suite"
        );
    }
    Ok(())
}

fn read(path: &str) -> Result<String> {
    fs::read_to_string(chart::source().join(path)).with_context(|| format!("cannot read {path}"))
}

/// The path of each test after a `^`, so that an anchored pattern is a substring too.
fn tests() -> Result<Vec<String>> {
    let list = String::from_utf8(Command::new(env::current_exe()?).arg("--list").output()?.stdout)?;
    let paths = list.lines().filter_map(|line| line.strip_suffix(": test"));
    Ok(paths.map(|path| format!("^{path}")).collect())
}

/// Each alternative of patterns such as `test(::full::)` and `test(/^lab::(bgp|wire)::/)`.
fn modules(filters: &str) -> Result<Vec<String>> {
    let mut modules = Vec::new();
    for rest in filters.split("test(").skip(1) {
        let pattern = match rest.strip_prefix('/') {
            Some(regex) => regex.split_once('/'),
            None => rest.split_once(')'),
        };
        let (pattern, _) = pattern.context("a pattern does not end")?;
        ensure!(
            pattern.ends_with("::"),
            "{pattern} in {CONFIG} must name a module"
        );
        match Vec::from_iter(pattern.split(['(', ')']))[..] {
            [start, names, end] => modules.extend(names.split('|').map(|name| [start, name, end].concat())),
            _ => modules.push(pattern.to_owned()),
        }
    }
    ensure!(!modules.is_empty(), "no pattern in {filters}");
    Ok(modules)
}
