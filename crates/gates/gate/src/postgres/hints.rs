//! Scans SQL for a few keywords without parsing it. Keywords in literals and comments match too, which only costs a
//! little time.

use std::collections::BTreeSet;

use super::wire::PreparedName;

/// Maximum number of custom setting names tracked per connection.
const MAX_CUSTOM_SETTINGS: usize = 1024;
const MAX_SETTING_NAME_BYTES: usize = 128;
const VERTICAL_TAB: u8 = 0x0b;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SqlHints {
    /// The text may start a COPY or remove prepared statements, so its response determines what the next message means.
    pub is_barrier: bool,
    /// The text may reassign the name of a statement or portal. `EXECUTE` can run a `DECLARE` or `PREPARE`.
    pub may_reassign_name: bool,
    /// The text may create a prepared statement or a cursor.
    pub may_create_name: bool,
    /// The name that the text deallocates, prepares or declares, if it does nothing else.
    pub subject: Option<PreparedName>,
    pub reads_sequence: bool,
    /// It may commit or prepare a transaction.
    pub may_commit: bool,
    /// It may change `client_encoding` or `standard_conforming_strings`.
    pub may_change_lexing: bool,
    /// It may cancel or terminate a backend.
    pub may_signal: bool,
    /// A bit for each parameter that names a setting, as in `set_config($1, …)`.
    pub setting_parameters: u64,
}

/// The names of settings such as `app.tenant`. PostgreSQL does not list them, but a move must transfer them.
#[derive(Debug, Default)]
pub(super) struct CustomSettings {
    pub names: BTreeSet<Vec<u8>>,
    /// Whether a name may be missing, which prevents a move.
    pub is_incomplete: bool,
    /// Whether a statement takes such a name as a parameter, which can be anywhere in a Bind.
    pub has_bound_names: bool,
}

impl CustomSettings {
    pub fn track(&mut self, name: &[u8]) {
        let is_name = name.len() <= MAX_SETTING_NAME_BYTES
            && name.contains(&b'.')
            && name.iter().all(|byte| is_word_byte(*byte) || b".$".contains(byte));
        if is_name && !self.names.contains(name) {
            self.is_incomplete |= self.names.len() == MAX_CUSTOM_SETTINGS;
            if !self.is_incomplete {
                self.names.insert(name.to_vec());
            }
        }
    }
}

impl SqlHints {
    /// Conservative hints for a text that is too long to buffer.
    pub const UNSCANNED: Self = Self {
        is_barrier: true,
        may_reassign_name: true,
        may_create_name: true,
        subject: None,
        reads_sequence: false,
        may_commit: true,
        may_change_lexing: true,
        may_signal: false,
        setting_parameters: 0,
    };

    pub fn scan(text: &[u8], custom_settings: &mut CustomSettings) -> Self {
        let (mut hints, mut offset) = (Self::default(), 0);
        for word in text.split(|byte| !is_word_byte(*byte)) {
            offset += word.len();
            let (is_keyword, rest) =
                (|keyword: &str| word.eq_ignore_ascii_case(keyword.as_bytes()), &text[offset..]);
            offset += 1;
            if is_keyword("set") {
                let (first, rest) = split_name(rest);
                // `SET LOCAL` leaves a custom setting behind, with an empty value.
                let is_scope = first.eq_ignore_ascii_case(b"session") || first.eq_ignore_ascii_case(b"local");
                let setting = if is_scope { split_name(rest).0 } else { first };
                hints.may_change_lexing |= setting.eq_ignore_ascii_case(b"names");
                if setting.contains(&b'.') {
                    custom_settings
                        .track(&setting.iter().copied().filter(|byte| *byte != b'"').collect::<Vec<_>>());
                }
            } else if is_keyword("set_config") || is_keyword("current_setting") {
                hints.track_setting_argument(rest, custom_settings);
            } else if is_keyword("copy") || is_keyword("discard") || is_keyword("deallocate") {
                hints.is_barrier = true;
            } else if is_keyword("declare") || is_keyword("prepare") || is_keyword("execute") {
                hints.may_reassign_name = true;
                hints.may_create_name |= !is_keyword("execute");
                hints.may_commit |= is_keyword("prepare");
            } else if is_keyword("commit") || is_keyword("end") {
                hints.may_commit = true;
            } else if is_keyword("client_encoding")
                || is_keyword("standard_conforming_strings")
                || is_keyword("reset")
            {
                hints.may_change_lexing = true;
            } else if is_keyword("pg_cancel_backend") || is_keyword("pg_terminate_backend") {
                hints.may_signal = true;
            } else if is_keyword("currval") || is_keyword("lastval") {
                hints.reads_sequence = true;
            }
        }
        if hints.is_barrier {
            hints.subject = deallocated_name(text);
        }
        if hints.may_reassign_name {
            hints.subject = hints.subject.or_else(|| declared_name(text));
        }
        hints
    }

