//! Tokenizes SQL as PostgreSQL does (see "Lexical Structure" in its manual). Input that PostgreSQL versions tokenize
//! differently is an error.

use std::borrow::Cow;

/// PostgreSQL truncates longer names, and rejects longer operators.
const NAME_BYTES: usize = 63;
/// Replaces a number in a stripped text. It is not valid SQL, so it cannot be confused with anything else.
pub const NUMBER: &str = "$?";

/// Whether the gate tracks `client_encoding` and `standard_conforming_strings` on the connection that runs the SQL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Connection {
    #[default]
    Unseen,
    /// A text that depends on these settings only runs while they are `UTF8` and `on`.
    Watched,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A keyword or an unquoted identifier.
    Word,
    Quoted,
    String,
    Number,
    Parameter,
    /// An operator or punctuation.
    Mark,
}

#[derive(Clone, Debug)]
pub struct Token<'a> {
    pub kind: Kind,
    /// As written, except that a name with Unicode escapes is decoded.
    pub text: Cow<'a, str>,
    /// Whether whitespace or a comment precedes the token.
    pub is_spaced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LexError {
    #[error("a string, a quoted name or a comment does not end")]
    Unterminated,
    #[error("a letter follows a number or a parameter without a space")]
    Junk,
    #[error("it has a character or an operator that SQL does not have")]
    Stray,
    #[error("a quoted name is empty, or a Unicode escape is invalid")]
    Name,
    #[error("where a string ends depends on settings of the connection; write its backslash as `chr(92)`")]
    Ambiguous,
}

pub struct Lexer<'a> {
    text: &'a str,
    at: usize,
    connection: Connection,
}

impl<'a> Lexer<'a> {
    pub fn new(text: &'a str, connection: Connection) -> Result<Self, LexError> {
        // A driver written in C would truncate the text at a NUL byte.
        if memchr::memchr(0, text.as_bytes()).is_some() {
            return Err(LexError::Stray);
        }
        Ok(Self { text, at: 0, connection })
    }

