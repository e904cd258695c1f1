//! Renders a credential's value.

use document::Login;
use secrecy::ExposeSecret as _;
use text::shell::shell_quote;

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
    let quote = |value: &str| if value.is_empty() { String::new() } else { shell_quote(value) };
    lines.into_iter().map(|(key, value)| format!("{key}={}\n", quote(value))).collect()
}
