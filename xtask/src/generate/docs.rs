//! `cargo xtask docs`: builds the documentation site with mdBook.
//!
//! mdBook publishes everything under one directory, but the pages are all over the repository. They are therefore
//! copied to the same paths in a directory of their own, with the files that they link to.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::workspace::Workspace;
use crate::{process, tools};

const SUMMARY: &str = "docs/SUMMARY.md";

/// Build the searchable documentation site from the pages in `docs/SUMMARY.md`, and print its first page's path.
#[derive(clap::Args)]
pub(crate) struct Args {}

/// Runs the command.
pub(crate) fn run(workspace: &Workspace, _args: &Args) -> Result<()> {
    let root = workspace.root().canonicalize()?;
    let site = workspace.target().join("site");
    let pages = site.join("pages");
    if pages.exists() {
        fs::remove_dir_all(&pages).with_context(|| format!("cannot remove {}", pages.display()))?;
    }
    for file in published(&root)? {
        let mut content = fs::read(&file)?;
        if is_page(&file) {
            content = unhide_links(&String::from_utf8(content)?).into();
        }
        let path = file.strip_prefix(&root)?.to_string_lossy();
        write(&pages.join(unhide(&path)), &content)?;
    }
    let summary = read(&root.join(SUMMARY))?;
    let summary = summary.replace("](", "](docs/").replace("docs/../", "");
    write(&pages.join("SUMMARY.md"), summary.as_bytes())?;
    write(&site.join("book.toml"), read(&root.join("book.toml"))?.as_bytes())?;
    process::run(
        Command::new(tools::MDBOOK.ensure(workspace)?)
            .arg("build")
            .arg(&site),
    )?;
    println!("{}", site.join("book/index.html").display());
    Ok(())
}

/// Fails if the site would lack a page.
pub(crate) fn check(workspace: &Workspace) -> Result<()> {
    published(&workspace.root().canonicalize()?).map(drop)
}

/// The summary's pages, and the files that they link to.
fn published(root: &Path) -> Result<BTreeSet<PathBuf>> {
    let summary = root.join(SUMMARY);
    let listed = linked_files(&summary)?;
    let mut files = listed.clone();
    for page in &listed {
        files.extend(linked_files(page)?);
    }
    let mut paths = vec![root.join("docs")];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            for entry in fs::read_dir(path)? {
                paths.push(entry?.path());
            }
        } else if is_page(&path) {
            files.insert(path);
        }
    }
    files.remove(&summary);
    let unlisted: Vec<_> = files.difference(&listed).filter(|file| is_page(file)).collect();
    ensure!(
        unlisted.is_empty(),
        "{SUMMARY} must list these pages: {unlisted:#?}"
    );
    Ok(files)
}

fn linked_files(page: &Path) -> Result<BTreeSet<PathBuf>> {
    let resolve = |link: &str| {
        let file = page
            .with_file_name(link)
            .canonicalize()
            .ok()
            .filter(|file| file.is_file());
        file.with_context(|| format!("{} links to {link}, which is not a file", page.display()))
    };
    relative_links(&read(page)?).map(resolve).collect()
}

/// The paths of a page's links, without their fragments.
fn relative_links(text: &str) -> impl Iterator<Item = &str> {
    let links = text
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split([')', '#']).next());
    links.filter(|link| !link.is_empty() && !link.contains(':'))
}

/// GitHub Pages does not publish a `.github` directory.
fn unhide(path: &str) -> String {
    path.replace(".github/", "github/")
}

fn unhide_links(text: &str) -> String {
    relative_links(text).fold(text.to_owned(), |page, link| {
        page.replace(&format!("]({link}"), &format!("]({}", unhide(link)))
    })
}

fn is_page(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "md")
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

fn write(path: &Path, content: &[u8]) -> Result<()> {
    let written = fs::create_dir_all(path.with_file_name("")).and_then(|()| fs::write(path, content));
    written.with_context(|| format!("cannot write {}", path.display()))
}
