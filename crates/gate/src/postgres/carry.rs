//! Carries the state of a session from one upstream connection to another.

use std::collections::BTreeSet;

use super::{
    hints::prepare_of,
    relay::{Guard, Relay},
    upstream::{Row, Upstream, UpstreamError},
    wire::Name,
};

/// Statements that are prepared in one round trip. Their answers must fit into the socket's buffer.
const BATCH: usize = 100;

/// Rows of a kind, a name and a value. PostgreSQL lists no custom settings, so their names come from the caller's statements
/// (`$1`) and from the database's functions and row policies. It has no backslash, whose meaning a session can change.
const SURVEY: &str = "
    WITH code(text) AS (
        SELECT prosrc FROM pg_catalog.pg_proc WHERE oid >= 16384
        UNION ALL SELECT pg_catalog.pg_get_expr(polqual, polrelid) FROM pg_catalog.pg_policy
        UNION ALL SELECT pg_catalog.pg_get_expr(polwithcheck, polrelid) FROM pg_catalog.pg_policy
    ), listed AS (
        SELECT name, setting, source FROM pg_catalog.pg_settings
    ), custom(name) AS (
        SELECT pg_catalog.unnest(pg_catalog.string_to_array($1, ','))
        UNION SELECT (pg_catalog.regexp_matches(text,
            '(?:(?:current_setting|set_config)[[:space:]]*[(][[:space:]]*''|set[[:space:]]+)([[:alnum:]_]+[.][[:alnum:]_.]+)',
            'gi'))[1] FROM code
        EXCEPT SELECT name FROM listed
    )
    SELECT 'setting', name, setting FROM listed WHERE source = 'session'
        AND name NOT IN ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable')
    UNION ALL SELECT 'setting', name, value FROM custom, pg_catalog.current_setting(name, true) value WHERE value IS NOT NULL
    UNION ALL SELECT 'role', name, pg_catalog.current_setting(name) FROM (VALUES ('session_authorization'), ('role')) roles(name)
    UNION ALL SELECT 'listen', pg_catalog.quote_ident(name), '' FROM pg_catalog.pg_listening_channels() name
    UNION ALL SELECT 'sql', name, statement FROM pg_catalog.pg_prepared_statements WHERE from_sql
    UNION ALL SELECT 'protocol', name, '' FROM pg_catalog.pg_prepared_statements WHERE NOT from_sql
    UNION ALL SELECT 'stays', 'a held cursor', '' FROM pg_catalog.pg_cursors WHERE is_holdable
    UNION ALL SELECT 'stays', 'an advisory lock', '' FROM pg_catalog.pg_locks
        WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid()
    UNION ALL SELECT 'stays', 'a temporary table or other temporary object', '' WHERE pg_catalog.pg_my_temp_schema() <> 0
        AND EXISTS (SELECT FROM pg_catalog.pg_depend
            WHERE refclassid = 'pg_catalog.pg_namespace'::pg_catalog.regclass AND refobjid = pg_catalog.pg_my_temp_schema())";

const SET: &[u8] =
    b"SELECT pg_catalog.set_config($1, $2, false) WHERE pg_catalog.current_setting($1, true) IS DISTINCT FROM $2";

/// What a session has built up.
#[derive(Default)]
pub(super) struct State {
    /// In the order in which they are set.
    settings: Vec<(Vec<u8>, Vec<u8>)>,
    /// LISTEN and PREPARE.
    commands: Vec<Vec<u8>>,
    statements: Vec<Name>,
    pub listens: bool,
    /// What cannot be carried.
    pub obstacles: BTreeSet<String>,
}

impl State {
    /// Asks a connection that is between transactions, and is logged in as `username`.
    pub async fn of<G: Guard>(
        old: &mut Upstream,
        username: &str,
        relay: &Relay<G>,
    ) -> Result<Self, UpstreamError> {
        let custom = Vec::from_iter(relay.custom_settings.names.iter().map(Vec::as_slice)).join(&b',');
        old.peer.output.own_statement(SURVEY.as_bytes(), &[&custom]);
        Ok(Self::from_rows(old.sync().await?, username, relay))
    }

    fn from_rows<G: Guard>(rows: Vec<Row>, username: &str, relay: &Relay<G>) -> Self {
        let (mut state, mut roles, mut prepared) = (Self::default(), Vec::new(), BTreeSet::new());
        for [kind, name, value] in rows.into_iter().filter_map(|row| <[Vec<u8>; 3]>::try_from(row).ok()) {
            match kind.as_slice() {
                // The other values are in this encoding.
                b"setting" if name == b"client_encoding" => state.settings.insert(0, (name, value)),
                b"setting" => state.settings.push((name, value)),
                b"role" if value == b"none" || value == username.as_bytes() => {}
                b"role" => roles.push((name, value)),
                b"listen" => {
                    state.commands.push([b"LISTEN ", name.as_slice()].concat());
                    state.listens = true;
                }
                b"sql" => match prepare_of(&value, &name).filter(|text| relay.can_repeat(text)) {
                    Some(prepare) => state.commands.push(prepare.to_vec()),
                    None => state.stays("a PREPARE that cannot be repeated"),
                },
                b"protocol" => drop(prepared.insert(name)),
                _ => state.stays(&String::from_utf8_lossy(&name)),
            }
        }
        // `session_authorization` resets `role`, and both may take away the right to set the others.
        roles.sort_by(|one, other| other.cmp(one));
        state.settings.extend(roles);
        for (name, statement) in &relay.statements {
            if relay.has_doubtful_names && *name != Name::UNNAMED && !prepared.contains(name.as_bytes()) {
                continue;
            }
            if statement.parse.is_empty() || !relay.can_repeat(statement.text()) {
                state.stays("a prepared statement that cannot be repeated");
            }
            state.statements.push(*name);
        }
        if relay.custom_settings.is_incomplete {
            state.stays("more custom settings than the gate keeps");
        }
        state
    }

    fn stays(&mut self, obstacle: &str) {
        self.obstacles.insert(obstacle.to_owned());
    }

    /// Gives the statements that no longer fit the database, such as those of a dropped table.
    pub async fn restore<G: Guard>(
        &self,
        new: &mut Upstream,
        relay: &Relay<G>,
    ) -> Result<Vec<Name>, UpstreamError> {
        for settings in self.settings.chunks(BATCH) {
            settings.iter().for_each(|(name, value)| new.peer.output.own_statement(SET, &[name, value]));
            new.sync().await?;
        }
        for commands in self.commands.chunks(BATCH) {
            commands.iter().for_each(|command| new.peer.output.own_statement(command, &[]));
            new.sync().await?;
        }
        let mut missing = Vec::new();
        for names in self.statements.chunks(BATCH) {
            for name in names {
                new.peer.output.message(b'P', &[&relay.statements[name].parse]);
                new.peer.output.message(b'S', &[]);
            }
            for name in names {
                match new.answer().await {
                    Err(UpstreamError::Sql(error)) if !error.is_fatal => missing.push(*name),
                    answer => drop(answer?),
                }
            }
        }
        Ok(missing)
    }
}
