//! Compares Services with one pod with the baseline release. Its figures are printed, and set no budget.
//!
//! The memory that pods add is measured against the current speaker without EndpointSlices.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::bench::baseline::RELEASE;
use crate::bench::datapath::service::{Path, objects};
use crate::lab::Lab;
use crate::one_pod::{Event, Figure, Site};
use crate::release::Release;

const SERVICES: u16 = 1_000;

/// Returns the budget violations.
pub(super) async fn measure() -> Result<Vec<String>> {
    let (without, with) = (memory(false).await?, memory(true).await?);
    let text = format!(
        "with {SERVICES} Services, the speaker uses {with} KiB, and {without} KiB without their pods"
    );
    println!("\nMemory: {text}.");
    let mut excesses = Vec::from_iter((with > without + without / 4).then_some(text));
    let baseline = Release::all().find(|it| it.name == RELEASE).context(RELEASE)?;
    println!(
        "\nNine applications with one pod each, on three nodes. Each holds TCP and UDP sessions in both families."
    );
    for (has_datapath, mode) in [(false, "Without the datapath"), (true, "With the datapath")] {
        let (old, new) = (
            run(has_datapath, Some(&baseline)).await?,
            run(has_datapath, None).await?,
        );
        println!("\n| {mode} | {RELEASE} | now |\n|---|---|---|");
        for (old, new) in old.iter().zip(&new) {
            println!("| {} | {} | {} |", new.name, old.value, new.value);
            excesses.extend(new.excess().map(|excess| format!("{mode}: {excess}")));
        }
    }
    Ok(excesses)
}

async fn run(has_datapath: bool, release: Option<&Release>) -> Result<Vec<Figure>> {
    let (mut site, mut figures) = (Site::start(has_datapath, release).await?, Vec::new());
    for event in Event::ALL {
        figures.extend(event.run(&mut site).await?);
    }
    Ok(figures)
}

/// The resident memory of a speaker that has listed all Services' objects, and announces their addresses.
async fn memory(has_slices: bool) -> Result<u64> {
    let builder = Lab::builder()
        .bare_nodes(1)
        .pool(&["198.18.0.0/16"])
        .candidates(&["n1"]);
    let lab = builder.speakers(&["--burst-rate=1000"]).start().await?;
    let node = lab.node("n1")?;
    node.term_speaker().await?;
    let pod = [("n1", Ipv4Addr::new(10, 244, 1, 2))];
    let all = (0..SERVICES).flat_map(|number| objects(number, Path::KubeProxy, None, pod.into_iter()));
    let all = all.filter(|(key, _)| has_slices || !key.starts_with("endpointslices/"));
    lab.store(&Vec::from_iter(all)).await?;
    node.start_speaker()?;
    node.wait_speaker_ready().await?;
    lab.wait_announced(SERVICES).await?;
    // It also writes its state file and its first reports.
    tokio::time::sleep(Duration::from_secs(5)).await;
    node.speaker()?.resident_kib()
}
