//! Finds source files that import each other, directly or through others.
//!
//! A file and the modules below it are one component, so imports between those do not count. Nor do tests, or
//! the `deprecated` modules, which must re-export released names from everywhere.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use syn::visit::{self, Visit};
use syn::{Attribute, ItemMod, ItemUse, UseTree};

use crate::workspace::Workspace;

/// A path from the crate's root.
type Module = Vec<String>;

/// The paths that each file of a crate names.
type Imports = BTreeMap<Module, BTreeSet<Module>>;

/// Runs the check.
pub(crate) fn check(workspace: &Workspace) -> Result<()> {
    let mut found = Vec::new();
    for package in workspace
        .packages()?
        .iter()
        .filter(|it| it.name != "ferrolb-tests")
    {
        let (source, mut imports) = (package.directory.join("src"), Imports::new());
        for root in package.roots.iter().filter(|root| root.parent() == Some(&source)) {
            read(root, &source, &[], &mut imports)?;
        }
        found.extend(
            in_cycles(&imports)
                .iter()
                .map(|file| format!("{}: {file}", package.name)),
        );
    }
    ensure!(
        found.is_empty(),
        "these modules import each other; move what they share into one of its own:\n    {}",
        found.join("\n    ")
    );
    Ok(())
}

/// Adds a file, and the modules that it declares.
fn read(file: &Path, source: &Path, module: &[String], imports: &mut Imports) -> Result<()> {
    let text = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    let reader = Reader::of(module, &text).with_context(|| format!("cannot parse {}", file.display()))?;
    imports.insert(module.to_vec(), reader.paths);
    reader.children.iter().try_for_each(|child| {
        let file = source.join(child.join("/")).with_extension("rs");
        read(&file, source, child, imports)
    })
}

/// The file that contains an item.
fn file_of<'a>(imports: &'a Imports, path: &[String]) -> Option<&'a Module> {
    let mut prefixes = (0..=path.len()).rev().filter_map(|length| path.get(..length));
    prefixes.find_map(|prefix| Some(imports.get_key_value(prefix)?.0))
}

fn in_cycles(imports: &Imports) -> Vec<String> {
    let is_in_cycle = |start: &&Module| {
        let (mut reached, mut pending) = (BTreeSet::new(), vec![*start]);
        while let Some(from) = pending.pop() {
            let files = imports
                .get(from)
                .into_iter()
                .flatten()
                .filter_map(|path| file_of(imports, path));
            let others = files.filter(|to| !to.starts_with(from) && !from.starts_with(to));
            pending.extend(others.filter(|to| reached.insert(*to)));
        }
        reached.contains(start)
    };
    imports
        .keys()
        .filter(is_in_cycle)
        .map(|file| file.join("::"))
        .collect()
}

#[derive(Default)]
struct Reader {
    module: Module,
    paths: BTreeSet<Module>,
    children: Vec<Module>,
}

impl Reader {
    fn of(module: &[String], text: &str) -> Result<Self> {
        let mut reader = Self {
            module: module.to_vec(),
            ..Self::default()
        };
        reader.visit_file(&syn::parse_file(text)?);
        Ok(reader)
    }

    fn add(&mut self, segments: &[String]) {
        let mut path = self.module.clone();
        for segment in segments {
            match segment.as_str() {
                "crate" => path.clear(),
                "super" => drop(path.pop()),
                "self" => {}
                _ => path.push(segment.clone()),
            }
        }
        self.paths.insert(path);
    }

    fn add_tree(&mut self, prefix: &[String], tree: &UseTree) {
        let with = |name: &syn::Ident| [prefix, &[name.to_string()]].concat();
        match tree {
            UseTree::Path(path) => self.add_tree(&with(&path.ident), &path.tree),
            UseTree::Name(name) => self.add(&with(&name.ident)),
            UseTree::Rename(rename) => self.add(&with(&rename.ident)),
            UseTree::Glob(_) => self.add(prefix),
            UseTree::Group(group) => group.items.iter().for_each(|item| self.add_tree(prefix, item)),
        }
    }
}

impl Visit<'_> for Reader {
    fn visit_item_mod(&mut self, item: &ItemMod) {
        if !is_for_tests(&item.attrs) && item.ident != "deprecated" {
            self.module.push(item.ident.to_string());
            self.children
                .extend(item.content.is_none().then(|| self.module.clone()));
            visit::visit_item_mod(self, item);
            self.module.pop();
        }
    }

    fn visit_item_use(&mut self, item: &ItemUse) {
        if !is_for_tests(&item.attrs) {
            self.add_tree(&[], &item.tree);
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.add(&Vec::from_iter(
            path.segments.iter().map(|it| it.ident.to_string()),
        ));
        visit::visit_path(self, path);
    }
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    let mut lists = attributes.iter().filter_map(|it| it.meta.require_list().ok());
    lists.any(|list| list.path.is_ident("cfg") && list.tokens.to_string().contains("test"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_cycles_among_components() {
        for (last, expected) in [
            ("use crate::{a::Item, b as _};", &["a", "b", "c::inner"][..]),
            ("fn f() { super::super::b::f() }", &["b", "c::inner"]),
            ("use super::Item;", &[]),
            ("#[cfg(test)] mod tests { use crate::a; }", &[]),
        ] {
            let files = [
                ("a", "use super::b::*;"),
                ("b", "use crate::c::{self, inner::Item};"),
                ("c", "use self::inner::Item;"),
                ("c/inner", last),
            ];
            let imports = files.map(|(file, text)| {
                let module = Vec::from_iter(file.split('/').map(str::to_owned));
                let paths = Reader::of(&module, text).unwrap().paths;
                (module, paths)
            });
            assert_eq!(in_cycles(&imports.into()), expected, "{last}");
        }
    }
}
