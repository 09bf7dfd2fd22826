//! `cargo xtask publish`: rewrites the source tree for its first public release.
//!
//! Until then, the manual has placeholders for the repository, and each passage that changes has both versions.
//! The second is an HTML comment, which readers do not see:
//!
//! ```text
//! <!-- until published -->
//! Build the plugin.
//! <!-- once published
//! Download the plugin from github.com/OWNER/REPOSITORY.
//! -->
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use crate::process;
use crate::workspace::Workspace;

/// The files and directories that contain the manual's pages.
const MANUAL: [&str; 6] = [
    "README.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "charts",
    "docs",
    "examples",
];

const UNTIL_PUBLISHED: &str = "<!-- until published -->";
const ONCE_PUBLISHED: &str = "<!-- once published";
const END: &str = "-->";

/// Text that a published page must not contain. `OWNER` alone is also a column of the plugin's tables.
const LEFTOVERS: [&str; 4] = ["/OWNER", "OWNER/", "REPOSITORY", "No release is published"];

/// The line of `Cargo.toml` that gets the URL, from which the plugin's links and the images' labels are built.
const NO_REPOSITORY: &str = "\nrepository = \"\"\n";

/// Rewrite the README, the manual and the metadata for the first release from a GitHub repository.
///
/// Helm and the downloaded plugin then come first, with real links. This only edits files: commit them, and push a
/// tag as docs/contributing/releasing.md describes.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The repository as GitHub spells it, such as alice/ferrolb.
    #[arg(value_name = "OWNER/NAME", value_parser = Repository::parse)]
    repository: Repository,
}

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    let changes = changes(workspace.root(), &args.repository)?;
    for (path, text) in &changes {
        fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
        println!("{}", path.strip_prefix(workspace.root())?.display());
    }
    process::note(&format!(
        "Changed {} files for {}. Commit them, and continue in docs/contributing/releasing.md",
        changes.len(),
        args.repository.url()
    ));
    Ok(())
}

/// The new text of each file that changes. Nothing is written here, so an error leaves the tree as it was.
fn changes(root: &Path, repository: &Repository) -> Result<BTreeMap<PathBuf, String>> {
    let mut changes = BTreeMap::new();
    let (manifest, chart) = (root.join("Cargo.toml"), root.join("charts/ferrolb/Chart.yaml"));
    let text = read(&manifest)?;
    let named = format!("\nrepository = \"{}\"\n", repository.url());
    if text.contains(NO_REPOSITORY) {
        changes.insert(manifest, text.replace(NO_REPOSITORY, &named));
        let metadata = read(&chart)? + &repository.chart_metadata();
        changes.insert(chart, metadata);
    } else {
        ensure!(
            text.contains(&named),
            "Cargo.toml already names another repository than {}. Revert the changes of the earlier \
             `cargo xtask publish` first",
            repository.url()
        );
    }
    for page in pages(root)? {
        let text = read(&page)?;
        let published = rewrite(&text, repository).with_context(|| page.display().to_string())?;
        if published != text {
            changes.insert(page, published);
        }
    }
    Ok(changes)
}

fn pages(root: &Path) -> Result<Vec<PathBuf>> {
    let mut pages = Vec::new();
    let mut paths = Vec::from(MANUAL.map(|name| root.join(name)));
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            for entry in fs::read_dir(path)? {
                paths.push(entry?.path());
            }
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        }
    }
    Ok(pages)
}

/// The part of a page that a line is in.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Passage {
    Common,
    UntilPublished,
    OncePublished,
}

/// The published text of a page.
fn rewrite(page: &str, repository: &Repository) -> Result<String> {
    let mut published = String::new();
    let mut passage = Passage::Common;
    for (line, number) in page.split_inclusive('\n').zip(1..) {
        match (passage, line.trim()) {
            (Passage::Common, UNTIL_PUBLISHED) => passage = Passage::UntilPublished,
            (Passage::UntilPublished, ONCE_PUBLISHED) => passage = Passage::OncePublished,
            (Passage::OncePublished, END) => passage = Passage::Common,
            (_, UNTIL_PUBLISHED | ONCE_PUBLISHED) => {
                bail!(
                    "line {number}: the markers must be in the order {UNTIL_PUBLISHED}, {ONCE_PUBLISHED}, {END}"
                );
            }
            (Passage::UntilPublished, _) => {}
            (Passage::Common | Passage::OncePublished, _) => {
                check_placeholders(line).with_context(|| format!("line {number}"))?;
                published += &repository.fill_in(line);
            }
        }
    }
    ensure!(
        passage == Passage::Common,
        "the last {UNTIL_PUBLISHED} lacks its {ONCE_PUBLISHED} or its {END}"
    );
    Ok(published)
}

const REGISTRY: &str = "ghcr.io/OWNER";
const SOURCE: &str = "github.com/OWNER/REPOSITORY";
const SITE: &str = "OWNER.github.io/REPOSITORY";

