//! Who asks for what, as policies and records see it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

/// Fixed for as long as a session lasts. Texts are empty where they do not apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub identity: String,
    /// For a caller with a fixed password, the name of the listener.
    pub task: String,
    /// For a subtask of a declared task, the name of that task. Policies see it in place of `task`, and `step` is its step.
    pub root_task: Option<String>,
    pub step: String,
    pub on_behalf_of: String,
    /// `password` for a fixed one; otherwise as the cluster says.
    pub proof: String,
    pub address: IpAddr,
    /// The gate's consumer.
    pub gate: String,
    pub listener: String,
    /// That of the login; without one, the listener's name.
    pub target: String,
    pub provider: String,
    pub role: String,
    pub lease: String,
}

#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// One text, of any number of statements.
    Query(&'a Arc<Statement>, Database<'a>),
    /// The path is normalised, and the upstream gets that same path.
    Http { method: &'a str, path: &'a str },
    /// `method` is that of MCP, such as `tools/call`; `name` is the tool, the prompt or the URI. Arguments are by their paths, such
    /// as `filter.country`. `sql` is what those of them say that hold SQL, which runs in the target's `database`.
    Mcp {
        method: &'a str,
        name: &'a str,
        arguments: &'a BTreeMap<String, String>,
        sql: &'a [Arc<Statement>],
        database: &'a str,
    },
}

/// Where SQL runs.
#[derive(Clone, Copy, Debug)]
pub struct Database<'a> {
    pub name: &'a str,
    /// Whether it is the one that the login names: the credential's own database, or else the target's.
    pub is_default: bool,
}

/// How closely a text of SQL is read.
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

/// What a text of SQL does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Statement {
    /// Unique in this process, for caches.
    pub id: u64,
    pub depth: SqlDepth,
    /// Without literals and comments. It ends with `…` if it is truncated, because it is long or does not parse.
    pub text: Arc<str>,
    /// Of every statement in it, also nested ones: `select`, `insert`, `update`, `delete`, `merge`, `copy`, `truncate`, `explain`,
    /// `ddl`, `grant`, `maintenance`, `transaction`, `session`, `code`.
    pub kinds: BTreeSet<&'static str>,
    /// All that it names, as `schema.table`, and those of them that it changes.
    pub tables: BTreeSet<String>,
    pub writes: BTreeSet<String>,
    /// As `schema.table.column`. A star or a whole row is every column, and `schema.table.*` too.
    pub columns: BTreeSet<String>,
    /// Without their schemas.
    pub functions: BTreeSet<String>,
    /// Why the sets may lack something: it runs or defines code, or the grammar does not take it.
    pub opaque: Option<String>,
}

impl Statement {
    /// Whether the text may not have parsed. Its names may then be values, so keep them out of records and refusals.
    #[must_use]
    pub fn may_be_unparsed(&self) -> bool {
        self.opaque.is_some() && self.text.ends_with('…')
    }
}
