//! Builds shell commands for users to paste.

/// Quotes one argument if it needs quoting.
pub fn quoted(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=,@%".contains(c);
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
        assert_eq!(
            (quoted("orders_a"), quoted(""), quoted(".*")),
            ("orders_a".into(), "''".into(), "'.*'".into())
        );
        assert_eq!(quoted("a'; reboot"), r"'a'\''; reboot'");
    }
}
