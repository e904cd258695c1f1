//! The fuzzing entry point. It takes arbitrary text and must return.

use crate::statement::ParsedStatement;

/// Parses a statement in the forms in which `pg_stat_statements` and a gate record it.
pub fn statement(text: &str) {
    let _ = ParsedStatement::parse(text);
    let _ = ParsedStatement::parse_recorded(text);
}
