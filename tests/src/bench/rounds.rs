//! The loop over a benchmark's rounds.

use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result};

/// Runs a round for each input and returns the results. The first error ends the rounds, and says which one failed.
pub(super) async fn run<I, T>(
    name: &str,
    inputs: impl IntoIterator<Item = I>,
    mut round: impl AsyncFnMut(I) -> Result<T>,
) -> Result<Vec<T>> {
    let mut results = Vec::new();
    for (number, input) in (1..).zip(inputs) {
        // Boxed, because a round's future may contain the start of a whole lab.
        let result = Box::pin(round(input)).await;
        results.push(result.with_context(|| format!("{name}, round {number}"))?);
    }
    Ok(results)
}

/// Like [`run`] for rounds that each measure a time. Sorts the times for [`percentile`](super::percentile).
pub(super) async fn times<I>(
    name: &str,
    inputs: impl IntoIterator<Item = I>,
    round: impl AsyncFnMut(I) -> Result<Duration>,
) -> Result<Vec<Duration>> {
    let mut times = run(name, inputs, round).await?;
    times.sort_unstable();
    Ok(times)
}

/// The VIP of each round, taken in turn.
pub(super) fn alternate(vips: &[IpAddr], rounds: u32) -> impl Iterator<Item = IpAddr> {
    (0..rounds).zip(vips.iter().cycle()).map(|(_, vip)| *vip)
}

/// One of `parts` nearly equal ranges of rounds. The first is never the shorter one.
pub(super) fn share(rounds: usize, part: usize, parts: usize) -> Range<usize> {
    (rounds * part).div_ceil(parts)..(rounds * (part + 1)).div_ceil(parts)
}

/// Call this before the lab is dropped, because a violation that its packet oracle finds would replace the error.
pub(super) fn print_failure(error: &anyhow::Error) {
    println!("The last round failed: {error:#}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_error_ends_the_rounds_and_names_its_round() {
        let mut inputs = [Some(1), None, Some(3)].into_iter();
        let result = run("cable", &mut inputs, async |input| input.context("no owner")).await;
        assert_eq!(format!("{:#}", result.unwrap_err()), "cable, round 2: no owner");
        assert_eq!(inputs.len(), 1);
    }
}
