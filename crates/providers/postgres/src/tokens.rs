//! Splits SQL into tokens (manual, "Lexical Structure"). Comments and the contents of literals are dropped.

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SqlToken {
    /// A keyword or an unquoted identifier, in lower case.
    Word(String),
    Quoted(String),
    Literal,
    Punctuation(char),
}

impl SqlToken {
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Word(name) | Self::Quoted(name) => Some(name),
            Self::Literal | Self::Punctuation(_) => None,
        }
    }
}

/// Returns `None` if the text is truncated, has Unicode escapes, or its meaning depends on
/// `standard_conforming_strings`.
pub fn tokenize(text: &str) -> Option<Vec<SqlToken>> {
    let (mut rest, mut tokens) = (text, Vec::new());
    while let Some(first) = rest.chars().next() {
        let after = &rest[first.len_utf8()..];
        let (token, next) = match first {
            ' ' | '\t' | '\n' | '\r' | '\x0b' | '\x0c' => (None, after),
            '-' if after.starts_with('-') => (None, after.trim_start_matches(|c| c != '\n' && c != '\r')),
            '/' if after.starts_with('*') => (None, skip_block_comment(&after[1..])?),
            '"' => {
                let (name, next) = split_quoted(after, '"', false)?;
                (Some(SqlToken::Quoted(name.replace("\"\"", "\""))), next)
            }
            // Whether a backslash is an escape here depends on `standard_conforming_strings`.
            '\'' => (
                Some(SqlToken::Literal),
                split_quoted(after, '\'', false).filter(|(literal, _)| !literal.contains('\\'))?.1,
            ),
            'e' | 'E' if after.starts_with('\'') => {
                (Some(SqlToken::Literal), split_quoted(&after[1..], '\'', true)?.1)
            }
            'u' | 'U' if after.starts_with("&\"") => return None,
            '$' if !after.starts_with(|c: char| c.is_ascii_digit()) => {
                // A dollar-quoted string. The tag includes both of its dollar signs.
                let tag = rest.get(..after.find('$')? + 2)?;
                (Some(SqlToken::Literal), rest[tag.len()..].split_once(tag)?.1)
            }
            '$' | '0'..='9' => {
                (Some(SqlToken::Literal), after.trim_start_matches(|c: char| c.is_ascii_digit()))
            }
            _ if is_word_char(first) => {
                let (word, next) = rest.split_at(rest.find(|c| !is_word_char(c)).unwrap_or(rest.len()));
                (Some(SqlToken::Word(word.to_ascii_lowercase())), next)
            }
            _ => (Some(SqlToken::Punctuation(first)), after),
        };
        tokens.extend(token);
        rest = next;
    }
    Some(tokens)
}

fn is_word_char(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '_' | '$') || !character.is_ascii()
}

/// Splits `text` at the closing quote.
fn split_quoted(text: &str, quote: char, has_escapes: bool) -> Option<(&str, &str)> {
    let mut characters = text.char_indices().peekable();
    while let Some((index, character)) = characters.next() {
        if has_escapes && character == '\\' {
            characters.next();
        } else if character == quote && characters.next_if(|(_, next)| *next == quote).is_none() {
            return Some((&text[..index], &text[index + 1..]));
        }
    }
    None
}

/// Returns the text after the end of a block comment. Block comments nest.
fn skip_block_comment(mut text: &str) -> Option<&str> {
    let mut depth = 1_usize;
    while depth > 0 {
        if let Some(rest) = text.strip_prefix("*/") {
            (text, depth) = (rest, depth - 1);
        } else if let Some(rest) = text.strip_prefix("/*") {
            (text, depth) = (rest, depth + 1);
        } else {
            text = &text[text.chars().next()?.len_utf8()..];
        }
    }
    Some(text)
}
