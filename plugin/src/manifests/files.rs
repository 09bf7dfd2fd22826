//! Reads files and directories, and reports what it skips.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::{Context, Result, bail};

use super::parser::{self, MAX_MIB};
use super::{File, Manifest, Origin};
use crate::args::Depth;
use crate::finding::{Finding, Reason};

const MANIFESTS: [&str; 3] = ["yaml", "yml", "json"];
const TEMPLATES: [&str; 7] = ["gotmpl", "tmpl", "tpl", "tftpl", "j2", "jsonnet", "cue"];

/// Reads files, the YAML and JSON files of directories, and `-` for standard input. Also returns what it skipped.
pub(crate) fn read(paths: &[PathBuf], depth: Depth) -> Result<(Vec<Manifest>, Vec<Finding>)> {
    let mut manifests = Vec::new();
    let mut findings = Vec::new();
    let mut stack: Vec<_> = paths.iter().rev().cloned().collect();
    while let Some(path) = stack.pop() {
        let name = if path.as_os_str() == "-" {
            "<stdin>".to_owned()
        } else {
            path.display().to_string()
        };
        let is_named_by_user = paths.contains(&path);
        if !is_named_by_user && let Some((message, fix)) = why_skipped(&path, depth) {
            findings.push(Finding::new(Reason::NotRead, name, message).with_fix(fix));
        } else if path.is_dir() {
            let entries = entries(&path).with_context(|| format!("cannot read {name}"))?;
            stack.extend(entries.into_iter().rev().filter(|entry| !paths.contains(entry)));
        } else {
            let bytes = read_bounded(&path).with_context(|| format!("cannot read {name}"))?;
            let (objects, skipped) = parse(&name, &bytes)?;
            manifests.extend(objects);
            findings.extend(skipped);
        }
    }
    Ok((manifests, findings))
}

/// The message and fix for a directory entry that is read only if `-f` names it.
fn why_skipped(path: &Path, depth: Depth) -> Option<(&'static str, &'static str)> {
    let template = (
        "Templates are not read.",
        "Render it, and pipe the result into -f -.",
    );
    if !path.is_dir() {
        has_extension(path, &TEMPLATES).then_some(template)
    } else if path.ends_with("templates") && path.with_file_name("Chart.yaml").exists() {
        Some(template)
    } else if path.is_symlink() {
        // A link can form a loop, and kubectl does not follow it either.
        Some((
            "Links to directories are not followed.",
            "Add it with another -f.",
        ))
    } else {
        let fix = "Add -R, or pipe the output of `kubectl kustomize` into -f -.";
        (!depth.recursive).then_some(("Subdirectories are not read.", fix))
    }
}

/// A directory's manifests, templates and visible subdirectories.
fn entries(path: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(path)?.map(|entry| Ok(entry?.path()));
    let mut files = entries.collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| {
        let is_hidden = file
            .file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        let is_visible_directory = file.is_dir() && !is_hidden;
        is_visible_directory || has_extension(file, &MANIFESTS) || has_extension(file, &TEMPLATES)
    });
    files.sort();
    Ok(files)
}

fn has_extension(file: &Path, extensions: &[&str]) -> bool {
    let extension = file.extension().unwrap_or_default();
    extensions
        .iter()
        .any(|wanted| extension.eq_ignore_ascii_case(wanted))
}

/// Reads at most one byte more than the size limit, so that [`decode`] can tell that a file is too large.
fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let reader: Box<dyn Read> = if path.as_os_str() == "-" {
        Box::new(io::stdin())
    } else {
        Box::new(fs::File::open(path)?)
    };
    let mut bytes = Vec::new();
    reader.take((MAX_MIB << 20) as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The objects in a file, and warnings about it. Lists are replaced by their items.
pub(crate) fn parse(name: &str, bytes: &[u8]) -> Result<(Vec<Manifest>, Vec<Finding>)> {
    let file = Rc::new(File {
        name: name.to_owned(),
        text: decode(name, bytes)?,
    });
    let (objects, mut findings) = parser::objects(name, &file.text)?;
    let mut lines = file.text.split_inclusive('\n');
    let mut current = 1;
    let mut offset = 0;
    // The byte offset at which a line starts. Lines must be requested in ascending order.
    let mut offset_of = |line: u64| {
        while current < line {
            offset += lines.next().map_or(0, str::len);
            current += 1;
        }
        offset
    };
    let mut manifests = Vec::with_capacity(objects.len());
    let mut objects = objects.into_iter().peekable();
    while let Some((value, line)) = objects.next() {
        let start = offset_of(line);
        let end = objects
            .peek()
            .map_or(file.text.len(), |(_, next)| offset_of(*next));
        let origin = Some(Origin {
            file: Rc::clone(&file),
            line,
            bytes: start..end,
        });
        manifests.push(Manifest { value, origin });
    }
    findings.extend(
        manifests
            .iter()
            .filter(|object| object.is_kustomization())
            .map(|object| {
                Finding::new(
                    Reason::NotRead,
                    object.describe(),
                    "Its resources and patches are not applied.",
                )
                .with_fix("Pipe the output of `kubectl kustomize` into -f -.")
            }),
    );
    Ok((manifests, findings))
}

/// Accepts UTF-8, and the UTF-16 that redirection writes in Windows PowerShell.
fn decode(name: &str, bytes: &[u8]) -> Result<String> {
    let last_line = |bytes: &[u8]| bytes.split(|byte| *byte == b'\n').count();
    if bytes.len() > MAX_MIB << 20 {
        bail!(
            "{name}:{}: the file is larger than {MAX_MIB} MiB. Split it, or remove unrelated objects",
            last_line(bytes)
        );
    }
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = rest.as_chunks::<2>().0.iter().map(|pair| unit(*pair)).collect();
        String::from_utf16(&units)
            .with_context(|| format!("{name}:1: invalid UTF-16. Save the file as UTF-8"))
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => match std::str::from_utf8(bytes) {
            // Concatenated files have a byte order mark at the start of each.
            Ok(text) => Ok(text.trim_start_matches('\u{feff}').replace("\n\u{feff}", "\n")),
            Err(error) => {
                let line = last_line(bytes.get(..error.valid_up_to()).unwrap_or_default());
                bail!("{name}:{line}: invalid UTF-8. Save the file as UTF-8")
            }
        },
    }
}
