//! Functions and tables of PostgreSQL and its own extensions that reach data by something else than its name in the statement.

use crate::Statement;

/// How the names of those begin that run SQL, or read tables or files, that a value names.
const FUNCTIONS: [&str; 27] = [
    "bt_page_items",
    "connectby",
    "crosstab",
    "cursor_to_xml",
    "database_to_xml",
    "dblink",
    "get_raw_page",
    "heap_force_",
    "lo_export",
    "lo_import",
    "pg_file_",
    "pg_get_wal_block_info",
    "pg_get_wal_record",
    "pg_logdir_ls",
    "pg_logical_slot_",
    "pg_ls_",
    "pg_read_binary_file",
    "pg_read_file",
    "pg_stat_file",
    "pg_truncate_visibility_map",
    "pgrowlocks",
    "query_to_xml",
    "schema_to_xml",
    "table_to_xml",
    "ts_rewrite",
    "ts_stat",
    "xpath_table",
];
/// They hold values of other tables.
const STATISTICS: [&str; 5] =
    ["pg_statistic", "pg_statistic_ext_data", "pg_stats", "pg_stats_ext", "pg_stats_ext_exprs"];

/// Why a statement may reach more than its sets say.
pub fn reason(statement: &Statement) -> Option<String> {
    if let Some(function) = statement.functions.iter().find(|it| is_indirect(it)) {
        return Some(format!("`{function}` runs SQL, or reads tables or files, that a value names"));
    }
    if let Some(table) = statement.tables.iter().find(|it| shows_others(it)) {
        return Some(format!("`{table}` shows values of other tables"));
    }
    let table = statement.writes.iter().find(|it| it.starts_with("pg_catalog."))?;
    Some(format!("it changes `{table}`, and with it settings or the meaning of names"))
}

pub fn is_indirect(function: &str) -> bool {
    FUNCTIONS.iter().any(|it| function.starts_with(it))
}

/// Whether a name without a schema is taken for a table of `pg_catalog` when no catalog is loaded.
pub fn is_system_table(name: &str) -> bool {
    name == "pg_authid" || STATISTICS.contains(&name) || policy::SCHEMA_CATALOGS.contains(&name)
}

fn shows_others(table: &str) -> bool {
    table.contains(".pg_toast_")
        || table.strip_prefix("pg_catalog.").is_some_and(|it| STATISTICS.contains(&it))
}
