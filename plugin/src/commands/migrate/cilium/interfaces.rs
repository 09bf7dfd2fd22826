//! Converts Cilium's regular expressions for interfaces to FerroLB's patterns, whose only wildcard is `*`.

use std::iter::Peekable;
use std::str::Chars;

use crate::finding::{Finding, Reason};
use crate::manifests::Manifest;
use crate::manifests::placeholder::Placeholder;
use crate::output::list;

/// The CRD's limit.
const MAX_PATTERNS: usize = 64;
/// The kernel's limit.
const MAX_NAME: usize = 15;
/// Bounds the depth of recursion.
const MAX_EXPRESSION: usize = 256;

/// Expands alternatives. The results still contain the anchors `^` and `$`.
struct Parser<'a> {
    chars: Peekable<Chars<'a>>,
    /// Whether a `*` stands for less than every text.
    is_widened: bool,
}

pub(super) fn convert(policy: &Manifest, expressions: &[String], findings: &mut Vec<Finding>) -> Vec<String> {
    let mut all = Vec::new();
    for expression in expressions {
        if Placeholder::find(expression).is_some() {
            all.push(expression.clone());
            continue;
        }
        let origin = || policy.describe_at(expression);
        let Some((patterns, is_widened)) = patterns(expression) else {
            let message = format!(
                "The interface expression {expression:?} cannot be written with * as the only wildcard."
            );
            let finding = Finding::new(Reason::NotCarriedOver, origin(), message).into_error();
            findings.push(finding.with_fix("List the interfaces in it, as in ^(eth0|eno1)$."));
            continue;
        };
        if is_widened {
            let message = format!(
                "The interface expression {expression:?} becomes {}, which matches more names.",
                list(&patterns)
            );
            findings.push(Finding::new(Reason::InterfacesWidened, origin(), message));
        }
        all.extend(patterns);
    }
    all.sort();
    all.dedup();
    all
}

/// Patterns that match every name that the expression matches, and whether they match others too.
fn patterns(expression: &str) -> Option<(Vec<String>, bool)> {
    let mut parser = Parser {
        chars: Some(expression)
            .filter(|it| it.len() <= MAX_EXPRESSION)?
            .chars()
            .peekable(),
        is_widened: false,
    };
    let expanded = parser.alternatives().filter(|_| parser.chars.next().is_none())?;
    let patterns = expanded.iter().map(|it| anchored(it)).collect::<Option<_>>()?;
    Some((patterns, parser.is_widened))
}

/// Without an anchor, an expression matches anywhere in a name.
fn anchored(expanded: &str) -> Option<String> {
    let start = expanded
        .strip_prefix('^')
        .map_or_else(|| format!("*{expanded}"), str::to_owned);
    let mut pattern = start
        .strip_suffix('$')
        .map_or_else(|| format!("{start}*"), str::to_owned);
    while pattern.contains("**") {
        pattern = pattern.replace("**", "*");
    }
    // Nothing is left for wildcards to match, and they would exceed the CRD's limit.
    if pattern.replace('*', "").len() >= MAX_NAME {
        pattern.retain(|it| it != '*');
    }
    Some(pattern).filter(|it| !it.is_empty() && !it.contains(['^', '$']))
}

impl Parser<'_> {
    fn alternatives(&mut self) -> Option<Vec<String>> {
        let mut all = self.sequence()?;
        while self.chars.next_if_eq(&'|').is_some() {
            all.extend(self.sequence()?);
        }
        Some(all)
    }

    fn sequence(&mut self) -> Option<Vec<String>> {
        let mut prefixes = vec![String::new()];
        while let Some(first) = self.chars.next_if(|it| !"|)".contains(*it)) {
            let options = self.repetition(first)?;
            if prefixes.len() * options.len() > MAX_PATTERNS {
                return None;
            }
            prefixes = prefixes
                .iter()
                .flat_map(|it| options.iter().map(move |option| format!("{it}{option}")))
                .collect();
        }
        Some(prefixes)
    }

    fn repetition(&mut self, first: char) -> Option<Vec<String>> {
        if first == '.' && self.chars.next_if(|it| "*+".contains(*it)).is_some() {
            return Some(vec!["*".to_owned()]);
        }
        let mut options = self.atom(first)?;
        let Some(quantifier) = self.chars.next_if(|it| "?+*{".contains(*it)) else {
            return Some(options);
        };
        if quantifier == '?' {
            options.push(String::new());
            return Some(options);
        }
        if quantifier == '{' {
            self.chars.find(|it| *it == '}')?;
        }
        // At the open end of an expression, a repetition changes nothing.
        let is_last = self.chars.peek().is_none();
        self.is_widened |= !is_last || quantifier == '{';
        Some(match quantifier {
            '+' => options.iter().map(|it| format!("{it}*")).collect(),
            _ => vec!["*".to_owned()],
        })
    }

    fn atom(&mut self, first: char) -> Option<Vec<String>> {
        let literal = match first {
            '(' => {
                if self.chars.next_if_eq(&'?').is_some() {
                    self.chars.next_if_eq(&':')?;
                }
                return self.alternatives().filter(|_| self.chars.next() == Some(')'));
            }
            '[' => {
                let class: String = self.chars.by_ref().take_while(|it| *it != ']').collect();
                if class.is_empty() || class.contains(['^', '[']) {
                    return None;
                }
                if class.chars().all(|it| it.is_ascii_alphanumeric()) {
                    return Some(class.chars().map(String::from).collect());
                }
                None
            }
            '.' => None,
            '\\' => match self.chars.next()? {
                'd' | 'w' | 'S' => None,
                escaped @ ('.' | '-' | '_') => Some(escaped),
                _ => return None,
            },
            _ if first.is_ascii_alphanumeric() || "^$-_@".contains(first) => Some(first),
            _ => return None,
        };
        self.is_widened |= literal.is_none();
        Some(vec![literal.unwrap_or('*').to_string()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_expressions_exactly_or_says_that_they_match_more() {
        for (expression, expected, is_widened) in [
            ("^eth0$", "eth0", false),
            ("eth0", "*eth0*", false),
            (r"^bond0\.20$", "bond0.20", false),
            ("^(?:eno|enp).*", "eno*, enp*", false),
            ("^eth[01]$|^br0?$", "eth0, eth1, br0, br", false),
            ("^enp+", "enp*", false),
            ("enx001122334455", "enx001122334455", false),
            ("^eth[0-9]+", "eth*", true),
            (r"^enp\ds\d{1,2}$", "enp*s*", true),
            ("^bond0.20$", "bond0*20", true),
            ("^eth0+$", "eth0*", true),
        ] {
            let (patterns, widened) = patterns(expression).unwrap();
            assert_eq!(
                (list(patterns).as_str(), widened),
                (expected, is_widened),
                "{expression}"
            );
        }
        for expression in [
            "^eth[^0]",
            "(?i)eth",
            "(eth",
            "eth)",
            "*",
            "a^b",
            "^$",
            &"(a|b)".repeat(7),
            &"(".repeat(9999),
        ] {
            assert_eq!(patterns(expression), None, "{expression}");
        }
    }
}
