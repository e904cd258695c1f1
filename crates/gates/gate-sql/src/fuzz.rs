//! Fuzz entry point for SQL analysis.

use crate::{
    STACK_BYTES, SqlCatalog,
    lexer::{SettingsTracking, SqlLexer, SqlTokenKind},
    outline::SqlOutline,
    resolve::resolve_outline,
    strip::strip_literals,
    truncate_before_first_value,
};

/// Checks that stripping keeps every token except literals, and that the result can be parsed and resolved.
///
/// # Panics
///
/// If one of these checks fails.
pub fn sql(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (mut stripped, mut stripped_untracked) = (String::new(), String::new());
    let outcome = strip_literals(&text, SettingsTracking::Tracked, &mut stripped);
    if strip_literals(&text, SettingsTracking::Untracked, &mut stripped_untracked).is_ok() {
        assert_eq!((outcome, &stripped), (Ok(()), &stripped_untracked));
    }
    assert!(stripped.starts_with(truncate_before_first_value(&stripped).trim_end_matches('…')));
    if outcome.is_err() {
        return;
    }
    assert_eq!(tokens(&text), tokens(&stripped), "{stripped}");
    let analyze = move || {
        resolve_outline(&SqlOutline::parse(&stripped, SettingsTracking::Tracked), Some(&catalog())).statement
    };
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(analyze).expect("a thread starts");
    let statement = thread.join().expect("reading does not panic");
    assert!(statement.writes.is_subset(&statement.tables));
    for column in &statement.columns {
        assert!(statement.tables.iter().any(|table| column.starts_with(table)), "{column}");
    }
}

fn tokens(text: &str) -> Vec<(SqlTokenKind, String)> {
    let mut lexer = SqlLexer::new(text, SettingsTracking::Tracked).expect("it was split before");
    let tokens = std::iter::from_fn(|| lexer.next_token().expect("it was split before"));
    let is_literal = |kind| matches!(kind, SqlTokenKind::String | SqlTokenKind::Number);
    tokens
        .map(|token| (token.kind, if is_literal(token.kind) { String::new() } else { token.value() }))
        .collect()
}

pub(super) fn catalog() -> SqlCatalog {
    SqlCatalog::from_rows(rows())
}

pub(super) fn rows() -> Vec<Vec<String>> {
    let tables = [
        r#"{"oid": 1, "schema": "s", "name": "t", "columns": ["a", "b", "c"], "indexes": ["t_key"]}"#,
        r#"{"oid": 2, "schema": "s", "name": "u", "columns": ["a", "d"], "referenced": [1]}"#,
        r#"{"oid": 3, "schema": "s", "name": "twin", "columns": ["a"]}"#,
        r#"{"oid": 4, "schema": "z", "name": "twin", "columns": ["b"]}"#,
        r#"{"oid": 5, "schema": "s", "name": "p", "columns": ["a"]}"#,
        r#"{"oid": 6, "schema": "s", "name": "p1", "columns": ["a"], "parents": [5]}"#,
        r#"{"oid": 7, "schema": "s", "name": "p2", "columns": ["a"], "parents": [5]}"#,
        r#"{"oid": 8, "schema": "s", "name": "v", "columns": ["x"], "calls": ["lower"],
            "reads": [{"oid": 2, "is_whole": false, "columns": ["d"]}]}"#,
    ];
    let database = ("database", r#"{"encoding": "UTF8", "functions": ["to_json", "upper"]}"#);
    let rows = tables.into_iter().map(|json| ("table", json)).chain([database]);
    rows.map(|(kind, json)| vec![kind.to_owned(), json.to_owned()]).collect()
}
