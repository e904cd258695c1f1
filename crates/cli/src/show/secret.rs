//! Renders a credential's value.

use document::Login;
use secrecy::ExposeSecret as _;

use crate::output::{Output, TextView};

impl TextView for Login {
    /// `key=value` lines, which a shell can source.
    fn render_text(&self, _output: &Output) -> String {
        let mut lines = vec![("username", self.username.as_str())];
        if !self.password.expose_secret().is_empty() {
            lines.push(("password", self.password.expose_secret()));
        }
        lines.extend(self.secrets.iter().map(|(name, secret)| (name.as_str(), secret.expose_secret())));
        lines.extend(self.connection.iter().map(|(key, value)| (key.as_str(), value.as_str())));
        render_shell_assignments(lines)
    }
}

/// Renders `key=value` lines with shell-quoted values.
pub(super) fn render_shell_assignments<'a>(lines: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    lines.into_iter().map(|(key, value)| format!("{key}={}\n", shell_quote(value))).collect()
}

/// Quotes the value if it contains characters that are special to a shell.
fn shell_quote(value: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:/@%+=,".contains(c);
    if value.chars().all(is_plain) { value.to_owned() } else { format!("'{}'", value.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_quoted_for_the_shell() {
        for (value, quoted) in [
            ("s3cret", "s3cret"),
            ("", ""),
            ("a b", "'a b'"),
            ("#!$(id)`", "'#!$(id)`'"),
            ("it's", r"'it'\''s'"),
        ] {
            assert_eq!(shell_quote(value), quoted);
        }
    }
}
