//! Quotes names and text for SQL statements.

/// Quotes an account name for a statement. Between backticks, only the backtick is special.
pub fn quote_account(name: &str, host: &str) -> String {
    format!("{}@{}", quote_identifier(name), quote_identifier(host))
}

pub fn quote_identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Quotes a string literal for a session in which backslashes are escapes.
pub fn quote_literal(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifiers_and_literals_are_escaped() {
        assert_eq!(quote_account("a`b", "%"), "`a``b`@`%`");
        assert_eq!(quote_literal(r"a'b\"), r"'a''b\\'");
    }
}