    fn track_setting_argument(&mut self, rest: &[u8], custom_settings: &mut CustomSettings) {
        let start = rest.iter().take_while(|byte| b"\"(' \t\r\n".contains(byte)).count();
        match split_name(&rest[start..]).0 {
            [b'$', number @ ..] => {
                let number = str::from_utf8(number).ok().and_then(|number| number.parse::<u32>().ok());
                let bit = number.and_then(|number| 1_u64.checked_shl(number.checked_sub(1)?));
                self.setting_parameters |= bit.unwrap_or(0);
                custom_settings.is_incomplete |= bit.is_none();
                custom_settings.has_bound_names |= self.setting_parameters != 0;
            }
            setting => custom_settings.track(setting),
        }
    }
}

fn deallocated_name(text: &[u8]) -> Option<PreparedName> {
    let (verb, rest) = split_name(text);
    let (mut statement, mut rest) = split_name(rest);
    if statement.eq_ignore_ascii_case(b"prepare") {
        (statement, rest) = split_name(rest);
    }
    if !verb.eq_ignore_ascii_case(b"deallocate") || !matches!(rest.trim_ascii(), b"" | b";") {
        return None;
    }
    parse_identifier(statement)
}

/// Returns the name in a `DECLARE` or `PREPARE`, but only for a single statement with a simple name.
fn declared_name(text: &[u8]) -> Option<PreparedName> {
    let text = text.trim_ascii();
    let text = text.strip_suffix(b";").unwrap_or(text);
    let mut words =
        text.split(|byte| byte.is_ascii_whitespace() || *byte == b'(').filter(|word| !word.is_empty());
    let (verb, name) = (words.next()?, words.next()?);
    let is_plain = name.is_ascii() && name.iter().all(|byte| is_word_byte(*byte) || b"\"$".contains(byte));
    let creates_name = verb.eq_ignore_ascii_case(b"declare") || verb.eq_ignore_ascii_case(b"prepare");
    if creates_name && is_plain && !text.contains(&b';') { parse_identifier(name) } else { None }
}

/// Returns the one statement in `source` that prepares `statement`, or `None` if that is ambiguous.
pub(super) fn find_prepare<'a>(source: &'a [u8], statement: &[u8]) -> Option<&'a [u8]> {
    let prepares = |text: &&[u8]| {
        let (verb, rest) = split_name(skip_space(text, usize::MAX));
        verb.eq_ignore_ascii_case(b"prepare")
            && parse_identifier(split_name(rest).0) == Some(PreparedName::new(statement))
    };
    // The meaning of a backslash depends on the settings at the time, so such a text is not split.
    let statements = if source.contains(&b'\\') { vec![source] } else { split_statements(source) };
    let mut found = statements.into_iter().filter(prepares);
    let first = found.next();
    let is_ambiguous = found.next().is_some();
    if is_ambiguous { None } else { first }
}

