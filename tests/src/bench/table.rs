//! Formats results and their budgets as a Markdown table.

use std::fmt;

/// A table of figures, in the order in which they were measured.
#[derive(Debug, Default)]
pub(super) struct Table(Vec<Row>);

#[derive(Debug)]
struct Row {
    name: String,
    measured: f64,
    unit: &'static str,
    budget: Option<Budget>,
}

#[derive(Clone, Copy, Debug)]
enum Budget {
    AtMost(f64),
    AtLeast(f64),
}

impl Budget {
    fn allows(self, measured: f64) -> bool {
        match self {
            Self::AtMost(limit) => measured <= limit,
            Self::AtLeast(limit) => measured >= limit,
        }
    }
}

impl Table {
    /// Adds a result, with its upper limit if it has one.
    pub(super) fn row(
        &mut self,
        name: impl Into<String>,
        measured: f64,
        unit: &'static str,
        budget: Option<f64>,
    ) {
        self.0.push(Row {
            name: name.into(),
            measured,
            unit,
            budget: budget.map(Budget::AtMost),
        });
    }

    /// Adds a result whose budget is a lower limit.
    pub(super) fn row_at_least(&mut self, name: &str, measured: f64, unit: &'static str, minimum: f64) {
        self.0.push(Row {
            name: name.into(),
            measured,
            unit,
            budget: Some(Budget::AtLeast(minimum)),
        });
    }

    /// Describes every row that misses its budget.
    pub(super) fn excesses(&self) -> Vec<String> {
        self.0.iter().filter_map(Row::excess).collect()
    }
}

impl Row {
    fn excess(&self) -> Option<String> {
        let (name, measured, unit) = (&self.name, self.measured, self.unit);
        let (verb, limit) = match self.budget.filter(|budget| !budget.allows(measured))? {
            Budget::AtMost(limit) => ("exceeds", limit),
            Budget::AtLeast(limit) => ("is below", limit),
        };
        Some(format!("{name}: {measured:.2} {unit} {verb} {limit} {unit}"))
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| measurement | result | budget | met |")?;
        writeln!(f, "|---|---|---|---|")?;
        for Row {
            name,
            measured,
            unit,
            budget,
        } in &self.0
        {
            let limit = match budget {
                Some(Budget::AtMost(limit)) => format!("{limit} {unit}"),
                Some(Budget::AtLeast(limit)) => format!("at least {limit} {unit}"),
                None => String::new(),
            };
            let met = budget.map_or("", |budget| if budget.allows(*measured) { "yes" } else { "no" });
            writeln!(f, "| {name} | {measured:.2} {unit} | {limit} | {met} |")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_missed_budget_is_an_excess() {
        let mut table = Table::default();
        table.row("at budget", 15.0, "MiB", Some(15.0));
        table.row("over", 16.0, "MiB", Some(15.0));
        table.row("no budget", 99.0, "MiB", None);
        table.row("other unit", 2.0, "s", Some(1.0));
        table.row_at_least("at minimum", 1.2, "x", 1.2);
        table.row_at_least("under", 1.1, "x", 1.2);
        assert_eq!(
            table.excesses(),
            [
                "over: 16.00 MiB exceeds 15 MiB",
                "other unit: 2.00 s exceeds 1 s",
                "under: 1.10 x is below 1.2 x"
            ]
        );
    }

    #[test]
    fn each_row_says_whether_the_budget_is_met() {
        let mut table = Table::default();
        table.row("less", 1.0, "s", Some(1.5));
        table.row("more", 2.0, "s", Some(1.5));
        table.row("whatever", 3.0, "MiB", None);
        let printed = table.to_string();
        let rows: Vec<&str> = printed.lines().skip(2).collect();
        assert_eq!(
            rows,
            [
                "| less | 1.00 s | 1.5 s | yes |",
                "| more | 2.00 s | 1.5 s | no |",
                "| whatever | 3.00 MiB |  |  |",
            ]
        );
    }
}
