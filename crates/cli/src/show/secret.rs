//! Renders a credential's value.

use api::document::Login;
use secrecy::ExposeSecret as _;

use crate::output::{Output, Screen};

impl Screen for Login {
    /// `key=value` lines, which a shell can source.
    fn screen(&self, _output: &Output) -> String {
        let mut lines = vec![("username", self.username.as_str())];
        if !self.password.expose_secret().is_empty() {
            lines.push(("password", self.password.expose_secret()));
        }
        lines.extend(self.secrets.iter().map(|(name, secret)| (name.as_str(), secret.expose_secret())));
        lines.extend(self.connection.iter().map(|(key, value)| (key.as_str(), value.as_str())));
        for_shells(lines)
    }
}

/// Renders `key=value` lines with shell-quoted values.
pub(super) fn for_shells<'a>(lines: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    lines.into_iter().map(|(key, value)| format!("{key}={}\n", for_a_shell(value))).collect()
}

/// Quotes the value if it contains characters that are special to a shell.
fn for_a_shell(value: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:/@%+=,".contains(c);
    if value.chars().all(is_plain) { value.to_owned() } else { format!("'{}'", value.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_quoted_for_the_shell() {
        for (value, written) in [
            ("s3cret", "s3cret"),
            ("", ""),
            ("a b", "'a b'"),
            ("#!$(id)`", "'#!$(id)`'"),
            ("it's", r"'it'\''s'"),
        ] {
            assert_eq!(for_a_shell(value), written);
        }
    }
}
