//! Determines how deeply a session's SQL must be analyzed, and records SQL calls.

use std::sync::Arc;

use gate_policy::{SqlDepth, Statement};
use gate_records::Call;

use crate::Session;

impl Session {
    /// Whether a policy, or the built-in rule for `execute`, could refuse some SQL of this caller. If not, use
    /// [`gate_sql::Reader::read_without_catalog`]. The result is cached, and changes only with [`Self::rules_changed`].
    #[must_use]
    pub fn needs_sql_verdict(&self) -> bool {
        self.sql_depth() > SqlDepth::Stripped
    }

    /// Whether a verdict depends on the tables behind the names. If not, [`gate_sql::Reader::parse`] is enough.
    #[must_use]
    pub fn needs_sql_catalog(&self) -> bool {
        self.sql_depth() == SqlDepth::Resolved
    }

    /// Returns false for a statement that was analyzed under earlier rules, less deeply than the current rules require.
    /// [`Self::judge`] refuses such a statement, so analyze its original text again. Do not use `Statement::text`,
    /// which may be truncated.
    #[must_use]
    pub fn can_judge(&self, statement: &Statement) -> bool {
        statement.depth >= self.sql_depth()
    }

    /// Whether the listener's credential currently names this database. `None` for a lease, or if the cluster reports
    /// no database.
    #[must_use]
    pub fn is_default_database(&self, database: &str) -> Option<bool> {
        let (name, standing) = (self.0.admitted.listener.credential()?, self.0.gate.standing.borrow());
        let credential = standing.as_ref()?.credentials.iter().find(|it| it.name == name)?;
        credential.connection.get("dbname").map(|default| default == database)
    }

    /// Records a call of the PostgreSQL protocol, whose `what` is the text of a [`Statement`].
    pub fn record_sql(&self, database: &Arc<str>, mut call: Call) {
        // If a verdict was needed, the gate's own parser has already truncated the text where necessary.
        if call.is_syntax_error() || !call.was_parsed_upstream() && !self.needs_sql_verdict() {
            call.what = gate_sql::before_first_value(&call.what);
        }
        self.record_in(Some(Arc::clone(database)), call);
    }

    /// Records a call with the database in which its SQL runs, if it has any.
    pub fn record_in(&self, database: Option<Arc<str>>, call: Call) {
        self.0.gate.recorder.record_in(self.caller(), database, call);
    }

    fn sql_depth(&self) -> SqlDepth {
        self.0.gate.rules().sql_depth(self.id(), self.caller())
    }
}
