//! Splits a value into the parts that could be a password.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{MIN_EMBEDDED_BYTES, percent_decode};

/// How many parts of one secret are compared with passwords.
pub const MAX_VALUES: usize = 4_096;

pub(super) fn collect(value: &Value, found: &mut BTreeSet<String>) {
    match value {
        _ if found.len() >= MAX_VALUES => {}
        Value::Object(fields) => fields.values().for_each(|value| collect(value, found)),
        Value::Array(items) => items.iter().for_each(|value| collect(value, found)),
        Value::String(text) => {
            found.insert(text.clone());
            if let Ok(nested @ (Value::Object(_) | Value::Array(_))) = serde_json::from_str(text) {
                collect(&nested, found);
            } else if !text.starts_with("-----BEGIN") {
                collect_embedded(text, found);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn collect_embedded(text: &str, found: &mut BTreeSet<String>) {
    let words = text.split(|c: char| c.is_whitespace() || "\"';&?,<>".contains(c));
    for piece in text.lines().chain(text.split(';')).chain(words) {
        let assigned = piece.split_once(['=', ':']).map(|(_, value)| value);
        let without_scheme = piece.split_once("://").map_or(piece, |(_, rest)| rest);
        let in_url = without_scheme.rsplit_once('@').and_then(|(login, _)| Some(login.split_once(':')?.1));
        let parts = [Some(piece), assigned, piece.rsplit(':').next()].into_iter().flatten();
        let parts = parts.map(|part| part.trim().trim_matches(['"', '\'']));
        for part in parts.filter(|part| part.len() >= MIN_EMBEDDED_BYTES).chain(in_url) {
            if found.len() >= MAX_VALUES {
                return;
            }
            found.extend([part.to_owned(), percent_decode(part)]);
        }
    }
}