    pub fn token(&mut self) -> Result<Option<Token<'a>>, LexError> {
        let before = self.at;
        self.skip_space()?;
        let (start, is_spaced) = (self.at, self.at > before);
        let kind = match (self.byte(0), self.byte(1)) {
            (0, _) => return Ok(None),
            (b'\'', _) => self.string(0, false)?,
            (b'e' | b'E', b'\'') => self.string(1, true)?,
            (b'b' | b'B' | b'x' | b'X' | b'n' | b'N', b'\'') => self.string(1, false)?,
            (b'u' | b'U', b'&') if self.byte(2) == b'\'' => {
                self.string(2, false)?;
                self.escape_character()?;
                Kind::String
            }
            (b'u' | b'U', b'&') if self.byte(2) == b'"' => {
                self.at += 2;
                self.quoted()?;
                let inside = self.text[start + 3..self.at - 1].replace("\"\"", "\"");
                let name = decode(&inside, self.escape_character()?).ok_or(LexError::Name)?;
                let text = format!("\"{}\"", name.replace('"', "\"\"")).into();
                return Ok(Some(Token { kind: Kind::Quoted, text, is_spaced }));
            }
            (b'"', _) => self.quoted()?,
            (b'0'..=b'9', _) | (b'.', b'0'..=b'9') => self.number()?,
            (b'$', b'0'..=b'9') => {
                self.at += 1;
                self.skip(|it| it.is_ascii_digit());
                self.end_of_digits(Kind::Parameter)?
            }
            (b'$', b'?') => self.take(NUMBER.len(), Kind::Number),
            (b'$', _) => self.dollar_string()?,
            (b'.', b'.') => return Err(LexError::Stray),
            (b':', b':' | b'=') => self.take(2, Kind::Mark),
            (b',' | b'(' | b')' | b'[' | b']' | b'.' | b';' | b':', _) => self.take(1, Kind::Mark),
            (first, _) if begins_word(first) => {
                self.skip(continues_word);
                Kind::Word
            }
            _ => self.operator()?,
        };
        Ok(Some(Token { kind, text: self.text[start..self.at].into(), is_spaced }))
    }

    /// Returns the offset where the last token ends.
    pub const fn offset(&self) -> usize {
        self.at
    }

    fn skip_space(&mut self) -> Result<(), LexError> {
        loop {
            self.skip_blanks();
            if (self.byte(0), self.byte(1)) != (b'/', b'*') {
                return Ok(());
            }
            self.at += 2;
            let mut depth = 1_usize;
            while depth > 0 {
                match (self.byte(0), self.byte(1)) {
                    (0, _) => return Err(LexError::Unterminated),
                    (b'/', b'*') => (depth, self.at) = (depth + 1, self.at + 2),
                    (b'*', b'/') => (depth, self.at) = (depth - 1, self.at + 2),
                    _ => self.at += 1,
                }
            }
        }
    }

    /// Skips whitespace and `--` comments, and returns whether they contained a newline.
    fn skip_blanks(&mut self) -> bool {
        let mut has_newline = false;
        loop {
            match self.byte(0) {
                b' ' | b'\t' | 0x0b | 0x0c => self.at += 1,
                b'\n' | b'\r' => (has_newline, self.at) = (true, self.at + 1),
                b'-' if self.byte(1) == b'-' => self.skip(|it| !matches!(it, b'\n' | b'\r')),
                _ => return has_newline,
            }
        }
    }

    fn string(&mut self, prefix: usize, has_escapes: bool) -> Result<Kind, LexError> {
        let start = self.at + prefix;
        let end = self.end_of_string(start, has_escapes).ok_or(LexError::Unterminated)?;
        let inside = &self.text.as_bytes()[start..end];
        if self.connection == Connection::Unseen && memchr::memchr(b'\\', inside).is_some() {
            // In encodings such as SJIS, a backslash may be the second half of a character.
            let may_be_swallowed = inside.windows(2).any(|pair| !pair[0].is_ascii() && pair[1] == b'\\');
            if may_be_swallowed || self.end_of_string(start, true) != Some(end) {
                return Err(LexError::Ambiguous);
            }
        }
        self.at = end;
        Ok(Kind::String)
    }

    fn end_of_string(&self, quote: usize, has_escapes: bool) -> Option<usize> {
        let mut ahead = Self { at: quote + 1, ..*self };
        loop {
            ahead.at += memchr::memchr2(b'\'', b'\\', self.text.as_bytes().get(ahead.at..)?)?;
            match (ahead.byte(0), ahead.byte(1)) {
                (b'\\', _) => ahead.at += 1 + usize::from(has_escapes),
                (_, b'\'') => ahead.at += 2,
                _ => {
                    ahead.at += 1;
                    let end = ahead.at;
                    // A string can continue on a later line, with the same kind of escapes.
                    if !ahead.skip_blanks() || ahead.byte(0) != b'\'' {
                        return Some(end);
                    }
                    ahead.at += 1;
                }
            }
        }
    }

    /// Consumes a following `UESCAPE '!'`, if any, and returns the escape character.
    fn escape_character(&mut self) -> Result<char, LexError> {
        let mut ahead = Self { ..*self };
        ahead.skip_space()?;
        let start = ahead.at;
        ahead.skip(continues_word);
        if !self.text[start..ahead.at].eq_ignore_ascii_case("uescape") {
            return Ok('\\');
        }
        ahead.skip_space()?;
        let (start, escape) = (ahead.at, ahead.byte(1));
        let is_allowed =
            escape.is_ascii_graphic() && !escape.is_ascii_hexdigit() && !b"+'\"".contains(&escape);
        if ahead.byte(0) != b'\'' || !is_allowed {
            return Err(LexError::Name);
        }
        ahead.string(0, false)?;
        self.at = ahead.at;
        if ahead.at == start + 3 { Ok(char::from(escape)) } else { Err(LexError::Name) }
    }

    fn quoted(&mut self) -> Result<Kind, LexError> {
        let start = self.at;
        while self.byte(0) == b'"' {
            let rest = &self.text.as_bytes()[self.at + 1..];
            self.at += memchr::memchr(b'"', rest).ok_or(LexError::Unterminated)? + 2;
        }
        if self.at == start + 2 { Err(LexError::Name) } else { Ok(Kind::Quoted) }
    }

    fn dollar_string(&mut self) -> Result<Kind, LexError> {
        let start = self.at;
        self.at += 1;
        self.skip(|it| it != b'$' && continues_word(it));
        if self.byte(0) != b'$' {
            return Err(LexError::Stray);
        }
        let (tag, rest) = self.text.as_bytes()[start..].split_at(self.at + 1 - start);
        let inside = memchr::memmem::find(rest, tag).ok_or(LexError::Unterminated)?;
        Ok(self.take(1 + inside + tag.len(), Kind::String))
    }

    fn number(&mut self) -> Result<Kind, LexError> {
        let radix = match (self.byte(0), self.byte(1).to_ascii_lowercase()) {
            (b'0', b'x') => 16,
            (b'0', b'o') => 8,
            (b'0', b'b') => 2,
            _ => 10,
        };
        if radix != 10 {
            self.at += 2;
            return if self.digits(radix) { self.end_of_digits(Kind::Number) } else { Err(LexError::Junk) };
        }
        self.digits(10);
        if self.byte(0) == b'.' && self.byte(1) != b'.' {
            self.at += 1;
            if self.byte(0).is_ascii_digit() {
                self.digits(10);
            }
        }
        let sign = usize::from(matches!(self.byte(1), b'+' | b'-'));
        if matches!(self.byte(0), b'e' | b'E') && self.byte(1 + sign).is_ascii_digit() {
            self.at += 1 + sign;
            self.digits(10);
        }
        self.end_of_digits(Kind::Number)
    }

    /// Consumes digits, and returns whether there were any.
    fn digits(&mut self, radix: u32) -> bool {
        let start = self.at;
        loop {
            let underscore = usize::from(self.byte(0) == b'_');
            if !char::from(self.byte(underscore)).is_digit(radix) {
                return self.at > start;
            }
            self.at += underscore + 1;
        }
    }

    /// Rejects input such as `1from`, which is two tokens only up to PostgreSQL 14.
    fn end_of_digits(&self, kind: Kind) -> Result<Kind, LexError> {
        if continues_word(self.byte(0)) { Err(LexError::Junk) } else { Ok(kind) }
    }

    fn operator(&mut self) -> Result<Kind, LexError> {
        let (mut length, mut may_end_in_sign) = (0, false);
        loop {
            match (self.byte(length), self.byte(length + 1)) {
                (b'-', b'-') | (b'/', b'*') => break,
                (b'+' | b'-' | b'*' | b'/' | b'<' | b'>' | b'=', _) => {}
                (b'~' | b'!' | b'@' | b'#' | b'%' | b'^' | b'&' | b'|' | b'`' | b'?', _) => {
                    may_end_in_sign = true
                }
                _ => break,
            }
            length += 1;
        }
        if !(1..=NAME_BYTES).contains(&length) {
            return Err(LexError::Stray);
        }
        while !may_end_in_sign && length > 1 && matches!(self.byte(length - 1), b'+' | b'-') {
            length -= 1;
        }
        Ok(self.take(length, Kind::Mark))
    }

    fn take(&mut self, length: usize, kind: Kind) -> Kind {
        self.at += length;
        kind
    }

    fn skip(&mut self, predicate: impl Fn(u8) -> bool) {
        let rest = &self.text.as_bytes()[self.at..];
        self.at += rest.iter().position(|it| !predicate(*it)).unwrap_or(rest.len());
    }

    /// Returns 0 past the end of the text.
    fn byte(&self, ahead: usize) -> u8 {
        self.text.as_bytes().get(self.at + ahead).copied().unwrap_or(0)
    }
}

