//! Reads the Markdown documentation, so that tests can check its examples and links.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, anyhow};

use crate::chart;

/// The path and text of every page.
fn pages() -> Result<Vec<(PathBuf, String)>> {
    files(&["md"])
}

/// The path and text of every file of the source tree that has one of these extensions.
fn files(extensions: &[&str]) -> Result<Vec<(PathBuf, String)>> {
    let (mut files, mut directories) = (Vec::new(), vec![chart::source()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            let extension = path.extension().unwrap_or_default();
            if extensions.iter().any(|wanted| extension == *wanted) {
                let text = fs::read_to_string(&path)?;
                files.push((path, text));
            } else if path.is_dir() && !path.ends_with("target") && !path.ends_with(".git") {
                directories.push(path);
            }
        }
    }
    Ok(files)
}

/// Every `yaml` code block, with the path of its page.
pub fn yaml_examples() -> Result<Vec<(PathBuf, String)>> {
    let mut examples = Vec::new();
    for (path, text) in pages()? {
        examples.extend(blocks(&text, "yaml").map(|block| (path.clone(), block)));
    }
    Ok(examples)
}

/// The `sh` code blocks between a heading of a page in `docs/` and the next heading. Fails unless there are exactly
/// `N`, so that a new block does not go untested.
pub fn commands<const N: usize>(page: &str, heading: &str) -> Result<[String; N]> {
    let text = fs::read_to_string(chart::source().join("docs").join(page))?;
    let text = format!("\n{}", visible(&text));
    let title = format!("{heading}\n");
    let mut sections = text
        .split("\n#")
        .map(|section| section.trim_start_matches(['#', ' ']));
    let section = sections.find(|section| section.starts_with(&title));
    let found: Vec<_> = blocks(section.unwrap_or_default(), "sh").collect();
    found
        .try_into()
        .map_err(|found| anyhow!("{page} must have {N} blocks under {heading:?}, not {found:#?}"))
}

/// A page without the passages that stay hidden until `cargo xtask publish`.
pub fn visible(page: &str) -> String {
    let mut parts = page.split("<!-- once published\n");
    let start = parts.next().unwrap_or_default();
    let rest = parts.map(|part| part.split_once("-->\n").map_or(part, |(_, rest)| rest));
    String::from_iter([start].into_iter().chain(rest))
}

fn blocks(text: &str, language: &str) -> impl Iterator<Item = String> {
    let blocks = text.split("```").skip(1).step_by(2);
    blocks.filter_map(move |block| Some(block.strip_prefix(language)?.strip_prefix('\n')?.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// The fragment that GitHub generates for a heading.
    fn anchor(heading: &str) -> String {
        let title = heading.trim_start_matches('#').trim().to_lowercase();
        let title = title.replace(' ', "-");
        title.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
    }

    /// FerroLB cannot detect this fault, so the page is the only help.
    #[test]
    fn troubleshooting_covers_bridge_netfilter() {
        let page = fs::read_to_string(chart::source().join("docs/troubleshooting.md")).unwrap();
        let mut sections = page.split("\n### ");
        let section = sections.find(|text| text.starts_with("ARP works but connections time out"));
        assert!(section.unwrap().contains("bridge-nf-call-iptables"));
    }

    /// Fails unless the file exists, and has a heading for the fragment if that is not empty.
    fn assert_resolves(target: &Path, fragment: &str, source: &str) {
        assert!(target.exists(), "{source}: there is no such file");
        if !fragment.is_empty() {
            let text = fs::read_to_string(target).unwrap();
            let prose = text.split("```").step_by(2);
            let mut headings = prose.flat_map(str::lines).filter(|line| line.starts_with('#'));
            let found = headings.any(|heading| anchor(heading) == fragment);
            assert!(found, "{source}: there is no such heading");
        }
    }

    #[test]
    fn relative_links_resolve() {
        for (page, text) in pages().unwrap() {
            let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
            for link in links.filter(|link| !link.contains("://")) {
                let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
                let target = match file {
                    "" => page.clone(),
                    _ => page.parent().unwrap().join(file),
                };
                assert_resolves(&target, fragment, &format!("{link} in {}", page.display()));
            }
        }
    }

    /// Messages, alerts and comments name pages by their path, and so do the records of the releases.
    #[test]
    fn pages_that_the_code_names_exist() {
        let mut count = 0;
        for (file, text) in files(&["rs", "yaml", "json", "txt", "sh"]).unwrap() {
            // Unit tests make pages up.
            let code = text.split("mod tests {").next().unwrap();
            let words = code.split(|c: char| !c.is_alphanumeric() && !"/.#-_".contains(c));
            for word in words.filter(|word| word.starts_with("docs/")) {
                let link = word.trim_end_matches('.');
                let (page, fragment) = link.split_once('#').unwrap_or((link, ""));
                let page = Path::new(page);
                if page.extension().is_some_and(|extension| extension == "md") {
                    let source = format!("{link} in {}", file.display());
                    assert_resolves(&chart::source().join(page), fragment, &source);
                    count += 1;
                }
            }
        }
        assert!(count > 50, "only {count} pages are named");
    }
}
