//! The fuzzing entry point. It takes arbitrary text and must return.

use crate::statement::Statement;

/// Parses a statement in the forms in which `pg_stat_statements` and a gate record it.
pub fn statement(text: &str) {
    let _ = Statement::read(text);
    let _ = Statement::read_recorded(text);
}
