//! Generates `docs/reasons.md` and its appendix from the table of reasons, and fails if a page is out of date.

#![allow(clippy::unwrap_used, reason = "this file has only tests and their helper")]

use std::path::Path;
use std::{env, fs};

use ferrolb_core::reason::{Reason, Severity, TOPICS};

const REGENERATE: &str = "UPDATE_DOCS=1 cargo test -p ferrolb-core --test reasons";

/// The topic that goes to the appendix, because the commands explain these findings in place.
const APPENDIX: &str = "Other commands";

/// Released codes that nothing reports.
const RETIRED: [Reason; 1] = [Reason::HopsAssumed];

fn table(reasons: &[Reason]) -> String {
    let is_informational = reasons.iter().all(|it| it.severity() == Severity::Info);
    let mut table = String::from(match is_informational {
        true => "| Reason | Meaning |\n|---|---|\n",
        false => "| Reason | Severity | Meaning and fix |\n|---|---|---|\n",
    });
    for reason in reasons.iter().filter(|reason| !RETIRED.contains(reason)) {
        let text = format!("{} {}", reason.meaning(), reason.fix()).replace('|', "\\|");
        table += &match is_informational {
            true => format!("| `{reason}` | {} |\n", text.trim()),
            false => format!("| `{reason}` | {:?} | {} |\n", reason.severity(), text.trim()),
        };
    }
    table
}

#[test]
fn page_is_up_to_date() {
    let mut page = String::from(
        "# Reason codes\n\n\
         Conditions, Events, logs, metrics and the plugin share these codes. An error makes the plugin exit with 1.\n\
         The plugin raises or lowers a severity where it knows the effect on traffic. To start from a symptom, see\n\
         [Troubleshooting](troubleshooting.md).\n",
    );
    let mut appendix = String::from("# Findings of other commands\n");
    for (title, intro, reasons) in TOPICS {
        page += &format!("\n## {title}\n\n{intro}\n\n");
        if *title == APPENDIX {
            page += "The appendix [lists their codes](appendix/findings.md).\n";
            appendix += &format!("\n{intro}\n\n{}", table(reasons));
        } else {
            page += &table(reasons);
        }
    }
    check("docs/reasons.md", &page);
    check("docs/appendix/findings.md", &appendix);
}

fn check(page: &str, content: &str) {
    let expected = format!("<!-- Generated from core/src/reason/table.rs by: {REGENERATE} -->\n\n{content}");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page);
    if env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, &expected).unwrap();
    }
    let text = fs::read_to_string(path).unwrap();
    assert!(
        text.lines().eq(expected.lines()),
        "{page} is out of date. Run: {REGENERATE}"
    );
}

/// Kubernetes restricts the reason of a condition.
#[test]
fn codes_are_camel_case_and_unique_within_a_topic() {
    for (title, _, reasons) in TOPICS {
        for (index, reason) in reasons.iter().enumerate() {
            let code = reason.as_str();
            assert!(
                code.starts_with(char::is_uppercase) && code.chars().all(|it| it.is_ascii_alphanumeric())
            );
            assert!(
                reasons[..index].iter().all(|it| it.as_str() != code),
                "{title}: {code}"
            );
            assert_eq!(Reason::from_code(code).map(Reason::as_str), Some(code));
        }
    }
}
