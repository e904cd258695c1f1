//! How closely a session's SQL has to be read, and how it is recorded.

use std::sync::Arc;

use super::Session;
use crate::{SqlDepth, Statement, record::Call, sql};

impl Session {
    /// Whether a policy, or the built-in rule for `execute`, could refuse some SQL of this caller. If not, use
    /// [`sql::Reader::read_without_catalog`]. The result is cached, and changes only with [`Self::rules_changed`].
    #[must_use]
    pub fn needs_sql_verdict(&self) -> bool {
        self.sql_depth() > SqlDepth::Stripped
    }

    /// Whether a verdict depends on the tables behind the names. If not, [`sql::Reader::parse`] is enough.
    #[must_use]
    pub fn needs_sql_catalog(&self) -> bool {
        self.sql_depth() == SqlDepth::Resolved
    }

    /// False for a statement that was read under earlier rules, and less closely than the current rules need. [`Self::judge`]
    /// refuses such a statement, so read its original text again. `Statement::text` will not do, because it may be truncated.
    #[must_use]
    pub fn can_judge(&self, statement: &Statement) -> bool {
        statement.depth >= self.sql_depth()
    }

    /// Whether the listener's credential names this database now. None for a lease, and if the cluster does not say.
    #[must_use]
    pub fn is_default_database(&self, database: &str) -> Option<bool> {
        let (name, standing) = (self.0.admitted.listener.credential()?, self.0.gate.standing.borrow());
        let credential = standing.as_ref()?.credentials.iter().find(|it| it.name == name)?;
        credential.connection.get("dbname").map(|default| default == database)
    }

    /// Records a call of the PostgreSQL protocol, whose `what` is the text of a [`Statement`].
    pub fn record_sql(&self, database: &Arc<str>, mut call: Call) {
        // With a verdict the gate's own parser has seen the text, and has truncated it if necessary.
        if call.is_syntax_error() || !call.was_parsed_upstream() && !self.needs_sql_verdict() {
            call.what = sql::before_first_value(&call.what);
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
