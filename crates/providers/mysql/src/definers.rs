//! Views, routines, triggers and events run as their definer, which is the only ownership that the server records.

use std::fmt;

use mysql_async::Row;
use provider_sdk::Fault;
use types::observation::FailureClass;

use crate::{errors, privileges::read_fault, quoting::quote_identifier, session::MySqlSession};

const MAX_LISTED: usize = 10;

pub struct DefinedObject {
    /// Such as `VIEW`.
    pub kind: String,
    pub database: String,
    pub name: String,
    /// Empty if the server hides it, as for a trigger on a table whose triggers the role may not change.
    pub definer: String,
    pub runs_as_definer: bool,
    /// When it was last written, in seconds since the epoch. The server does not record that for a view.
    pub written_at: Option<u64>,
}

impl fmt::Display for DefinedObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}.{}", self.kind.to_lowercase(), self.database, self.name)
    }
}

impl DefinedObject {
    pub fn quoted_name(&self) -> String {
        format!("{}.{}", quote_identifier(&self.database), quote_identifier(&self.name))
    }
}

/// Lets the session see what the role sees. Returns `false` if the administrative user may grant the role but not use it.
pub async fn activate_role(session: &mut MySqlSession, role: &str) -> Result<bool, Fault> {
    // At MySQL, whose roles have a host, keep the active roles: the administrative privileges may come from them.
    let current: Vec<Option<String>> = session.query("SELECT CURRENT_ROLE()").await.map_err(read_fault)?;
    let kept = current.into_iter().flatten().find(|roles| roles.contains("`@`"));
    let kept = kept.map(|roles| format!(", {roles}")).unwrap_or_default();
    match session.execute(&format!("SET ROLE {}{kept}", quote_identifier(role))).await {
        Ok(()) => Ok(true),
        Err(error)
            if errors::server_code(&error).is_some_and(|code| errors::ROLE_NOT_GRANTED.contains(&code)) =>
        {
            Ok(false)
        }
        Err(error) => Err(read_fault(error)),
    }
}

/// Lists the visible objects of these definers, or of all if there are none. Triggers come in the order in which they run.
pub async fn list(session: &mut MySqlSession, definers: &[String]) -> Result<Vec<DefinedObject>, Fault> {
    const QUERY: &str = "SELECT kind, db, name, COALESCE(definer, ''), security <=> 'DEFINER', \
         FLOOR(UNIX_TIMESTAMP(written)) FROM ( \
            SELECT 'VIEW' AS kind, TABLE_SCHEMA AS db, TABLE_NAME AS name, DEFINER AS definer, SECURITY_TYPE AS security, \
                NULL AS written, 1 AS turn FROM information_schema.VIEWS \
            UNION ALL SELECT ROUTINE_TYPE, ROUTINE_SCHEMA, ROUTINE_NAME, DEFINER, SECURITY_TYPE, LAST_ALTERED, 0 FROM information_schema.ROUTINES \
            UNION ALL SELECT 'TRIGGER', TRIGGER_SCHEMA, TRIGGER_NAME, DEFINER, 'DEFINER', CREATED, 1 + ACTION_ORDER FROM information_schema.TRIGGERS \
            UNION ALL SELECT 'EVENT', EVENT_SCHEMA, EVENT_NAME, DEFINER, 'DEFINER', LAST_ALTERED, 1 FROM information_schema.EVENTS) AS object \
        WHERE db NOT IN ('mysql', 'sys') ORDER BY turn, db, name";
    let rows: Vec<(String, String, String, String, bool, Option<u64>)> =
        session.query(QUERY).await.map_err(read_fault)?;
    let objects = rows.into_iter().map(|(kind, database, name, definer, runs_as_definer, written_at)| {
        DefinedObject { kind, database, name, definer, runs_as_definer, written_at }
    });
    Ok(objects.filter(|object| definers.is_empty() || definers.contains(&object.definer)).collect())
}

pub fn summarize(objects: &[DefinedObject]) -> String {
    text::truncate::join_truncated(objects, MAX_LISTED)
}

/// Hands over every object that can be, so that a broken or locked one does not keep the others from working. The fault
/// names those that remain, and is transient if any of them may succeed later.
pub async fn hand_over_all(
    session: &mut MySqlSession,
    objects: &[DefinedObject],
    user: &str,
    role: &str,
) -> Result<(), Fault> {
    let mut failures: Vec<(&DefinedObject, Fault)> = Vec::new();
    for object in objects {
        // The table's users queue behind a wait for its lock. One second is the server's shortest wait, and an attempt
        // spends it in vain only once.
        let has_waited = failures.iter().any(|(_, fault)| fault.class.is_transient());
        let limit = format!("SET SESSION lock_wait_timeout = {}", u8::from(!has_waited));
        session.execute(&limit).await.map_err(read_fault)?;
        let result = hand_over(session, object, user, role).await;
        match result.map_err(|fault| fault.with_context(&object.to_string())) {
            Ok(()) => {}
            Err(fault) if fault.class == FailureClass::Unreachable => return Err(fault),
            Err(fault) => failures.push((object, fault)),
        }
    }
    let remaining = text::truncate::join_truncated(failures.iter().map(|(object, _)| object), MAX_LISTED);
    let faults = failures.into_iter().map(|(_, fault)| fault);
    let Some(fault) = faults.min_by_key(|fault| !fault.class.is_transient()) else { return Ok(()) };
    let message = format!(
        "{remaining} could not be handed over to `{role}`, and will not work. Recreate each with another definer or drop it, \
         and then run: DROP USER {user} ({})",
        fault.message
    );
    Err(Fault { message, ..fault })
}

