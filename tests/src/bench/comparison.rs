//! Compares two sides by paired samples.

use anyhow::Result;

use super::median;
use super::table::Table;

/// Medians of paired samples.
pub(super) struct Comparison {
    pub(super) subject: f64,
    pub(super) baseline: f64,
    /// The median of the pairs' ratios.
    pub(super) ratio: f64,
}

impl Comparison {
    /// Samples both in turn, and alternates which goes first, because the machine's speed drifts.
    pub(super) fn of<T>(
        rounds: u32,
        [subject, baseline]: [&T; 2],
        sample: impl Fn(&T) -> Result<f64>,
    ) -> Result<Self> {
        let mut pairs = Vec::new();
        for round in 0..rounds {
            pairs.push(if round % 2 == 0 {
                (sample(subject)?, sample(baseline)?)
            } else {
                let first = sample(baseline)?;
                (sample(subject)?, first)
            });
        }
        Ok(Self {
            subject: median(pairs.iter().map(|pair| pair.0))?,
            baseline: median(pairs.iter().map(|pair| pair.1))?,
            ratio: median(pairs.iter().map(|pair| pair.0 / pair.1))?,
        })
    }

    /// Adds a row for each side.
    pub(super) fn report(
        &self,
        table: &mut Table,
        what: &str,
        [subject, baseline]: [&str; 2],
        unit: &'static str,
    ) {
        table.row(format!("{what}, {subject}"), self.subject, unit, None);
        table.row(format!("{what}, {baseline}"), self.baseline, unit, None);
    }
}