fn check_placeholders(line: &str) -> Result<()> {
    let rest = line.replace(REGISTRY, "").replace(SOURCE, "").replace(SITE, "");
    if let Some(leftover) = LEFTOVERS.iter().find(|text| rest.contains(**text)) {
        bail!(
            "{leftover:?} would remain. Write {REGISTRY}, {SOURCE} or {SITE}, or put the text below {UNTIL_PUBLISHED}"
        );
    }
    Ok(())
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

/// A repository on GitHub.
#[derive(Clone)]
struct Repository {
    owner: String,
    name: String,
}

impl Repository {
    fn parse(text: &str) -> Result<Self> {
        let (owner, name) = text.split_once('/').unwrap_or_default();
        let is_alphanumeric = |c: char| c.is_ascii_alphanumeric();
        let is_owner = owner.starts_with(is_alphanumeric)
            && owner.ends_with(is_alphanumeric)
            && owner.chars().all(|c| is_alphanumeric(c) || c == '-')
            && owner != "OWNER";
        let is_name = name.contains(is_alphanumeric)
            && name.chars().all(|c| is_alphanumeric(c) || "-_.".contains(c))
            && name.strip_suffix(".git").is_none();
        ensure!(
            is_owner && is_name,
            "write the repository's owner and name as in alice/ferrolb, without host or .git"
        );
        Ok(Self {
            owner: owner.to_owned(),
            name: name.to_owned(),
        })
    }

    fn url(&self) -> String {
        format!("https://github.com/{}/{}", self.owner, self.name)
    }

    /// Registry paths must be in lowercase, but the identity in a signature keeps GitHub's spelling.
    fn fill_in(&self, text: &str) -> String {
        let Self { owner, name } = self;
        let lowercase = owner.to_lowercase();
        text.replace(REGISTRY, &format!("ghcr.io/{lowercase}"))
            .replace(SOURCE, &format!("github.com/{owner}/{name}"))
            .replace(SITE, &format!("{lowercase}.github.io/{name}"))
    }

    /// The lines for `Chart.yaml`. The chart builds its links to the manual from `home`.
    fn chart_metadata(&self) -> String {
        let (owner, url) = (&self.owner, self.url());
        format!(
            "home: {url}\n\
             sources: [\"{url}\"]\n\
             maintainers: [{{name: \"{owner}\", url: \"https://github.com/{owner}\"}}]\n"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packaging::image::SOURCE_URL;

    fn alice() -> Repository {
        Repository::parse("Alice/Ferro.LB").unwrap()
    }

    #[test]
    fn swaps_passages_and_fills_in_the_repository() {
        let page = "\
helm install oci://ghcr.io/OWNER/charts
<!-- until published -->
No release is published yet.
<!-- once published
https://github.com/OWNER/REPOSITORY/releases
-->
ADDRESS   OWNER
<!-- until published -->
<!-- once published
https://OWNER.github.io/REPOSITORY/
-->
-->
";
        let expected = "\
helm install oci://ghcr.io/alice/charts
https://github.com/Alice/Ferro.LB/releases
ADDRESS   OWNER
https://alice.github.io/Ferro.LB/
-->
";
        assert_eq!(rewrite(page, &alice()).unwrap(), expected);
        assert_eq!(rewrite(expected, &alice()).unwrap(), expected);
    }

    #[test]
    fn rejects_unknown_placeholders_and_unpaired_markers() {
        for (page, message) in [
            ("a\ngithub.com/OWNER/ferrolb\n", "line 2: \"/OWNER\" would remain"),
            ("No release is published yet.\n", "line 1: \"No release"),
            ("<!-- once published\n-->\n", "line 1: the markers"),
            (
                "<!-- until published -->\n<!-- until published -->\n",
                "line 2: the markers",
            ),
            ("<!-- until published -->\na\n-->\nb\n", "lacks its"),
            ("<!-- until published -->\n<!-- once published\n", "lacks its"),
        ] {
            let error = format!("{:#}", rewrite(page, &alice()).unwrap_err());
            assert!(error.contains(message), "{page}: {error}");
        }
    }

    #[test]
    fn accepts_only_an_owner_and_a_name() {
        for text in [
            "",
            "ferrolb",
            "alice/",
            "/ferrolb",
            "-alice/ferrolb",
            "alice/..",
            "alice/ferrolb.git",
            "alice/a\"b",
            "github.com/alice/ferrolb",
            "https://github.com/alice/ferrolb",
            "OWNER/NAME",
        ] {
            assert!(Repository::parse(text).is_err(), "{text}");
        }
    }

    /// Holds before and after the publication.
    #[test]
    fn the_published_manual_starts_with_helm_and_has_no_placeholder() {
        let root = Workspace::find().unwrap().root().to_owned();
        let named = SOURCE_URL.strip_prefix("https://github.com/");
        let repository = named.map_or_else(alice, |name| Repository::parse(name).unwrap());
        let changes = changes(&root, &repository).unwrap();
        let published = |file: &str| {
            let path = root.join(file);
            changes
                .get(&path)
                .cloned()
                .unwrap_or_else(|| read(&path).unwrap())
        };
        let url = repository.url();
        assert!(published("Cargo.toml").contains(&format!("\nrepository = \"{url}\"\n")));
        assert!(published("charts/ferrolb/Chart.yaml").contains(&format!("\nhome: {url}\n")));
        for page in ["README.md", "docs/installation.md"] {
            let text = published(page);
            let start = text.split("\ncargo ").next().unwrap();
            let download = format!("{url}/releases/latest/download/");
            assert!(start.contains(&download), "{page} must first download the plugin");
            assert!(
                start.contains("\nhelm install ferrolb oci://"),
                "{page} must first use Helm"
            );
        }
    }
}
