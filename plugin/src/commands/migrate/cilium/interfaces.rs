//! Converts Cilium's regular expressions for interfaces to FerroLB's patterns, whose only wildcard is `*`.
//!
//! For example, `^eth[01]$` becomes exactly `eth0` and `eth1`. `^eth\d$` becomes `eth*`, which matches more names
//! and so gets a warning.

use regex_syntax::ast::parse::Parser;
use regex_syntax::ast::{AssertionKind, Ast, ClassPerlKind, Repetition, RepetitionKind};

use crate::finding::{Finding, Reason};
use crate::manifests::Manifest;
use crate::manifests::placeholder::Placeholder;
use crate::output::list;

/// The maximum number of interface patterns that the AddressPool CRD allows.
const MAX_PATTERNS: usize = 64;
/// The maximum length of an interface name in Linux.
const MAX_NAME: usize = 15;

/// Expands an expression into one string per alternative: `^eth(0|1)` becomes `^eth0` and `^eth1`. The anchors `^`
/// and `$` remain.
struct Expansion<'a> {
    expression: &'a str,
    /// Whether a `*` has replaced something narrower, such as `\d`, so that the result matches more names.
    is_widened: bool,
}

/// The patterns for a policy's expressions. Reports expressions that have no exact equivalent.
pub(super) fn convert(policy: &Manifest, expressions: &[String], findings: &mut Vec<Finding>) -> Vec<String> {
    let mut all = Vec::new();
    for expression in expressions {
        // An unexpanded template variable is copied as it is.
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
    let mut expansion = Expansion {
        expression,
        is_widened: false,
    };
    let expanded = expansion.of(&Parser::new().parse(expression).ok()?)?;
    let patterns = expanded
        .iter()
        .map(|alternative| anchored(alternative))
        .collect::<Option<_>>()?;
    (expanded.len() <= MAX_PATTERNS).then_some((patterns, expansion.is_widened))
}

/// Removes the anchors, and puts a `*` at each end that has none, because an unanchored expression matches anywhere
/// in a name. `None` if nothing is left, or an anchor is in the middle.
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
    // If the literal characters already fill an interface name, each `*` can match only the empty string. Drop the
    // wildcards, which could make the pattern longer than the CRD allows.
    if pattern.replace('*', "").len() >= MAX_NAME {
        pattern.retain(|c| c != '*');
    }
    Some(pattern).filter(|pattern| !pattern.is_empty() && !pattern.contains(['^', '$']))
}

impl Expansion<'_> {
    /// The alternatives that a part of the expression matches. `None` if they cannot be written as patterns.
    fn of(&mut self, ast: &Ast) -> Option<Vec<String>> {
        let text = self
            .expression
            .get(ast.span().start.offset..ast.span().end.offset)?;
        match ast {
            Ast::Empty(_) => Some(vec![String::new()]),
            Ast::Literal(literal) if literal.c.is_ascii_alphanumeric() || ".-_@".contains(literal.c) => {
                Some(vec![literal.c.into()])
            }
            Ast::Assertion(anchor)
                if matches!(anchor.kind, AssertionKind::StartLine | AssertionKind::EndLine) =>
            {
                Some(vec![text.to_owned()])
            }
            Ast::ClassBracketed(_) => match text.get(1..text.len() - 1)? {
                class if class.contains(['^', '[']) => None,
                class if class.chars().all(|c| c.is_ascii_alphanumeric()) => {
                    Some(class.chars().map(String::from).collect())
                }
                _ => self.wildcard(),
            },
            // `\d`, `\w` and `\S`.
            Ast::ClassPerl(class) if class.negated == (class.kind == ClassPerlKind::Space) => self.wildcard(),
            Ast::Dot(_) => self.wildcard(),
            Ast::Group(group) if group.flags().is_none_or(|flags| flags.items.is_empty()) => {
                self.of(&group.ast)
            }
            Ast::Repetition(repetition) if repetition.greedy => self.repetition(repetition),
            Ast::Alternation(alternation) => {
                let mut all = Vec::new();
                for branch in &alternation.asts {
                    all.extend(self.of(branch)?);
                }
                Some(all)
            }
            Ast::Concat(concat) => self.concatenation(&concat.asts),
            _ => None,
        }
    }

    /// Every combination of the parts' alternatives.
    fn concatenation(&mut self, parts: &[Ast]) -> Option<Vec<String>> {
        let mut prefixes = vec![String::new()];
        for part in parts {
            let options = self.of(part)?;
            if prefixes.len() * options.len() > MAX_PATTERNS {
                return None;
            }
            prefixes = prefixes
                .iter()
                .flat_map(|prefix| options.iter().map(move |option| format!("{prefix}{option}")))
                .collect();
        }
        Some(prefixes)
    }

    fn repetition(&mut self, repetition: &Repetition) -> Option<Vec<String>> {
        let kind = &repetition.op.kind;
        let is_unbounded = matches!(kind, RepetitionKind::ZeroOrMore | RepetitionKind::OneOrMore);
        if is_unbounded && matches!(*repetition.ast, Ast::Dot(_)) {
            return Some(vec!["*".to_owned()]);
        }
        let options = self.of(&repetition.ast)?;
        if *kind == RepetitionKind::ZeroOrOne {
            return Some([options, vec![String::new()]].concat());
        }
        // A `*` or `+` at the very end loses no precision: without a `$` after it, the expression accepts any
        // suffix anyway. Every other repetition is narrower than the wildcard that replaces it.
        let is_at_end = repetition.span.end.offset >= self.expression.len();
        let is_exact = is_unbounded && is_at_end;
        self.is_widened |= !is_exact;
        Some(match kind {
            RepetitionKind::OneOrMore => options.iter().map(|option| format!("{option}*")).collect(),
            _ => vec!["*".to_owned()],
        })
    }

    fn wildcard(&mut self) -> Option<Vec<String>> {
        self.is_widened = true;
        Some(vec!["*".to_owned()])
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
