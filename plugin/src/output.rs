//! Prints reports as text, JSON or YAML. All text passes through [`escape`] before it reaches a terminal.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

use anstyle::{AnsiColor, Style};
use anyhow::Result;
use serde::Serialize;
use serde_json::{Value, json};
use tabwriter::TabWriter;

use crate::finding::{Finding, Severity};
use crate::release::link_pages;

const BOLD: Style = Style::new().bold();
const ERROR: Style = AnsiColor::Red.on_default().bold();
const WARNING: Style = AnsiColor::Yellow.on_default().bold();

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    Json,
    Yaml,
    /// Text without a limit on the number of rows
    Wide,
}

/// The result of a command.
pub(crate) trait Report: Serialize {
    fn render(&self, screen: &mut Screen);

    /// Whether to exit with 0.
    fn is_success(&self) -> bool {
        true
    }
}

/// Text for a terminal.
#[derive(Debug, Default)]
pub(crate) struct Screen {
    text: String,
    is_wide: bool,
}

impl Screen {
    pub(crate) fn line(&mut self, text: &str) {
        self.text += &escape(&link_pages(text));
        self.text.push('\n');
    }

    /// Starts a section.
    pub(crate) fn heading(&mut self, text: &str) {
        self.separate();
        self.text += &format!("{BOLD}{}{BOLD:#}\n", escape(text));
    }

    /// Adds an indented label and its value.
    pub(crate) fn field(&mut self, label: &str, value: &str) {
        self.line(&format!("  {:<11} {value}", format!("{label}:")));
    }

    /// Adds a field with a list. Items beyond `limit` are only counted.
    pub(crate) fn list_field(&mut self, label: &str, items: &[String], limit: usize) {
        self.field(label, &short_list(items, self.limit(limit)));
    }

    /// Adds a table, unless it is empty. Rows beyond `limit` are only counted.
    pub(crate) fn table(&mut self, header: &[&str], rows: &[Vec<String>], limit: usize) {
        if rows.is_empty() {
            return;
        }
        let mut cells = header.join("\t");
        for row in rows.iter().take(self.limit(limit)) {
            let escaped: Vec<_> = row.iter().map(|cell| escape(cell)).collect();
            cells += &format!("\n{}", escaped.join("\t"));
        }
        let mut aligned = TabWriter::new(Vec::new()).padding(3);
        // Writing to a `Vec` cannot fail.
        let _written = aligned.write_all(cells.as_bytes());
        let aligned = aligned.into_inner().unwrap_or_default();
        self.separate();
        for (index, line) in String::from_utf8_lossy(&aligned).lines().enumerate() {
            let style = if index == 0 { BOLD } else { Style::new() };
            self.text += &format!("{style}{}{style:#}\n", line.trim_end());
        }
        self.count_rest(rows.len(), limit);
    }

    pub(crate) fn findings(&mut self, findings: &[Finding], limit: usize) {
        if !findings.is_empty() {
            self.separate();
        }
        for finding in findings.iter().take(self.limit(limit)) {
            let (style, label) = match finding.severity {
                Severity::Error => (ERROR, "error"),
                Severity::Warning => (WARNING, "warning"),
                _ => (BOLD, "info"),
            };
            self.text += &format!("{style}{label}{style:#} ");
            self.line(&format!(
                "{} ({}): {}",
                finding.object, finding.reason, finding.message
            ));
            if let Some(fix) = &finding.fix {
                self.line(&format!("  Fix: {fix}"));
            }
        }
        self.count_rest(findings.len(), limit);
    }

    fn limit(&self, limit: usize) -> usize {
        if self.is_wide { usize::MAX } else { limit }
    }

    fn count_rest(&mut self, count: usize, limit: usize) {
        let rest = count.saturating_sub(self.limit(limit));
        if rest > 0 {
            self.line(&format!("... and {rest} more; -o wide shows all"));
        }
    }

    fn separate(&mut self) {
        if !self.text.is_empty() {
            self.text.push('\n');
        }
    }
}

