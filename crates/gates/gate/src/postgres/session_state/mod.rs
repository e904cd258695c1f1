//! Transfers a session's state from one upstream connection to another.

mod statements;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use self::statements::{CapturedStatements, PLACEHOLDER_SQL, SET_LOCK_TIMEOUT_SQL, StatementSource};
use super::{
    hints::{find_prepare, query_of_prepare},
    relay::{PreparedStatement, ProtocolRelay, RelayGuard},
    upstream::{ResultRow, UpstreamConnection, UpstreamError},
    wire::{OWN_NAME, PreparedName},
};

/// Statements per round trip. Their responses must fit into the socket buffer.
const STATEMENTS_PER_BATCH: usize = 100;

/// Returns the session's state as rows of kind, name and value. The defaults of the role and the database may have
/// changed since the session began, so they are treated as session settings. A row of kind `stays` prevents a move. The
/// query contains no backslash, because a session can change its meaning.
const SESSION_STATE_SQL: &str = "
    SELECT CASE WHEN source IN ('session', 'global', 'database', 'user', 'database user')
            OR name IN ('search_path', 'client_encoding', 'standard_conforming_strings', 'TimeZone', 'DateStyle',
                'IntervalStyle', 'bytea_output', 'default_transaction_isolation') THEN 'setting' ELSE 'inherited' END,
        name, pg_catalog.current_setting(name) FROM pg_catalog.pg_settings WHERE (source = 'session' OR context = 'user')
        AND name NOT IN ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable')
    UNION ALL SELECT 'role', name, pg_catalog.current_setting(name) FROM (VALUES ('session_authorization'), ('role')) roles(name)
    UNION ALL SELECT 'listen', pg_catalog.quote_ident(name), '' FROM pg_catalog.pg_listening_channels() name
    UNION ALL SELECT 'sql', name, statement FROM pg_catalog.pg_prepared_statements WHERE from_sql
    UNION ALL SELECT 'types', name, pg_catalog.array_to_string(parameter_types, ', ')
        FROM pg_catalog.pg_prepared_statements WHERE from_sql
    UNION ALL SELECT CASE WHEN statement = $1 THEN 'placeholder' ELSE 'protocol' END, name, ''
        FROM pg_catalog.pg_prepared_statements WHERE NOT from_sql
    UNION ALL SELECT 'stays', 'a held cursor', '' FROM pg_catalog.pg_cursors WHERE is_holdable
    UNION ALL SELECT 'stays', 'an advisory lock', '' FROM pg_catalog.pg_locks
        WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid()
    UNION ALL SELECT 'stays', 'a temporary table or other temporary object', '' WHERE pg_catalog.pg_my_temp_schema() <> 0
        AND EXISTS (SELECT FROM pg_catalog.pg_depend
            WHERE refclassid = 'pg_catalog.pg_namespace'::pg_catalog.regclass AND refobjid = pg_catalog.pg_my_temp_schema())";

/// Returns custom settings, in the same row format. PostgreSQL does not list them, so their names come from the
/// caller's statements (`$1`) and from the database's functions and row policies. Reading a row policy waits for a lock
/// on its table.
const CUSTOM_SETTINGS_SQL: &str = "
    WITH code(text) AS (
        SELECT prosrc FROM pg_catalog.pg_proc WHERE oid >= 16384
        UNION ALL SELECT pg_catalog.pg_get_expr(polqual, polrelid) FROM pg_catalog.pg_policy
        UNION ALL SELECT pg_catalog.pg_get_expr(polwithcheck, polrelid) FROM pg_catalog.pg_policy
    ), custom(name) AS (
        SELECT pg_catalog.unnest(pg_catalog.string_to_array($1, ','))
        UNION SELECT (pg_catalog.regexp_matches(text,
            '(?:(?:current_setting|set_config)[[:space:]]*[(][[:space:]]*''|set[[:space:]]+)([[:alnum:]_]+[.][[:alnum:]_.]+)',
            'gi'))[1] FROM code
        EXCEPT SELECT name FROM pg_catalog.pg_settings
    )
    SELECT 'setting', name, value FROM custom, pg_catalog.current_setting(name, true) value WHERE value IS NOT NULL";

