//! Measures the CPU use of each node's speaker and proxy without client traffic.

use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;

use crate::lab::node::Node;
use crate::lab::process::Process;
use crate::lab::{Lab, clock};

/// The wait before measuring, because joins are gossiped for several seconds.
const WARM_UP: Duration = Duration::from_secs(5);

const PERIOD: Duration = Duration::from_secs(20);

/// Prints each node's CPU use.
pub(super) async fn measure(lab: &Lab) -> Result<()> {
    let times = || lab.nodes().iter().map(cpu_times).collect::<Result<Vec<_>>>();
    sleep(WARM_UP).await;
    let (began, before) = (clock::now(), times()?);
    sleep(PERIOD).await;
    let (after, elapsed) = (times()?, began.elapsed());
    println!("\nIdle CPU use in percent of a core, including the delivery of the packets that a node sends.");
    let percent = |time: Duration| time.div_duration_f64(elapsed) * 100.0;
    for (node, (before, after)) in lab.nodes().iter().zip(before.into_iter().zip(after)) {
        let (speaker, proxy) = (percent(after.0 - before.0), percent(after.1 - before.1));
        let (name, total) = (node.name(), speaker + proxy);
        println!("{name}: {total:.2} (speaker {speaker:.2}, proxy {proxy:.2})");
    }
    Ok(())
}

/// The cumulative CPU time of the speaker and of the proxy.
fn cpu_times(node: &Node) -> Result<(Duration, Duration)> {
    let speaker = node.speaker()?.processor_time()?;
    Ok((speaker, node.with_datapath(Process::processor_time)?))
}