/// Prints a report to standard output, and returns whether it is a success.
pub(crate) fn print(report: &impl Report, format: Option<Format>) -> Result<bool> {
    let text = render(report, format)?;
    match format {
        Some(Format::Json | Format::Yaml) => print_data(&text)?,
        Some(Format::Wide) | None => write(&mut anstream::stdout(), &text)?,
    }
    Ok(report.is_success())
}

/// Prints a report as text to standard error, and returns whether it is a success.
pub(crate) fn print_to_stderr(report: &impl Report) -> Result<bool> {
    write(&mut anstream::stderr(), &render(report, None)?)?;
    Ok(report.is_success())
}

pub(crate) fn render(report: &impl Report, format: Option<Format>) -> Result<String> {
    Ok(match format {
        Some(Format::Json) => serde_json::to_string_pretty(report)? + "\n",
        // Through `Value`, so that the YAML serializer is compiled only once.
        Some(Format::Yaml) => serde_saphyr::to_string(&serde_json::to_value(report)?)?,
        Some(Format::Wide) | None => {
            let mut screen = Screen {
                text: String::new(),
                is_wide: format.is_some(),
            };
            report.render(&mut screen);
            screen.text
        }
    })
}

/// Prints Kubernetes objects as YAML documents, or as a List in JSON.
pub(crate) fn print_objects(objects: &[&Value], format: Option<Format>) -> Result<()> {
    let list = || json!({"apiVersion": "v1", "kind": "List", "items": objects});
    print_data(&match format {
        Some(Format::Json) => format!("{:#}\n", list()),
        _ => serde_saphyr::to_string_multiple(objects)?,
    })
}

/// Prints machine-readable text, which stays exact unless a terminal shows it.
pub(crate) fn print_data(text: &str) -> Result<()> {
    let mut stdout = io::stdout();
    if stdout.is_terminal() {
        return write(&mut stdout, &escape_lines(text));
    }
    write(&mut stdout, text)
}

pub(crate) fn print_error(error: &anyhow::Error) {
    let text = format!("{ERROR}error:{ERROR:#} {}\n", escape(&format!("{error:#}")));
    // There is nowhere to report a failure.
    let _written = write(&mut anstream::stderr(), &text);
}

fn write(stream: &mut dyn Write, text: &str) -> Result<()> {
    match stream.write_all(text.as_bytes()).and_then(|()| stream.flush()) {
        // The reader has stopped on purpose, as `| head` does.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => Ok(result?),
    }
}

/// Makes control characters, line breaks and bidirectional overrides visible.
pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            ' '..='~' => escaped.push(c),
            _ => escaped.extend(c.escape_debug()),
        }
    }
    escaped
}

fn escape_lines(text: &str) -> String {
    text.lines().map(|line| escape(line) + "\n").collect()
}

/// A list for a table cell.
pub(crate) fn list<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() {
        "<none>".to_owned()
    } else {
        items.join(", ")
    }
}

/// Like [`list`], but items beyond `limit` are only counted.
pub(crate) fn short_list<T: Display>(items: &[T], limit: usize) -> String {
    let shown = list(items.iter().take(limit));
    match items.len().saturating_sub(limit) {
        0 => shown,
        rest => format!("{shown} and {rest} more"),
    }
}

/// Quotes a word for a POSIX shell, if necessary.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=".contains(c);
    if text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Renders a report without colors.
#[cfg(test)]
pub(crate) fn plain(report: &impl Report) -> String {
    anstream::adapter::strip_str(&render(report, None).unwrap()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_text_cannot_control_the_terminal() {
        let hostile = "a\x1b]0;b\x07\u{9b}2J\u{202e}\r\n\t\"é\"";
        let visible = r#"a\u{1b}]0;b\u{7}\u{9b}2J\u{202e}\r\n\t"é""#;
        let mut screen = Screen::default();
        screen.heading(hostile);
        screen.field("Label", hostile);
        screen.table(&["A"], &[vec![hostile.to_owned()]], 1);
        screen.findings(
            &[Finding::reported(Severity::Error, hostile, hostile, hostile).with_fix(hostile)],
            1,
        );
        assert_eq!(screen.text.matches(visible).count(), 7, "{}", screen.text);
        assert_eq!(escape_lines("\"\u{9b}\"\nb\n"), "\"\\u{9b}\"\nb\n");
    }
}