/// Returns the query that follows `AS` in a `PREPARE`.
pub(super) fn query_of_prepare(prepare: &[u8]) -> Option<&[u8]> {
    let mut rest = prepare;
    while let Some((token, after)) = next_token(rest) {
        if token.eq_ignore_ascii_case(b"as") {
            return Some(after);
        }
        rest = after;
    }
    None
}

/// Whether a statement is a `FETCH` or an `EXECUTE`, whose result is that of a cursor or of another statement.
pub(super) fn is_fetch_or_execute(text: &[u8]) -> bool {
    // A quoted name may follow without a space.
    let first = split_tokens(text)
        .find(|token| *token != b";")
        .and_then(|token| token.split(|byte| !is_word_byte(*byte)).next());
    first.is_some_and(|word| word.eq_ignore_ascii_case(b"fetch") || word.eq_ignore_ascii_case(b"execute"))
}

/// Splits a text into names and single punctuation characters. String literals are not recognized.
pub(super) fn split_tokens(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(next_token(text), |(_, rest)| next_token(rest)).map(|(token, _)| token)
}

fn next_token(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let text = skip_space(text, usize::MAX);
    text.split_at_checked(split_name(text).0.len().max(1))
}

/// Splits a text without backslashes at its semicolons.
fn split_statements(text: &[u8]) -> Vec<&[u8]> {
    let (mut statements, mut start, mut offset) = (Vec::new(), 0, 0);
    while offset < text.len() {
        let rest = &text[offset..];
        let quoted_length = |quote: &[u8]| {
            memchr::memmem::find(&rest[quote.len()..], quote).map_or(rest.len(), |end| end + 2 * quote.len())
        };
        let word_end =
            |from: usize| from + rest[from..].iter().take_while(|byte| is_word_byte(**byte)).count();
        offset += match rest[0] {
            b';' => {
                statements.push(&text[start..offset]);
                start = offset + 1;
                1
            }
            b'\'' | b'"' => quoted_length(&rest[..1]),
            b'$' if rest.get(word_end(1)) == Some(&b'$') => quoted_length(&rest[..=word_end(1)]),
            byte if is_word_byte(byte) => {
                rest.iter().take_while(|byte| is_word_byte(**byte) || **byte == b'$').count()
            }
            _ => (rest.len() - skip_space(rest, usize::MAX).len()).max(1),
        };
    }
    statements.push(&text[start..]);
    statements
}

/// Splits off the leading name, including its dots and quotes.
fn split_name(text: &[u8]) -> (&[u8], &[u8]) {
    // The space and the name are both limited, because this is called at many positions of one long text.
    let text = skip_space(text, 64);
    let mut is_quoted = false;
    let is_name_byte = |byte: &&u8| {
        is_quoted ^= **byte == b'"';
        is_quoted || is_word_byte(**byte) || b".\"$".contains(byte)
    };
    text.split_at(text.iter().take(2 * MAX_SETTING_NAME_BYTES).take_while(is_name_byte).count())
}

fn parse_identifier(name: &[u8]) -> Option<PreparedName> {
    match name {
        [b'"', inner @ .., b'"'] if !inner.contains(&b'"') => Some(PreparedName::new(inner)),
        _ if name.is_empty() || name.contains(&b'"') => None,
        _ => Some(PreparedName::new(&name.to_ascii_lowercase())),
    }
}

/// Skips white space and comments, for about `limit` bytes at most.
fn skip_space(text: &[u8], limit: usize) -> &[u8] {
    let (mut offset, mut depth, mut is_line_comment) = (0, 0_usize, false);
    while offset < limit {
        match &text[offset..] {
            [] => break,
            [byte, ..] if is_line_comment => is_line_comment = !b"\r\n".contains(byte),
            [b'/', b'*', ..] => (offset, depth) = (offset + 1, depth + 1),
            [b'*', b'/', ..] if depth > 0 => (offset, depth) = (offset + 1, depth - 1),
            [b'-', b'-', ..] if depth == 0 => is_line_comment = true,
            [byte, ..] if depth > 0 || byte.is_ascii_whitespace() || *byte == VERTICAL_TAB => {}
            _ => break,
        }
        offset += 1;
    }
    &text[offset..]
}

