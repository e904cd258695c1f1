//! Keeps a wrong name in the setting `sql` from letting SQL pass unjudged.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde_json::Value;

use super::{
    Server,
    conversation::{Conversation, lock},
    message::Invocation,
};
use crate::{Cause, Refusal, Statement, postgres::database_of, session::Session};

/// Follows one caller through the pages of the list of tools.
#[derive(Default)]
pub struct Pages {
    /// The cursor of the next page, and the tools of `sql` that no page has had so far.
    next: Option<(Value, BTreeSet<String>)>,
}

impl Pages {
    /// At the end of a whole list, the tools of `sql` that it lacks.
    fn turn(
        &mut self,
        sql: &BTreeMap<String, String>,
        cursor: Option<&Value>,
        page: &Value,
    ) -> Option<BTreeSet<String>> {
        let mut lacking = match cursor.filter(|cursor| !cursor.is_null()) {
            None => sql.keys().cloned().collect(),
            Some(cursor) => self.next.take_if(|(expected, _)| expected == cursor)?.1,
        };
        for name in page["tools"].as_array()?.iter().filter_map(|tool| tool["name"].as_str()) {
            lacking.remove(name);
        }
        if page["nextCursor"].is_string() && !lacking.is_empty() {
            self.next = Some((page["nextCursor"].clone(), lacking));
            return None;
        }
        Some(lacking)
    }
}

/// Takes a page as the server has sent it.
pub fn note_list(conversation: &Conversation, cursor: Option<&Value>, page: &Value) {
    let server = &conversation.server;
    let Some(lacking) = lock(&conversation.pages).turn(&server.settings.sql, cursor, page) else { return };
    let refusal = lacking.first().map(|tool| {
        let message =
            format!("the gate's setting `mcp.sql` names the tool `{tool}`, which the server does not list");
        Refusal::new(
            Cause::Unavailable,
            message,
            "an admin has to mend that name; until then no tool is called",
        )
    });
    let (mut known, listener) = (lock(&server.misnamed), &server.entrance.listener().name);
    if *known != refusal {
        match &refusal {
            Some(why) => tracing::error!(listener, "{}", why.line()),
            None => tracing::info!(listener, "the server lists all tools of `mcp.sql` again"),
        }
        *known = refusal;
    }
}

/// Refuses while the last whole list has lacked a tool of `sql`.
pub fn check(server: &Server) -> Result<(), Refusal> {
    lock(&server.misnamed).clone().map_or(Ok(()), Err)
}

/// For a tool that `sql` does not name: its texts at the paths of other tools, each with its path.
pub fn suspects<'a>(sql: &'a BTreeMap<String, String>, request: &'a Invocation) -> Vec<(&'a str, &'a str)> {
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

/// What a text does, and the database in which it runs. A catalog is loaded only if a policy on `query` applies to the caller.
pub async fn read(
    server: &Server,
    session: &Session,
    text: &str,
) -> Result<(Arc<Statement>, Arc<str>), Refusal> {
    let database: Arc<str> =
        database_of(&session.login().await?.expect("`sql` is refused without a login")).into();
    let (reader, needs_catalog) = (&server.sql, session.needs_sql_catalog());
    let known = if needs_catalog { reader.known(text) } else { reader.known_parsed(text) };
    let load = |query| server.catalogs.load(&server.settings.postgres, session, &database, query);
    let statement = match known {
        Some(statement) => statement,
        None if needs_catalog => reader.read(text, load).await?,
        None => reader.parse(text).await?,
    };
    Ok((statement, database))
}

/// Tools that search take plain words at paths such as `query`.
pub fn is_prose(path: &str, statement: &Statement) -> bool {
    !path.to_ascii_lowercase().contains("sql") && statement.kinds.is_empty() && statement.tables.is_empty()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::sql::Reader;

    #[test]
    fn only_a_whole_list_shows_that_a_tool_is_lacking() {
        let (sql, mut pages) = (BTreeMap::from([("query".to_owned(), "sql".to_owned())]), Pages::default());
        let mut lacking = |cursor: Value, tool: &str, next: Value| {
            let page = json!({"tools": [{"name": tool}], "nextCursor": next});
            pages.turn(&sql, Some(&cursor), &page).map(|tools| tools.len())
        };
        assert_eq!(lacking(Value::Null, "other", Value::Null), Some(1));
        assert_eq!(lacking(Value::Null, "query", json!("2")), Some(0));
        assert_eq!(lacking(json!("2"), "other", Value::Null), None);
        for (last, expected) in [("query", 0), ("other", 1)] {
            assert_eq!(lacking(Value::Null, "other", json!("2")), None);
            assert_eq!(lacking(json!("9"), "other", Value::Null), None);
            assert_eq!(lacking(json!("2"), last, Value::Null), Some(expected));
        }
    }

    #[tokio::test]
    async fn words_to_search_for_are_not_taken_for_sql() {
        for (path, text, expected) in [
            ("query", "red shoes", true),
            ("query", "what's new?", true),
            ("query", "select a gift for my aunt", true),
            ("query", "DO $$ BEGIN END $$", false),
            ("query", "COMMIT", false),
            ("rawSql", "red shoes", false),
        ] {
            let statement = Reader::default().parse(text).await.unwrap();
            assert_eq!(is_prose(path, &statement), expected, "{statement:?}");
        }
    }
}
