//! Checks the documentation against the source: cited invariants and terms are defined, and cited tests exist.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use crate::chart;

const CRATES: [&str; 9] = [
    "core",
    "crds",
    "runtime",
    "controller",
    "speaker",
    "proxy",
    "plugin",
    "tests",
    "xtask",
];

/// The contents of every Rust file in the workspace.
fn sources() -> Vec<String> {
    let mut paths = Vec::from(CRATES.map(|name| chart::source().join(name)));
    let mut sources = Vec::new();
    while let Some(path) = paths.pop() {
        if path.is_dir() && !path.ends_with("target") {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            sources.push(fs::read_to_string(path).unwrap());
        }
    }
    sources
}

/// The names of the functions that have a test attribute.
fn test_names(source: &str) -> Vec<&str> {
    let mut lines = source.lines().map(str::trim_start);
    let mut names = Vec::new();
    while lines.any(|line| line == "#[test]" || line.starts_with("#[tokio::test")) {
        let signature = lines.find_map(|line| line.trim_start_matches("async ").strip_prefix("fn "));
        names.extend(signature.and_then(|signature| signature.split('(').next()));
    }
    names
}

fn code_spans(cell: &str) -> BTreeSet<&str> {
    cell.split('`').skip(1).step_by(2).collect()
}

/// Splits an identifier such as O11 into its series and number.
fn invariant_id(word: &str) -> Option<(char, u8)> {
    let number = word.strip_prefix(['A', 'O', 'W', 'G', 'D'])?.parse().ok()?;
    Some((word.chars().next()?, number))
}

/// The last cell of each row in the invariant table, which names the tests.
fn invariants() -> BTreeMap<(char, u8), String> {
    let text = fs::read_to_string(chart::source().join("docs/contributing/invariants.md")).unwrap();
    let row = |line: &str| {
        let mut cells = line.trim_matches('|').split('|').map(str::trim);
        Some((invariant_id(cells.next()?)?, cells.next_back()?.to_owned()))
    };
    text.lines().filter_map(row).collect()
}

#[track_caller]
fn assert_tests_exist<'a>(cells: impl Iterator<Item = &'a String>) {
    let cited: BTreeSet<_> = cells.flat_map(|cell| code_spans(cell)).collect();
    assert!(!cited.is_empty(), "the document cites no tests");
    let sources = sources();
    let existing = sources.iter().flat_map(|source| test_names(source)).collect();
    let missing: Vec<_> = cited.difference(&existing).collect();
    assert!(missing.is_empty(), "cited tests do not exist: {missing:?}");
}

/// Every invariant that the source cites has a row, and the numbering has no gaps.
#[test]
fn each_invariant_is_in_the_table() {
    let (table, sources) = (invariants(), sources());
    let words = sources
        .iter()
        .flat_map(|source| source.split(|c: char| !c.is_alphanumeric() && c != '_'));
    let cited: BTreeSet<_> = words.filter_map(invariant_id).collect();
    for &(series, last) in cited.iter().chain(table.keys()) {
        for number in 1..=last {
            assert!(
                table
                    .get(&(series, number))
                    .is_some_and(|tests| !tests.is_empty()),
                "docs/contributing/invariants.md lists no test for {series}{number}, but {series}{last} is in use"
            );
        }
    }
}

#[test]
fn tests_cited_for_invariants_exist() {
    assert_tests_exist(invariants().values());
}

/// Rustdoc checks a module comment's link to the glossary, but not the terms that follow the link.
#[test]
fn the_glossary_defines_each_cited_term_once() {
    let page = fs::read_to_string(chart::source().join("docs/contributing/glossary.md")).unwrap();
    let rows = page
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.split_once(" | "));
    let mut defined = BTreeSet::new();
    for (term, _) in rows.filter(|(term, _)| *term != "Term") {
        assert!(defined.insert(term), "the glossary defines {term:?} twice");
    }
    let mut cited = BTreeSet::new();
    for source in sources() {
        let Some((_, link)) = source.split_once("\n//! [Glossary](") else {
            continue;
        };
        let list = link.split([')', '.']).nth(1).unwrap().replace("\n//!", "");
        cited.extend(list.split([':', ',']).skip(1).map(|term| term.trim().to_owned()));
    }
    assert!(!cited.is_empty(), "no module cites the glossary");
    cited.retain(|term| !defined.contains(term.as_str()));
    assert!(cited.is_empty(), "the glossary lacks {cited:?}");
}