pub(super) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn custom_settings_are_found_and_data_is_not() {
        let mut custom_settings = CustomSettings::default();
        let text = r#"SET a.b = 1; set SESSION /* x */ "c"."d" TO 2; SELECT set_config( 'e.f', 'g.h', false),
            set_config($3, $1, false); UPDATE t SET mail = 'i.j'; SET LOCAL k.l = 1; SELECT set_config(
                        'm.n', current_setting('o.p'), false)"#;
        assert_eq!(SqlHints::scan(text.as_bytes(), &mut custom_settings).setting_parameters, 0b100);
        assert_eq!(Vec::from_iter(custom_settings.names), [b"a.b", b"c.d", b"e.f", b"k.l", b"m.n", b"o.p"]);
    }

    #[test]
    fn a_deallocated_name_is_reported_only_when_unambiguous() {
        let hints = |text: &str| SqlHints::scan(text.as_bytes(), &mut CustomSettings::default());
        assert_eq!(hints("DEALLOCATE _PG3_0").subject, Some(PreparedName::new(b"_pg3_0")));
        assert_eq!(hints(r#"deallocate prepare "S 1";"#).subject, Some(PreparedName::new(b"S 1")));
        for text in ["deallocate a; deallocate b", r#"deallocate U&"a""#, "select 1;/**/CoPy t from stdin"] {
            assert_eq!((hints(text).is_barrier, hints(text).subject), (true, None), "{text}");
        }
        assert!(!hints("select copyright from t").is_barrier);
    }

    #[test]
    fn a_declared_name_is_reported_only_when_unambiguous() {
        let subject = |text: &str| SqlHints::scan(text.as_bytes(), &mut CustomSettings::default()).subject;
        assert_eq!(subject(r#"DECLARE "C_1" CURSOR FOR SELECT 1;"#), Some(PreparedName::new(b"C_1")));
        assert_eq!(subject("prepare P(int) as select $1"), Some(PreparedName::new(b"p")));
        for text in
            ["declare a cursor; declare b cursor", r#"declare U&"a" cursor"#, "prepare /*a*/ b", "execute a"]
        {
            assert_eq!(subject(text), None, "{text}");
        }
    }

    #[test]
    fn the_query_of_a_prepare_follows_its_name_and_types() {
        assert_eq!(
            query_of_prepare(br#"/* as */ prepare "as" ("a as b"[], int) AS select 1 as a"#),
            Some(&b" select 1 as a"[..])
        );
        assert_eq!(query_of_prepare(b"prepare p as(select 1)"), Some(&b"(select 1)"[..]));
    }

    #[test]
    fn fetch_and_execute_are_detected_by_the_first_word() {
        for text in ["FETCH 1 FROM c", r#"; /* a */ fetch"c""#, "execute p(1)"] {
            assert!(is_fetch_or_execute(text.as_bytes()), "{text}");
        }
        assert!(!is_fetch_or_execute(b"SELECT 1 FETCH FIRST ROW ONLY"));
    }

    #[test]
    fn find_prepare_extracts_the_one_matching_statement() {
        let source = b"insert into t values ('; prepare p as x', $a$;$a$); -- ;\nPREPARE P(int) AS select $1; drop table t";
        assert_eq!(find_prepare(source, b"p"), Some(&b" -- ;\nPREPARE P(int) AS select $1"[..]));
        assert_eq!(find_prepare(b"prepare p as select 1; deallocate p; prepare p as select 2", b"p"), None);
        assert_eq!(find_prepare(br"select E'\'; prepare p as delete from t; '", b"p"), None);
    }
}