/// Returns a row if the session has no role although it began with one. A null value resets the setting, here only
/// until the end of the batch.
const LEFT_ROLE_SQL: &[u8] = b"SELECT 'left', 'role', 'none' WHERE CASE
    WHEN pg_catalog.current_setting('role') IN ('none', session_user::pg_catalog.text)
    THEN pg_catalog.set_config('role', NULL, true) NOT IN ('none', session_user::pg_catalog.text) END";

/// Lists the settings that have a default on the role or the database.
const ROLE_DEFAULTS_SQL: &[u8] =
    b"SELECT name FROM pg_catalog.pg_settings WHERE source IN ('global', 'database', 'user', 'database user')";

const SET_CONFIG_SQL: &[u8] =
    b"SELECT pg_catalog.set_config($1, $2, false) WHERE pg_catalog.current_setting($1, true) IS DISTINCT FROM $2";

/// The state that a session has accumulated.
#[derive(Default)]
pub(super) struct SessionSnapshot {
    /// Names and values, in the order in which they must be set.
    settings: Vec<(Vec<u8>, Vec<u8>)>,
    /// The other settings that a caller may change. They are set only where the role or the database has gained a
    /// default.
    inherited: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The `LISTEN` channels, as quoted identifiers.
    channels: Vec<Vec<u8>>,
    statements: CapturedStatements,
    /// Descriptions of state that cannot be transferred, and so prevents a move.
    pub blockers: BTreeSet<String>,
}

impl SessionSnapshot {
    /// Reads the state from a connection that is between transactions and logged in as `username`.
    pub async fn capture<G: RelayGuard>(
        old_upstream: &mut UpstreamConnection,
        username: &str,
        relay: &ProtocolRelay<G>,
    ) -> Result<Self, UpstreamError> {
        let custom = Vec::from_iter(relay.custom_settings.names.iter().map(Vec::as_slice)).join(&b',');
        old_upstream.peer.output.put_own_statement(SESSION_STATE_SQL.as_bytes(), &[PLACEHOLDER_SQL]);
        // Set this after the state query, which would otherwise mistake the timeout for the caller's own setting.
        old_upstream.peer.output.put_own_statement(SET_LOCK_TIMEOUT_SQL, &[]);
        old_upstream.peer.output.put_own_statement(CUSTOM_SETTINGS_SQL.as_bytes(), &[&custom]);
        // This comes last, because it changes the role for the rest of the batch.
        old_upstream.peer.output.put_own_statement(LEFT_ROLE_SQL, &[]);
        let mut snapshot = Self::from_rows(old_upstream.sync().await?, username, relay);
        if snapshot.blockers.is_empty() && !snapshot.statements.describe(old_upstream).await? {
            snapshot.add_blocker("a PREPARE that no longer matches the schema");
        }
        Ok(snapshot)
    }

    pub const fn is_listening(&self) -> bool {
        !self.channels.is_empty()
    }

    /// Applies the state to a new upstream, and returns the caller's prepared statements as they exist there.
    pub async fn restore(
        &self,
        new: &mut UpstreamConnection,
    ) -> Result<Vec<(PreparedName, PreparedStatement)>, UpstreamError> {
        new.peer.output.put_own_statement(ROLE_DEFAULTS_SQL, &[]);
        let defaults = new.sync().await?;
        let mut all_settings: Vec<[&[u8]; 2]> = Vec::new();
        all_settings.extend(self.settings.iter().map(|(name, value)| [name.as_slice(), value.as_slice()]));
        for name in defaults.iter().flatten() {
            all_settings.extend(self.inherited.get(name).map(|value| [name.as_slice(), value.as_slice()]));
        }
        for settings in all_settings.chunks(STATEMENTS_PER_BATCH) {
            settings.iter().for_each(|setting| new.peer.output.put_own_statement(SET_CONFIG_SQL, setting));
            new.sync().await?;
        }
        for channels in self.channels.chunks(STATEMENTS_PER_BATCH) {
            channels
                .iter()
                .for_each(|name| new.peer.output.put_own_statement(&[b"LISTEN ", &name[..]].concat(), &[]));
            new.sync().await?;
        }
        self.statements.restore(new).await
    }

