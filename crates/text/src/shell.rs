//! Builds shell commands for users to paste.

/// Quotes one argument if it needs quoting.
#[must_use]
pub fn shell_quote(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=,@%+".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_metacharacters_are_quoted() {
        assert_eq!(["a_b+c=", "", ".*", "#!$(id)`"].map(shell_quote), ["a_b+c=", "''", "'.*'", "'#!$(id)`'"]);
        assert_eq!(shell_quote("a'; reboot"), r"'a'\''; reboot'");
    }
}
