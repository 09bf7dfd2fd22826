//! Publishes `docs/contributing/glossary.md` in rustdoc, so that the module comments of all crates can link to it.
//!
// Only rustdoc reads the page, so a build does not depend on it.
#![cfg_attr(doc, doc = include_str!("../../docs/contributing/glossary.md"))]