    fn from_rows<G: RelayGuard>(rows: Vec<ResultRow>, username: &str, relay: &ProtocolRelay<G>) -> Self {
        let (mut snapshot, mut roles, mut listed) =
            (Self::default(), Vec::new(), ListedStatements::default());
        for [kind, name, value] in rows.into_iter().filter_map(|row| <[Vec<u8>; 3]>::try_from(row).ok()) {
            match kind.as_slice() {
                // Set this first, because the other values are in this encoding.
                b"setting" if name == b"client_encoding" => snapshot.settings.insert(0, (name, value)),
                b"setting" => snapshot.settings.push((name, value)),
                b"inherited" => drop(snapshot.inherited.insert(name, value)),
                b"role" if value == b"none" || value == username.as_bytes() => {}
                b"role" | b"left" => roles.push((name, value)),
                b"listen" => snapshot.channels.push(name),
                b"sql" => listed.sql.entry(name).or_default().0 = value,
                b"types" => listed.sql.entry(name).or_default().1 = value,
                b"protocol" if name == OWN_NAME => {}
                b"protocol" | b"placeholder" => drop(listed.protocol.insert(name, kind == b"placeholder")),
                _ => snapshot.add_blocker(&String::from_utf8_lossy(&name)),
            }
        }
        // Set `session_authorization` first, because it resets `role`. Both come last, because they may remove the
        // privilege to change other settings.
        roles.sort_by(|one, other| other.cmp(one));
        snapshot.settings.extend(roles);
        snapshot.add_statements(listed, relay);
        if relay.custom_settings.is_incomplete {
            snapshot.add_blocker("custom settings that the gate cannot track");
        }
        snapshot
    }

    fn add_statements<G: RelayGuard>(&mut self, mut listed: ListedStatements, relay: &ProtocolRelay<G>) {
        for (name, (source, types)) in &listed.sql {
            let prepare = find_prepare(source, name).filter(|text| relay.can_repeat_sql(text));
            let Some(query) = prepare.and_then(query_of_prepare) else {
                self.add_blocker("a PREPARE that cannot be repeated");
                continue;
            };
            let types = if types.is_empty() { Vec::new() } else { [b"(", &types[..], b")"].concat() };
            let prepare = [b"PREPARE \"", &name[..], b"\"", &types, b" AS ", query].concat();
            self.statements.add(PreparedName::new(name), StatementSource::Sql(prepare));
        }
        for (name, prepared) in relay.prepared_statements() {
            let is_gone = listed.protocol.remove(name.as_bytes()).is_none() && relay.has_untracked_names;
            if !name.is_unnamed() && (is_gone || listed.sql.contains_key(name.as_bytes())) {
                continue;
            }
            if !relay.can_move(prepared) {
                self.add_blocker("a prepared statement that cannot be repeated");
            }
            self.statements.add(*name, StatementSource::Parse(Arc::clone(prepared)));
        }
        // What remains exists at the upstream, but the relay does not track it.
        for (name, is_placeholder) in listed.protocol {
            if is_placeholder {
                self.statements.add(PreparedName::new(&name), StatementSource::Outdated);
            } else if relay.has_untracked_names {
                self.add_blocker("more prepared statements than the gate keeps");
            }
        }
    }

    fn add_blocker(&mut self, blocker: &str) {
        self.blockers.insert(blocker.to_owned());
    }
}

/// The rows of `pg_prepared_statements`, by name.
#[derive(Default)]
struct ListedStatements {
    /// Statements from SQL `PREPARE`: the source text and the parameter types.
    sql: BTreeMap<Vec<u8>, (Vec<u8>, Vec<u8>)>,
    /// Statements from the extended protocol, and whether each is a placeholder.
    protocol: BTreeMap<Vec<u8>, bool>,
}
