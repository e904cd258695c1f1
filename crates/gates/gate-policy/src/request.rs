//! Callers and their requests, as policies and records see them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

/// The authenticated caller of a session. It never changes during the session. Fields that do not apply are empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub identity: String,
    /// For a caller with a fixed password, the name of the listener.
    pub task: String,
    /// For a subtask of a declared task, the name of the declared task. Policies see it in place of `task`, and `step`
    /// refers to it.
    pub root_task: Option<String>,
    pub step: String,
    pub on_behalf_of: String,
    /// How the caller authenticated: `password` for a fixed password, otherwise the kind that the cluster reports.
    pub proof: String,
    pub address: IpAddr,
    /// The name of the gate's consumer.
    pub gate: String,
    pub listener: String,
    /// The target of the login, or the listener's name if there is no login.
    pub target: String,
    pub provider: String,
    pub role: String,
    pub lease: String,
}

#[derive(Clone, Copy, Debug)]
pub enum GateRequest<'a> {
    /// One SQL text, which may contain any number of statements.
    Query(&'a Arc<AnalyzedStatement>, QueryDatabase<'a>),
    /// The path is normalised, and the upstream gets that same path.
    Http { method: &'a str, path: &'a str },
    /// `method` is the MCP method, such as `tools/call`, and `name` is the tool, prompt or URI. `arguments` is keyed by
    /// path, such as `filter.country`. `sql` holds the parsed SQL arguments, which run in the target's `database`.
    Mcp {
        method: &'a str,
        name: &'a str,
        arguments: &'a BTreeMap<String, String>,
        sql: &'a [Arc<AnalyzedStatement>],
        database: &'a str,
    },
}

/// The database in which a statement runs.
#[derive(Clone, Copy, Debug)]
pub struct QueryDatabase<'a> {
    pub name: &'a str,
    /// Whether this is the login's database: the credential's own database if it has one, otherwise the target's.
    pub is_default: bool,
}

/// How thoroughly an SQL text is analyzed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SqlDepth {
    /// Only its literals are removed, which is enough for records.
    Stripped,
    /// It is parsed, but its names are not looked up. That is enough to tell whether it is opaque.
    Parsed,
    /// Its names are looked up in the catalog.
    #[default]
    Resolved,
}

/// The result of analyzing an SQL text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AnalyzedStatement {
    /// A cache key that is unique within this process.
    pub id: u64,
    pub depth: SqlDepth,
    /// The SQL without literals and comments. Ends with `…` if it was truncated because it is long or does not parse.
    pub text: Arc<str>,
    /// The kinds of all statements in the text, including nested ones: `select`, `insert`, `update`, `delete`, `merge`,
    /// `copy`, `truncate`, `explain`, `ddl`, `grant`, `maintenance`, `transaction`, `session`, `code`.
    pub kinds: BTreeSet<&'static str>,
    /// All referenced tables, as `schema.table`. `writes` is the subset that is modified.
    pub tables: BTreeSet<String>,
    pub writes: BTreeSet<String>,
    /// Referenced columns, as `schema.table.column`. A `*` or a whole-row reference adds every column and also
    /// `schema.table.*`.
    pub columns: BTreeSet<String>,
    /// Function names, without their schemas.
    pub functions: BTreeSet<String>,
    /// Why the sets above may be incomplete: the text runs or defines code, or the parser rejects it.
    pub opaque: Option<String>,
}

impl AnalyzedStatement {
    /// Whether the text may not have parsed. Its names may then be values, so keep them out of records and refusals.
    #[must_use]
    pub fn may_be_unparsed(&self) -> bool {
        self.opaque.is_some() && self.text.ends_with('…')
    }
}
