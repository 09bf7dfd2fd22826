//! A TCP MD5 password (RFC 2385).

/// A password. The type implements neither `Debug` nor `Display`, so it cannot reach a log.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Password(Vec<u8>);

impl Password {
    /// Takes a value of the Secret, without trailing newlines. Returns `None` if the kernel would not accept it.
    pub(crate) fn new(mut value: Vec<u8>) -> Option<Self> {
        while value.pop_if(|last| matches!(*last, b'\r' | b'\n')).is_some() {}
        (1..=libc::TCP_MD5SIG_MAXKEYLEN)
            .contains(&value.len())
            .then_some(Self(value))
    }

    pub(super) fn expose(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn has_1_to_80_bytes_without_the_newline() {
        for (value, length) in [
            ("a b \r\n".to_owned(), Some(4)),
            ("\n".to_owned(), None),
            ("x".repeat(80) + "\n", Some(80)),
            ("x".repeat(81), None),
        ] {
            let password = Password::new(value.into_bytes());
            assert_eq!(password.map(|password| password.expose().len()), length);
        }
    }
}
