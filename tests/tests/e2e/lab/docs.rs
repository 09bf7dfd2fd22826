//! Generates parts of the reference from the code, and fails if a page is out of date.
//!
//! A part replaces the text between the comments `<!--NAME-->` and `<!--/NAME-->`. The rest of a page is not touched.

mod fields;
mod flags;
mod metrics;
mod site;
mod troubleshooting;
mod values;

use std::{env, fs};

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::Lab;

const REGENERATE: &str = "UPDATE_DOCS=1 cargo xtask test is_up_to_date";

#[test]
fn reference_is_up_to_date() -> Result<()> {
    check("docs/reference.md", &[("fields", fields::lists()?)])?;
    check("docs/appendix/flags.md", &flags::lists()?)?;
    check("docs/appendix/metrics.md", &[("metrics", metrics::table()?)])
}

#[test]
fn chart_readme_is_up_to_date() -> Result<()> {
    let page = "charts/ferrolb/README.md";
    check(page, &[("values", values::table(&read(page)?)?)])
}

/// The table of metrics comes from the source text, so this compares it with what the programs really export.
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
    let documented = metrics::table()?;
    let mut count = 0;
    for line in controller.body.lines().chain(speaker.body.lines()) {
        let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) else {
            continue;
        };
        let suffix = if kind == "counter" { "_total" } else { "" };
        ensure!(
            documented.contains(&format!("`{name}{suffix}`")),
            "the reference lacks the {kind} {name}"
        );
        count += 1;
    }
    ensure!(count > 15, "only {count} metrics are exported");
    Ok(())
}

fn check(page: &str, parts: &[(&str, String)]) -> Result<()> {
    let mut text = read(page)?;
    for (name, part) in parts {
        let (start, end) = (format!("<!--{name}-->"), format!("<!--/{name}-->"));
        let (before, rest) = text
            .split_once(&start)
            .with_context(|| format!("{page} lacks {start}"))?;
        let (_, after) = rest
            .split_once(&end)
            .with_context(|| format!("{page} lacks {end}"))?;
        text = format!("{before}{start}\n\n{part}\n{end}{after}");
    }
    if env::var_os("UPDATE_DOCS").is_some() {
        fs::write(chart::source().join(page), &text)?;
    }
    ensure!(read(page)? == text, "{page} is out of date. Run: {REGENERATE}");
    Ok(())
}

/// The sentences of a description, without their full stops.
fn sentences(description: &str) -> impl Iterator<Item = &str> {
    description.trim().trim_end_matches('.').split(". ")
}

fn read(path: &str) -> Result<String> {
    fs::read_to_string(chart::source().join(path)).with_context(|| format!("cannot read {path}"))
}
