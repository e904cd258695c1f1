//! The names that a SQL text uses, before they are resolved against the catalog.

#![expect(clippy::wildcard_enum_match_arm, reason = "the grammar has over a thousand kinds of nodes")]

mod command;
mod expression;
mod query;

use std::collections::BTreeSet;

use crate::{lexer::Connection, shorten, tree::Node};

/// The schema of temporary tables, for every session.
pub const TEMPORARY: &str = "pg_temp";

#[derive(Debug, Default)]
pub struct Outline {
    pub kinds: BTreeSet<&'static str>,
    pub mentions: Vec<Mention>,
    pub scopes: Vec<Scope>,
    pub references: BTreeSet<Reference>,
    /// Column aliases that the text defines.
    pub labels: BTreeSet<String>,
    pub functions: BTreeSet<String>,
    /// In `(value).name`, the name is a field or a function.
    pub fields: BTreeSet<String>,
    pub opaque: Option<String>,
    /// Some of the text was not parsed, so what looks like a name may be a value.
    pub is_unparsed: bool,
}

/// One occurrence of a table name.
#[derive(Debug, Default)]
pub struct Mention {
    pub schema: Option<String>,
    pub name: String,
    pub existence: Existence,
    pub is_written: bool,
    /// Objects that depend on the table are changed too.
    pub cascades: bool,
    /// Every column is used.
    pub is_whole: bool,
    /// The number of leading columns that an alias list renames.
    pub renamed: usize,
    pub assigned: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Existence {
    #[default]
    Expected,
    /// The statement creates the table. If the name is unqualified, the gate does not know in which schema.
    Created,
}

/// The sources that a query's expressions can refer to, in addition to those of its parent scope.
#[derive(Debug, Default)]
pub struct Scope {
    pub parent: Option<usize>,
    pub sources: Vec<Source>,
}

/// An item of `FROM`, or the table that is written.
#[derive(Debug)]
pub struct Source {
    pub name: String,
    /// One mention for a table, and several for a join. None for a subquery or a function, which account for their own
    /// columns.
    pub mentions: std::ops::Range<usize>,
}

/// `source.column`, `column`, `source.*` or `*`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reference {
    pub scope: usize,
    pub source: Option<String>,
    pub column: Option<String>,
}

struct Walker {
    found: Outline,
    connection: Connection,
    /// The names of the `WITH` queries that shadow tables at this point.
    queries: Vec<String>,
}

impl Outline {
    /// Parses a stripped text. Needs a large stack.
    pub fn read(stripped: &str, connection: Connection) -> Self {
        let mut walker = Walker { found: Self::default(), connection, queries: Vec::new() };
        match shorten::statements(stripped) {
            Ok(statements) => {
                for tokens in statements {
                    match Node::parse(&tokens) {
                        Some(root) => walker.root(&root),
                        None => walker.give_up_parsing("the grammar of PostgreSQL 17 does not accept it"),
                    }
                }
            }
            Err(error) => walker.give_up_parsing(&error.to_string()),
        }
        walker.found
    }

    pub fn needs_catalog(&self) -> bool {
        !self.mentions.is_empty()
            || !self.fields.is_empty()
            || self.references.iter().any(|it| it.source.is_some())
    }

    /// Returns the table names, and the names that may be function calls of the form `value.name`.
    pub fn catalog_names(&self) -> BTreeSet<&str> {
        let qualified = self.references.iter().filter(|it| it.source.is_some());
        let functions = qualified.filter_map(|it| it.column.as_ref()).chain(&self.fields);
        self.mentions.iter().map(|it| &it.name).chain(functions).map(String::as_str).collect()
    }
}

impl Walker {
    fn give_up(&mut self, reason: &str) {
        self.found.opaque.get_or_insert_with(|| reason.to_owned());
    }

    fn give_up_parsing(&mut self, reason: &str) {
        self.found.is_unparsed = true;
        self.give_up(reason);
    }

    /// Marks the statement opaque, unless the relay tracks the connection and handles this case itself.
    fn give_up_if_unseen(&mut self, reason: &str) {
        if self.connection == Connection::Unseen {
            self.give_up(reason);
        }
    }

    fn kind(&mut self, kind: &'static str) {
        self.found.kinds.insert(kind);
    }

    fn scope(&mut self, parent: Option<usize>) -> usize {
        self.found.scopes.push(Scope { parent, sources: Vec::new() });
        self.found.scopes.len() - 1
    }

    /// Adds a table mention. The name may be qualified with a database.
    fn mention(&mut self, name: &[&str]) -> &mut Mention {
        let mut parts = name.iter().rev();
        let name = parts.next().copied().unwrap_or_default().to_owned();
        let schema =
            parts.next().map(|it| if it.starts_with("pg_temp_") { TEMPORARY } else { it }.to_owned());
        self.found.mentions.push(Mention { schema, name, ..Mention::default() });
        self.found.mentions.last_mut().expect("one was just added")
    }

    /// Makes the mentions from index `first` onward available in `scope` under `name`.
    fn source(&mut self, scope: usize, name: &str, first: usize) {
        let source = Source { name: name.to_owned(), mentions: first..self.found.mentions.len() };
        self.found.scopes[scope].sources.push(source);
    }

    fn refer(&mut self, scope: usize, source: Option<&str>, column: Option<&str>) {
        let (source, column) = (source.map(str::to_owned), column.map(str::to_owned));
        self.found.references.insert(Reference { scope, source, column });
    }

    fn since(&mut self, first: usize) -> impl Iterator<Item = &mut Mention> {
        self.found.mentions[first..].iter_mut()
    }
}
