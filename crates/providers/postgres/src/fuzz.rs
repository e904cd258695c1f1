//! The fuzzing entry point. It takes arbitrary text and must return.

use crate::statement::Statement;

/// The text of a statement, as `pg_stat_statements` or a gate shows it.
pub fn statement(text: &str) {
    let _ = Statement::read(text);
    let _ = Statement::read_recorded(text);
}
