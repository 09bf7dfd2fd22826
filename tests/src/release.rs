//! The releases in `tests/released/releases.txt`, and their records next to it.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use crate::chart;

pub mod packets;
pub mod record;

const TABLE: &str = include_str!("../released/releases.txt");

/// A row of the table.
#[derive(Clone, Debug)]
pub struct Release {
    /// The version, which is also the directory of its record.
    pub name: &'static str,
    /// Also the tag of its images.
    pub commit: &'static str,
    parts: Vec<&'static str>,
}

impl Release {
    /// Every release, oldest first.
    pub fn all() -> impl Iterator<Item = Self> {
        TABLE.lines().filter(|line| !line.starts_with('#')).map(|row| {
            let mut words = row.split_whitespace();
            Self {
                name: words.next().expect("a name"),
                commit: words.next().expect("a commit"),
                parts: words.collect(),
            }
        })
    }

    /// Keeps the releases whose version or commit matches `FERROLB_ROW`, or all if that variable is not set.
    pub fn select(releases: impl Iterator<Item = Self>) -> Result<Vec<Self>> {
        let filter = std::env::var("FERROLB_ROW").unwrap_or_default();
        let selected: Vec<_> = releases
            .filter(|release| release.name.contains(&filter) || release.commit.contains(&filter))
            .collect();
        ensure!(
            !selected.is_empty(),
            "no release of this test matches FERROLB_ROW={filter}"
        );
        Ok(selected)
    }

    /// Whether it includes a part, such as `proxy` or `plugin`.
    pub fn has(&self, part: &str) -> bool {
        self.parts.contains(&part)
    }

    /// The programs that it runs in a cluster.
    pub fn components(&self) -> impl Iterator<Item = &'static str> {
        let all = ["controller", "speaker", "proxy"];
        all.into_iter().filter(|component| self.has(component))
    }

    /// The directory of its record.
    pub fn directory(&self) -> PathBuf {
        chart::source().join("tests/released").join(self.name)
    }

    /// Reads a file of its record.
    pub fn read(&self, file: &str) -> Result<String> {
        let path = self.directory().join(file);
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    }
}
