//! Files to download: JSON with the exact texts, and CSV in which a spreadsheet takes no text for a formula or a number.

use axum::{
    http::{StatusCode, header},
    response::IntoResponse as _,
};
use serde::Serialize;

use super::{
    layout::{Page, PageError},
    request::PageRequest,
};

/// The most audit records in one file.
pub(super) const RECORDS: usize = 50_000;
/// Spreadsheets take these, also in their wide forms, for the beginning of a formula.
const FORMULA: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

#[derive(Clone, Copy)]
pub(super) enum Format {
    Csv,
    Json,
}

impl Format {
    /// `None` when the reader wants the page.
    pub(super) fn asked(visit: &PageRequest) -> Result<Option<Self>, PageError> {
        match visit.asked("format") {
            "" => Ok(None),
            "csv" => Ok(Some(Self::Csv)),
            "json" => Ok(Some(Self::Json)),
            other => Err(PageError::new(
                StatusCode::BAD_REQUEST,
                format!("`{other}` is no format: use `csv` or `json`"),
            )),
        }
    }
}

/// A file that lacks records would mislead, so none is made.
pub(super) fn too_long() -> PageError {
    PageError::new(
        StatusCode::BAD_REQUEST,
        format!("there are more than {RECORDS} records: ask for a shorter time"),
    )
}

/// `name` must be fit for a header.
pub(super) fn json(name: &str, value: &impl Serialize) -> Page {
    let text = serde_json::to_string_pretty(value).map_err(|error| {
        PageError::new(StatusCode::INTERNAL_SERVER_ERROR, format!("no JSON was written: {error}"))
    })?;
    Ok((headers("application/json", &format!("{name}.json")), text).into_response())
}

/// RFC 4180, after a byte order mark that tells spreadsheets the encoding. The first column is our own, and stays as it is.
pub(super) fn csv<const N: usize>(
    name: &str,
    heads: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> axum::response::Response {
    let mut text = format!("\u{feff}{}\r\n", heads.join(","));
    for row in rows {
        let cells = row.iter().enumerate().map(|(at, it)| if at == 0 { it.clone() } else { cell(it) });
        text.push_str(&cells.collect::<Vec<_>>().join(","));
        text.push_str("\r\n");
    }
    (headers("text/csv; charset=utf-8", &format!("{name}.csv")), text).into_response()
}

fn headers(kind: &str, file: &str) -> [(header::HeaderName, String); 2] {
    [
        (header::CONTENT_TYPE, kind.to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{file}\"")),
    ]
}

/// An apostrophe marks a text. Some spreadsheets begin a cell after each semicolon, tab or line, quoted or not.
fn cell(text: &str) -> String {
    let is_number = text.contains(|c: char| c.is_ascii_digit())
        && text.chars().all(|c| c.is_ascii_digit() || " .,:/%eE-".contains(c));
    let mut marked =
        String::from(if is_number && !text.trim_start().starts_with(FORMULA) { "'" } else { "" });
    for piece in text.split_inclusive([';', '\t', '\r', '\n']) {
        if piece.trim_start_matches(|c: char| c.is_whitespace() || c == '"').starts_with(FORMULA) {
            marked.push('\'');
        }
        marked.push_str(piece);
    }
    format!("\"{}\"", marked.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_stay_texts_in_a_spreadsheet() {
        for (text, written) in [
            ("=1+1", r#""'=1+1""#),
            ("  @SUM(A1)", r#""'  @SUM(A1)""#),
            ("-2", r#""'-2""#),
            ("＝1", r#""'＝1""#),
            ("a;=1\n+2", "\"a;'=1\n'+2\""),
            ("007", r#""'007""#),
            ("1e5", r#""'1e5""#),
            ("say \"no\", a-b", r#""say ""no"", a-b""#),
            ("2026-10-01T22:00:00.000Z", r#""2026-10-01T22:00:00.000Z""#),
            ("", r#""""#),
        ] {
            assert_eq!(cell(text), written);
        }
    }
}