/// Recreates a MariaDB object with `role`, which must be active, as its definer instead of the quoted account `user`.
/// The object keeps its collation, SQL mode and time zone, and a trigger keeps its position.
async fn hand_over(
    session: &mut MySqlSession,
    object: &DefinedObject,
    user: &str,
    role: &str,
) -> Result<(), Fault> {
    const NEXT_TRIGGER: &str = "SELECT next.TRIGGER_NAME FROM information_schema.TRIGGERS AS own JOIN information_schema.TRIGGERS AS next \
            USING (TRIGGER_SCHEMA, EVENT_OBJECT_TABLE, EVENT_MANIPULATION, ACTION_TIMING) \
        WHERE TRIGGER_SCHEMA = ? AND own.TRIGGER_NAME = ? AND next.ACTION_ORDER = own.ACTION_ORDER + 1";
    const TRIGGER_BODY: &str = "SELECT ACTION_STATEMENT FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA = ? AND TRIGGER_NAME = ?";
    let setup = format!("SET NAMES utf8mb4, sql_mode = ''; USE {}", quote_identifier(&object.database));
    session.execute(&setup).await.map_err(read_fault)?;
    let rows: Vec<Row> = session
        .query(&format!("SHOW CREATE {} {}", object.kind, object.quoted_name()))
        .await
        .map_err(read_fault)?;
    let column = |prefix: &str| {
        let row = rows.first()?;
        let index = row.columns_ref().iter().position(|column| column.name_str().starts_with(prefix))?;
        row.get_opt::<String, _>(index)?.ok()
    };
    let unreadable = || Fault::rejected("its definition cannot be read");
    let definition = column("Create ").or_else(|| column("SQL Original")).ok_or_else(unreadable)?;
    let mut statement = with_definer(&definition, user, role).ok_or_else(unreadable)?;
    if object.kind == "TRIGGER" {
        let key = (&object.database, &object.name);
        let next: Vec<String> = session.query_with_params(NEXT_TRIGGER, key).await.map_err(read_fault)?;
        let body: Vec<String> = session.query_with_params(TRIGGER_BODY, key).await.map_err(read_fault)?;
        if let (Some(next), Some(body)) = (next.first(), body.first()) {
            let (head, body) = split_trigger(&statement, body).ok_or_else(unreadable)?;
            statement = format!("{head} PRECEDES {} {body}", quote_identifier(next));
        }
    }
    let zone = column("time_zone").unwrap_or_else(|| "SYSTEM".to_owned());
    let settings = (statement, column("collation_connection"), column("sql_mode").unwrap_or_default(), zone);
    let prepare = "SET @definition = ?, collation_connection = ?, sql_mode = ?, time_zone = ?";
    session.query_with_params::<Row>(prepare, settings).await.map_err(read_fault)?;
    // The temporary user wrote the definition, so run it in a way that allows only one statement.
    session
        .execute("EXECUTE IMMEDIATE @definition")
        .await
        .map_err(|error| errors::classify_write_error(&error))
}

/// Splits a trigger's definition before its body. `listed_body` comes from `information_schema`, which alters some text,
/// such as an emoji. The body is then found by the keywords that precede it.
fn split_trigger<'a>(definition: &'a str, listed_body: &str) -> Option<(&'a str, &'a str)> {
    let body_len = if definition.ends_with(listed_body) {
        listed_body.len()
    } else {
        let text = definition.to_ascii_uppercase();
        let body = text.match_indices(char::is_whitespace).find_map(|(start, _)| {
            ["FOR", "EACH", "ROW"]
                .into_iter()
                .try_fold(&text[start..], |rest, word| rest.trim_start().strip_prefix(word))
        })?;
        body.len()
    };
    Some(definition.split_at(definition.len() - body_len))
}

/// The server quotes the definer with double quotes if the object was created with `ANSI_QUOTES`.
fn with_definer(definition: &str, user: &str, role: &str) -> Option<String> {
    let (options, rest) = definition.strip_prefix("CREATE ")?.split_once("DEFINER=")?;
    let rest = rest.strip_prefix(user).or_else(|| rest.strip_prefix(&user.replace('`', "\"")))?;
    Some(format!("CREATE OR REPLACE {options}DEFINER={}{}", quote_identifier(role), without_condition(rest)))
}

/// A trigger's definition keeps the `IF NOT EXISTS` of its author, which the server refuses after `OR REPLACE`.
fn without_condition(definition: &str) -> String {
    let rest = ["TRIGGER", "IF", "NOT", "EXISTS"].into_iter().try_fold(definition, |text, expected| {
        let (word, rest) = text.trim_start().split_once(char::is_whitespace)?;
        word.eq_ignore_ascii_case(expected).then_some(rest)
    });
    rest.map_or_else(|| definition.to_owned(), |rest| format!(" TRIGGER {rest}"))
}
