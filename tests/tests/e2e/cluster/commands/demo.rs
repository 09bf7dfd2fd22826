//! The demo installs FerroLB, fetches a page over IPv4 and IPv6, and holds connections through a power cut.

use std::collections::BTreeSet;
use std::{env, fs, process};

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart;

use super::terminal::Terminal;
use crate::transcript::{Table, tables};

/// The demo's addresses: the first of its pool, of each family.
const ADDRESSES: [&str; 2] = ["192.0.2.200", "2001:db8::200"];

#[tokio::test(flavor = "multi_thread")]
async fn demo_reports_failover_and_cleans_up() -> Result<()> {
    let terminal = Terminal::open()?;
    let path = env::temp_dir().join(format!("ferrolb-demo-{}.svg", process::id()));
    let demo = terminal.start(&["demo", "--picture", &path.to_string_lossy()])?;
    let lab = demo.lab().await?;
    let printed = demo.end().await?.success()?.output;
    let picture = fs::read_to_string(&path).context("the demo wrote no picture")?;
    fs::remove_file(&path)?;
    terminal.check_gone(&lab)?;

    everything_is_installed(&printed)?;
    a_page_is_fetched(&printed)?;
    connections_survive_the_owner(&printed)?;
    picture_matches_the_output(&picture, &printed)?;
    ensure!(printed.contains("\nDemo finished in "), "{printed}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn demo_rejects_unwritable_picture_before_starting() -> Result<()> {
    let terminal = Terminal::open()?;
    let directory = env!("CARGO_MANIFEST_DIR");
    for path in [directory.to_owned(), format!("{directory}/missing/demo.svg")] {
        let done = terminal.run(&["demo", "--picture", &path]).await?;
        let error = format!("cannot write --picture {path}: ");
        ensure!(
            done.status.code() == Some(1) && done.complaints.contains(&error),
            "{done:?}"
        );
        ensure!(done.output.is_empty(), "a step started: {done:?}");
    }
    Ok(())
}

fn everything_is_installed(printed: &str) -> Result<()> {
    let nodes = only(tables(printed, "kubectl get nodes -o wide"))?;
    ensure!(nodes.column("NAME")? == ["n1", "n2", "n3"], "{printed}");
    ensure!(nodes.column("STATUS")? == ["Ready"; 3], "{printed}");
    let install = format!(
        "$ helm {} --set datapath.enabled=true\n",
        chart::documented_install()?.join(" ")
    );
    ensure!(printed.contains(&install), "the manual's own command: {printed}");
    let pods = only(tables(printed, "kubectl -n ferrolb-system get pods -o wide"))?;
    for component in ["controller", "speaker", "proxy"] {
        let prefix = format!("ferrolb-{component}-");
        let names = pods.column("NAME")?;
        let count = names.iter().filter(|name| name.starts_with(&prefix)).count();
        let expected = if component == "controller" { 2 } else { 3 };
        ensure!(count == expected, "{count} pods are called {prefix}: {printed}");
    }
    ensure!(pods.column("READY")? == ["1/1"; 8], "{printed}");
    Ok(())
}

fn a_page_is_fetched(printed: &str) -> Result<()> {
    let service = only(tables(printed, "kubectl get svc web"))?;
    ensure!(
        service.column("EXTERNAL-IP")? == [ADDRESSES.join(",")],
        "{printed}"
    );
    let pods = only(tables(printed, "kubectl get pods -o wide"))?;
    let places: Vec<_> = pods
        .column("NAME")?
        .into_iter()
        .zip(pods.column("NODE")?)
        .collect();
    let nodes: BTreeSet<_> = places.iter().map(|(_, node)| node).collect();
    ensure!(nodes.len() == 3, "expected a pod on every node: {printed}");
    let [v4, v6] = ADDRESSES;
    for host in [v4.to_owned(), format!("[{v6}]")] {
        let fetched = format!("client$ curl http://{host}/ ");
        let answers = printed.lines().filter_map(|line| line.strip_prefix(&fetched));
        let answers: Vec<Vec<_>> = answers.map(|rest| rest.split_whitespace().collect()).collect();
        ensure!(
            answers.len() == 2,
            "{host}: expected replies before and after failover: {printed}"
        );
        for answer in answers {
            let ["pod", pod, "on", "node", node, "answered"] = answer[..] else {
                anyhow::bail!("{host}: unexpected reply {answer:?}");
            };
            ensure!(
                places.contains(&(pod, node)),
                "{pod} on {node} is none of {places:?}"
            );
        }
    }
    Ok(())
}

fn connections_survive_the_owner(printed: &str) -> Result<()> {
    let claims = tables(printed, "kubectl get addressclaims");
    let [before, after] = &claims[..] else {
        anyhow::bail!("the claims are shown before the loss and after: {printed}");
    };
    let (before, after) = (before.column("NODE")?, after.column("NODE")?);
    for ((address, from), to) in ADDRESSES.into_iter().zip(&before).zip(after) {
        ensure!(to != before[0], "{address} is on the dead node: {printed}");
        let heading = match *from == to {
            true => format!("\n{address}: {to} is still the owner\n"),
            false => format!("\n{address}: moved from {from} to {to}\n"),
        };
        let (_, result) = printed
            .split_once(&heading)
            .with_context(|| format!("{heading}{printed}"))?;
        let (kept, held) = ratio(result, "connections to pods on other nodes survived")?;
        let (reset, lost) = ratio(result, "connections to the lost pod were reset")?;
        let (failed, opened) = ratio(result, "new connections failed")?;
        ensure!(
            kept > 0 && kept == held && reset > 0 && reset == lost,
            "{printed}"
        );
        ensure!(failed < opened, "{printed}");
    }
    Ok(())
}

fn picture_matches_the_output(picture: &str, printed: &str) -> Result<()> {
    let [address, _] = ADDRESSES;
    let (_, result) = printed
        .split_once(&format!("\n{address}: moved "))
        .with_context(|| format!("{address} did not move: {printed}"))?;
    let nodes = result.lines().next().unwrap_or_default();
    let (kept, held) = ratio(result, "connections to pods on other nodes survived")?;
    let (reset, lost) = ratio(result, "connections to the lost pod were reset")?;
    let (failed, _) = ratio(result, "new connections failed")?;
    let outage = between(result, "all within ", " ms")?;
    for expected in [
        format!("Failover of {address} "),
        format!("moved {nodes} in "),
        format!("New connections that failed: {failed}."),
        match failed {
            0 => "no new connection failed".to_owned(),
            _ => format!("new connections failed for {outage} ms"),
        },
        format!(">{kept} of {held} connections to pods on other nodes"),
        format!(" {reset} of {lost} connections to the pod on "),
        format!("reset within {} ms", between(result, "reset within ", " ms")?),
    ] {
        ensure!(
            picture.contains(&expected),
            "the picture lacks {expected:?}: {picture}\n{printed}"
        );
    }
    let marks = between(picture, r#"<g id="attempts">"#, "</g>")?;
    // The picture starts before the period that the printed count covers.
    let crosses = u32::try_from(marks.matches("<path").count())?;
    ensure!(
        crosses >= failed && marks.contains("<circle"),
        "expected at least {failed} crosses among dots: {picture}"
    );
    Ok(())
}

/// The text between the first `before` and the next `after`.
fn between<'a>(text: &'a str, before: &str, after: &str) -> Result<&'a str> {
    let found = text
        .split_once(before)
        .and_then(|(_, rest)| rest.split_once(after));
    Ok(found
        .with_context(|| format!("no {before:?} before {after:?}: {text}"))?
        .0)
}

/// Reads the first line of the form `N of M what`.
fn ratio(text: &str, what: &str) -> Result<(u32, u32)> {
    let counts = text
        .lines()
        .find_map(|line| line.split_once(what)?.0.split_once(" of "));
    let (part, whole) = counts.with_context(|| format!("no line has {what:?}: {text}"))?;
    Ok((part.trim().parse()?, whole.trim().parse()?))
}

fn only(tables: Vec<Table<'_>>) -> Result<Table<'_>> {
    let count = tables.len();
    let first = tables.into_iter().next();
    first
        .filter(|_| count == 1)
        .with_context(|| format!("the command is shown {count} times"))
}
