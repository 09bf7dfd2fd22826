//! Recognizes text that a deployment tool would have replaced.

use std::fmt;

use serde_json::Value;

/// The most characters of a placeholder that a message quotes.
const MAX_QUOTED: usize = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placeholder<'a> {
    /// An expression of a Go or Jinja template.
    Template(&'a str),
    /// A variable of Flux, envsubst or kustomize.
    Variable(&'a str),
    /// A value that SOPS encrypted.
    Encrypted,
}

impl<'a> Placeholder<'a> {
    /// The first placeholder in the text.
    pub(crate) fn find(text: &'a str) -> Option<Self> {
        let mut starts = text.match_indices(['{', '$', 'E']);
        starts.find_map(|(start, _)| Self::at_start(text.get(start..)?))
    }

    /// The first placeholder in any key or string of the value.
    pub(crate) fn within(value: &'a Value) -> Option<Self> {
        match value {
            Value::String(text) => Self::find(text),
            Value::Array(items) => items.iter().find_map(Self::within),
            Value::Object(fields) => fields
                .iter()
                .find_map(|(key, field)| Self::find(key).or_else(|| Self::within(field))),
            Value::Null | Value::Bool(_) | Value::Number(_) => None,
        }
    }

    /// The next step, without a final period.
    pub(crate) const fn fix(self) -> &'static str {
        match self {
            Self::Template(_) => {
                "The file is a template: render it (helm template, helmfile build) and pipe the result into -f -"
            }
            Self::Variable(_) => {
                "Substitute the variables first (flux envsubst) and pipe the result into -f -"
            }
            Self::Encrypted => "Decrypt the file first (sops decrypt) and pipe the result into -f -",
        }
    }

    /// The placeholder with which the text starts, shortened to [`MAX_QUOTED`].
    fn at_start(text: &'a str) -> Option<Self> {
        let up_to = |end: usize| text.get(..text.floor_char_boundary(end.min(MAX_QUOTED)));
        // Without a closing delimiter, quote only the two opening characters.
        let through = |close: &str| up_to(text.find(close).map_or(2, |start| start + close.len()));
        Some(match text.as_bytes() {
            [b'{', b'{', ..] => Self::Template(through("}}")?),
            [b'{', b'%', ..] => Self::Template(through("%}")?),
            [b'$', b'{', ..] => Self::Variable(through("}")?),
            [b'$', b'(', ..] => Self::Variable(through(")")?),
            [b'$', name @ ..] if name.first().is_some_and(u8::is_ascii_uppercase) => {
                let name = name
                    .iter()
                    .take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_');
                Self::Variable(up_to(1 + name.count())?)
            }
            _ if text.starts_with("ENC[") => Self::Encrypted,
            _ => return None,
        })
    }
}

impl fmt::Display for Placeholder<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Template(text) => write!(f, "the template expression {text}"),
            Self::Variable(text) => write!(f, "the unsubstituted variable {text}"),
            Self::Encrypted => f.write_str("an encrypted value"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Placeholder::{Encrypted, Template, Variable};
    use super::*;

    #[test]
    fn finds_each_notation_but_no_regular_expression() {
        for (text, expected) in [
            ("- {{ .Values.a }}-{{ b }}", Some(Template("{{ .Values.a }}"))),
            ("{% if a %}", Some(Template("{% if a %}"))),
            ("10.0.${NET:=1}.0/24", Some(Variable("${NET:=1}"))),
            ("$(RANGE)", Some(Variable("$(RANGE)"))),
            ("$LAN_1/24", Some(Variable("$LAN_1"))),
            ("ENC[AES256_GCM,data:a]", Some(Encrypted)),
            ("^eth[0-9]{1,2}$|^Eno1$", None),
        ] {
            assert_eq!(Placeholder::find(text), expected, "{text}");
        }
    }
}
