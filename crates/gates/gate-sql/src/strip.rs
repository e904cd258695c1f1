//! Removes literals and comments from a text. Later stages only read the result, so it can serve as the cache key.

use crate::lexer::{LexError, NUMBER_PLACEHOLDER, SettingsTracking, SqlLexer, SqlTokenKind};

/// Replaces a string literal.
pub const STRING_PLACEHOLDER: &str = "'?'";
/// The settings that affect how PostgreSQL tokenizes a text, with the values that the lexer assumes.
pub const LEXICAL_SETTINGS: [(&str, &[&str]); 2] =
    [("client_encoding", &["utf8", "utf-8", "unicode"]), ("standard_conforming_strings", &["on", "true"])];

/// Appends the stripped text to `stripped`. On error, `stripped` contains the part before the error.
pub fn strip_literals(text: &str, tracking: SettingsTracking, stripped: &mut String) -> Result<(), LexError> {
    strip_up_to(usize::MAX, text, tracking, stripped)
}

/// Stops as soon as `stripped` is longer than `max_bytes`.
pub fn strip_up_to(
    max_bytes: usize,
    text: &str,
    tracking: SettingsTracking,
    stripped: &mut String,
) -> Result<(), LexError> {
    let mut lexer = SqlLexer::new(text, tracking)?;
    let mut last_kind = SqlTokenKind::Symbol;
    while stripped.len() <= max_bytes
        && let Some(token) = lexer.next_token()?
    {
        // Adjacent tokens must not merge into one, as `u&` and a string would.
        let would_join = token.kind != SqlTokenKind::Symbol
            && (last_kind != SqlTokenKind::Symbol || stripped.ends_with('&'));
        if (token.has_leading_space || would_join) && !stripped.is_empty() {
            stripped.push(' ');
        }
        let replacement = match token.kind {
            SqlTokenKind::String if !is_setting_literal(stripped, &token.text) => STRING_PLACEHOLDER,
            SqlTokenKind::Number => NUMBER_PLACEHOLDER,
            SqlTokenKind::String
            | SqlTokenKind::Word
            | SqlTokenKind::Quoted
            | SqlTokenKind::Parameter
            | SqlTokenKind::Symbol => &token.text,
        };
        stripped.push_str(replacement);
        last_kind = token.kind;
    }
    Ok(())
}

/// Whether a string is kept: the name in `set_config('name', …)`, or the value in `SET client_encoding TO 'UTF8'`.
fn is_setting_literal(before: &str, string: &str) -> bool {
    let Some(content) = string.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')) else {
        return false;
    };
    if let Some(before) = strip_suffix_ignore_case(before, "(") {
        return strip_suffix_ignore_case(before, "set_config").is_some()
            && content.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.'));
    }
    LEXICAL_SETTINGS.iter().any(|(setting, values)| {
        values.iter().any(|value| value.eq_ignore_ascii_case(content))
            && match strip_suffix_ignore_case(before, "=").or_else(|| strip_suffix_ignore_case(before, "to"))
            {
                Some(before) => strip_suffix_ignore_case(before, setting).is_some(),
                None => strip_suffix_ignore_case(before, "set names").is_some(),
            }
    })
}

fn strip_suffix_ignore_case<'a>(text: &'a str, end: &str) -> Option<&'a str> {
    let text = text.trim_ascii_end();
    let (rest, last) = text.split_at_checked(text.len().checked_sub(end.len())?)?;
    last.eq_ignore_ascii_case(end).then_some(rest)
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub const CASES: [(&str, &str); 19] = [
        ("  SELECT a,'b''c' ,\n1.5e-3,.5, 0x_1F, 1_000, $12 -- d", "SELECT a,'?' , $?,$?, $?, $?, $12"),
        ("a /* b /* c */ ' */ d /*/ */ e /**/ f", "a d e f"),
        ("a -- b\rc", "a c"),
        (r"E'a\'b' c e'\\' d 'e\' f", "'?' c '?' d '?' f"),
        ("E'a' -- '\n -- b\n'\\' c' d", "'?' d"),
        ("E'a' /**/\n'\\' c", "'?' '?' c"),
        ("'a' 'b'", "'?' '?'"),
        ("$a$ $b$ $A$ $$a$ b $$'$$ c$$d", "'?' b '?' c$$d"),
        ("B'01' x'1f' N'a' be'c'", "'?' '?' '?' be '?'"),
        (r"U&'\0061' u&'!0061' /**/ UESCAPE '!' a", "'?' '?' a"),
        (r#"U&"\0061\+000062\\""\D83D\DE00" U&"!0022" uescape '!'"#, r#""ab\""😀" """""#),
        ("u&$$a$$ u&b", "u& '?' u& b"),
        ("a+-1 b*/* c */2 d@--e\n3 f<=-4", "a+-$? b* $? d@ $? f<=-$?"),
        (r#""a""b"."--" é"#, r#""a""b"."--" é"#),
        ("a::b[1:2] c:=3", "a::b[$?:$?] c:=$?"),
        ("set_config ( 'app.user', 'kim', true)", "set_config ( 'app.user', '?', true)"),
        (
            "SET client_encoding TO 'UTF8'; SET NAMES 'utf8'",
            "SET client_encoding TO 'UTF8'; SET NAMES 'utf8'",
        ),
        ("SET client_encoding = 'SJIS'", "SET client_encoding = '?'"),
        ("a = 'on' AND f('b')", "a = '?' AND f('?')"),
    ];

    #[test]
    fn literals_and_comments_are_removed() {
        for (text, expected) in CASES {
            assert_eq!(stripped(text, SettingsTracking::Tracked).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn text_that_cannot_be_tokenized_reliably_is_an_error() {
        for (error, texts) in [
            (LexError::Unterminated, &["'a", r"E'a\'", r"E'\", "\"a", "/* /* */", "$a$ $b$", "'a'\n'"][..]),
            (LexError::TrailingJunk, &["1from", "1e'a'", "1e+", "$1a", "0x", "0b12", "1_", "1._0", "1$$a$$"]),
            (LexError::InvalidCharacter, &["a\0b", "{", r"\d", "1..2", "$a", &"+-".repeat(40)]),
            (
                LexError::InvalidName,
                &["\"\"", r#"U&"\00""#, r#"U&"\0000""#, r#"U&"\D83D""#, "U&'a' UESCAPE E'!'"],
            ),
        ] {
            for text in texts {
                assert_eq!(stripped(text, SettingsTracking::Tracked), Err(error), "{text}");
            }
        }
    }

    #[test]
    fn a_string_whose_end_depends_on_untracked_settings_is_an_error() {
        for text in [r"'a\', b --'", r"N'\'", "'a'\n'\\'", r"E'ぁ\', b --'"] {
            assert_eq!(stripped(text, SettingsTracking::Untracked), Err(LexError::Ambiguous), "{text}");
            assert!(stripped(text, SettingsTracking::Tracked).is_ok(), "{text}");
        }
        for text in [r"'\d+'", r"'a\\'", r"E'\''", r"$$\$$", "'é'"] {
            assert_eq!(
                stripped(text, SettingsTracking::Untracked).as_deref(),
                Ok(STRING_PLACEHOLDER),
                "{text}"
            );
        }
    }

    fn stripped(text: &str, tracking: SettingsTracking) -> Result<String, LexError> {
        let mut stripped = String::new();
        strip_literals(text, tracking, &mut stripped).map(|()| stripped)
    }
}
