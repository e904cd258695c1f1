//! Commands for people to paste into a shell.

/// One argument, in quotes where it needs them.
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
    fn what_a_shell_would_read_is_quoted() {
        assert_eq!(
            (quoted("orders_a"), quoted(""), quoted(".*")),
            ("orders_a".into(), "''".into(), "'.*'".into())
        );
        assert_eq!(quoted("a'; reboot"), r"'a'\''; reboot'");
    }
}