impl Token<'_> {
    /// Returns an identifier as the catalog stores it, and any other token unchanged.
    pub fn value(&self) -> String {
        let mut name = match self.kind {
            Kind::Word => self.text.to_ascii_lowercase(),
            Kind::Quoted => self.text[1..self.text.len() - 1].replace("\"\"", "\""),
            Kind::String | Kind::Number | Kind::Parameter | Kind::Mark => return self.text.to_string(),
        };
        while name.len() > NAME_BYTES {
            name.pop();
        }
        name
    }
}

fn begins_word(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || byte == b'_' || !byte.is_ascii()
}

fn continues_word(byte: u8) -> bool {
    begins_word(byte) || byte.is_ascii_digit() || byte == b'$'
}

/// Decodes the content of `U&"…"`, where two escapes may form a surrogate pair.
fn decode(mut rest: &str, escape: char) -> Option<String> {
    let mut units = Vec::new();
    while let Some((before, after)) = rest.split_once(escape) {
        units.extend(before.encode_utf16());
        if let Some(after) = after.strip_prefix(escape) {
            units.push(escape as u16);
            rest = after;
            continue;
        }
        let digits;
        (digits, rest) =
            after.strip_prefix('+').map_or(after.split_at_checked(4), |it| it.split_at_checked(6))?;
        let point = digits.chars().try_fold(0, |point, digit| Some(point * 16 + digit.to_digit(16)?))?;
        match u16::try_from(point) {
            Ok(0) => return None,
            Ok(unit) => units.push(unit),
            Err(_) => units.extend_from_slice(char::from_u32(point)?.encode_utf16(&mut [0; 2])),
        }
    }
    units.extend(rest.encode_utf16());
    String::from_utf16(&units).ok()
}
