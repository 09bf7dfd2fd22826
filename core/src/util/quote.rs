//! Quoting of user input in conditions, Events and logs.

/// The most characters quoted: enough for two IPv6 addresses with prefix lengths.
const MAX_CHARS: usize = 100;

/// Puts `text` in double quotes, escapes invisible characters and truncates long input.
pub fn quote(text: &str) -> String {
    let head: String = text.chars().take(MAX_CHARS).collect();
    let ellipsis = if head.len() < text.len() { "..." } else { "" };
    format!("{head:?}{ellipsis}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_and_truncates() {
        assert_eq!(quote("a\n\u{1b}\u{200b}\""), r#""a\n\u{1b}\u{200b}\"""#);
        assert_eq!(quote(&"ä".repeat(101)), format!("\"{}\"...", "ä".repeat(100)));
    }
}
