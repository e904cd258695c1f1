//! Analyzes the SQL in tool arguments, and keeps a wrong tool name in the `sql` setting from letting SQL pass
//! unchecked.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde_json::Value;

use super::{
    McpListener,
    conversation::{Conversation, lock},
    message::Invocation,
};
use crate::{AnalyzedStatement, Refusal, RefusalCause, postgres::default_database, session::CallerSession};

/// Tracks one caller's progress through the pages of `tools/list`.
#[derive(Default)]
pub struct ToolListPages {
    /// The cursor of the next page, and the tools in `sql` that have not been listed so far.
    next: Option<(Value, BTreeSet<String>)>,
}

impl ToolListPages {
    /// Processes one page. Returns the tools in `sql` that are missing from the list, once that is known.
    fn process_page(
        &mut self,
        sql: &BTreeMap<String, String>,
        cursor: Option<&Value>,
        page: &Value,
    ) -> Option<BTreeSet<String>> {
        let mut missing = match cursor.filter(|cursor| !cursor.is_null()) {
            None => sql.keys().cloned().collect(),
            Some(cursor) => self.next.take_if(|(expected, _)| expected == cursor)?.1,
        };
        for name in page["tools"].as_array()?.iter().filter_map(|tool| tool["name"].as_str()) {
            missing.remove(name);
        }
        if page["nextCursor"].is_string() && !missing.is_empty() {
            self.next = Some((page["nextCursor"].clone(), missing));
            return None;
        }
        Some(missing)
    }
}

/// Checks a page of `tools/list` against the `sql` setting. The page must not have been filtered yet.
pub fn check_tool_list(conversation: &Conversation, cursor: Option<&Value>, page: &Value) {
    let server = &conversation.server;
    let Some(missing) = lock(&conversation.tool_pages).process_page(&server.settings.sql, cursor, page)
    else {
        return;
    };
    let refusal = missing.first().map(|tool| {
        let message =
            format!("the gate's setting `mcp.sql` names the tool `{tool}`, which the server does not list");
        Refusal::new(
            RefusalCause::Unavailable,
            message,
            "an admin has to fix that name; until then all tool calls are refused",
        )
    });
    let (mut current, listener) = (lock(&server.missing_sql_tool), &server.handle.listener().name);
    if *current != refusal {
        match &refusal {
            Some(refusal) => tracing::error!(listener, "{}", refusal.message_with_remedy()),
            None => tracing::info!(listener, "the server lists all tools of `mcp.sql` again"),
        }
        *current = refusal;
    }
}

/// Fails if the last complete tool list lacked a tool that `sql` names.
pub fn ensure_sql_tools_exist(server: &McpListener) -> Result<(), Refusal> {
    lock(&server.missing_sql_tool).clone().map_or(Ok(()), Err)
}

/// For a tool that `sql` does not name, returns its string arguments at the paths where other tools take SQL, each with
/// its path.
pub fn possible_sql_arguments<'a>(
    sql: &'a BTreeMap<String, String>,
    request: &'a Invocation,
) -> Vec<(&'a str, &'a str)> {
    let mut found = Vec::new();
    for path in sql.values().map(String::as_str).collect::<BTreeSet<_>>() {
        let values = match request.argument(path) {
            Some(Value::Array(items)) => items.as_slice(),
            other => other.map(std::slice::from_ref).unwrap_or_default(),
        };
        found.extend(values.iter().filter_map(Value::as_str).map(|text| (path, text)));
    }
    found
}

/// Analyzes an SQL text, and returns it with its database. Loads the catalog only if a `query` policy applies to the
/// caller.
pub async fn analyze_sql(
    server: &McpListener,
    session: &CallerSession,
    text: &str,
) -> Result<(Arc<AnalyzedStatement>, Arc<str>), Refusal> {
    let database: Arc<str> =
        default_database(&session.login().await?.expect("`sql` is refused without a login")).into();
    let (analyzer, needs_catalog) = (&server.sql, session.needs_sql_catalog());
    let cached = if needs_catalog { analyzer.cached_analysis(text) } else { analyzer.cached_parse(text) };
    let load = |query| server.catalogs.load(&server.settings.postgres, session, &database, query);
    let statement = match cached {
        Some(statement) => statement,
        None if needs_catalog => analyzer.analyze(text, load).await?,
        None => analyzer.parse(text).await?,
    };
    Ok((statement, database))
}

/// Whether an argument is ordinary text rather than SQL. Search tools take such text at paths like `query`.
pub fn is_prose(path: &str, statement: &AnalyzedStatement) -> bool {
    !path.to_ascii_lowercase().contains("sql") && statement.kinds.is_empty() && statement.tables.is_empty()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::sql::SqlAnalyzer;

    #[test]
    fn only_a_complete_list_shows_that_a_tool_is_missing() {
        let (sql, mut pages) =
            (BTreeMap::from([("query".to_owned(), "sql".to_owned())]), ToolListPages::default());
        let mut missing = |cursor: Value, tool: &str, next: Value| {
            let page = json!({"tools": [{"name": tool}], "nextCursor": next});
            pages.process_page(&sql, Some(&cursor), &page).map(|tools| tools.len())
        };
        assert_eq!(missing(Value::Null, "other", Value::Null), Some(1));
        assert_eq!(missing(Value::Null, "query", json!("2")), Some(0));
        assert_eq!(missing(json!("2"), "other", Value::Null), None);
        for (last, expected) in [("query", 0), ("other", 1)] {
            assert_eq!(missing(Value::Null, "other", json!("2")), None);
            assert_eq!(missing(json!("9"), "other", Value::Null), None);
            assert_eq!(missing(json!("2"), last, Value::Null), Some(expected));
        }
    }

    #[tokio::test]
    async fn search_terms_are_not_mistaken_for_sql() {
        for (path, text, expected) in [
            ("query", "red shoes", true),
            ("query", "what's new?", true),
            ("query", "select a gift for my aunt", true),
            ("query", "DO $$ BEGIN END $$", false),
            ("query", "COMMIT", false),
            ("rawSql", "red shoes", false),
        ] {
            let statement = SqlAnalyzer::default().parse(text).await.unwrap();
            assert_eq!(is_prose(path, &statement), expected, "{statement:?}");
        }
    }
}
