//! Finds the tables in the text of a statement. The parser knows little grammar: it treats every name that it cannot
//! classify as a possible table, so a mistake reduces certainty but never hides a table.

use std::collections::BTreeSet;

use model::usage::Action;

use crate::tokens::{Token, split};

/// First keywords of statements that access no table.
const HARMLESS: [&str; 18] = [
    "abort",
    "begin",
    "close",
    "commit",
    "deallocate",
    "discard",
    "end",
    "fetch",
    "listen",
    "move",
    "notify",
    "release",
    "reset",
    "rollback",
    "savepoint",
    "set",
    "show",
    "start",
];
/// First keywords of statements that name all the tables they access.
const READABLE: [&str; 11] = [
    "copy", "declare", "delete", "insert", "merge", "prepare", "select", "table", "update", "values", "with",
];
/// Keywords that end a list of tables.
const CLAUSES: [&str; 16] = [
    "conflict",
    "except",
    "fetch",
    "for",
    "group",
    "having",
    "intersect",
    "limit",
    "offset",
    "order",
    "returning",
    "set",
    "union",
    "when",
    "where",
    "window",
];
/// Other keywords that may follow a table name and are not an alias.
const NO_ALIASES: [&str; 18] = [
    "cross",
    "default",
    "from",
    "full",
    "inner",
    "join",
    "left",
    "natural",
    "on",
    "overriding",
    "right",
    "select",
    "table",
    "tablesample",
    "to",
    "using",
    "values",
    "with",
];

#[derive(Debug, Default)]
pub struct Statement {
    pub mentions: BTreeSet<Mention>,
    /// Names that may be function calls, without their schemas.
    pub functions: BTreeSet<String>,
    /// Whether the statement may access tables that it does not name.
    pub is_opaque: bool,
    /// Whether the statement gives a table an alias.
    pub has_alias: bool,
    /// Whether the statement rolls back a transaction, or to a savepoint.
    pub is_rollback: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mention {
    pub schema: Option<String>,
    pub table: String,
    pub action: Action,
    pub certainty: Certainty,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Certainty {
    /// The name is in a position where only a table can be.
    Named,
    /// A write also reads its table, through `WHERE` or `RETURNING`.
    Implied,
    Possible,
}

/// The operation that a statement performs on a table.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Read,
    Insert,
    Update,
    Delete,
    Merge,
}

/// Parser state within one pair of brackets.
#[derive(Default)]
struct Level {
    is_query: bool,
    is_in_list: bool,
    written: Option<(Mention, Purpose)>,
}

#[derive(Default)]
struct Reader<'a> {
    tokens: &'a [Token],
    at: usize,
    level: Level,
    outer: Vec<Level>,
    /// Set if the next name is a table.
    expected: Option<Purpose>,
    /// Names that may be common table expressions (`WITH`).
    queries: BTreeSet<String>,
    /// Whether the statement locks rows, which needs a write privilege, or writes in a way that is not understood.
    may_write: bool,
    found: Statement,
}

impl Statement {
    pub fn read(text: &str) -> Self {
        split(text).map_or_else(Self::opaque, |tokens| Self::from_tokens(&tokens))
    }

    /// Parses a request as a gate records it: any number of statements, with `$?` in place of each number.
    pub fn read_recorded(text: &str) -> Vec<Self> {
        let Some(tokens) = split(&text.replace("$?", "$0")) else { return vec![Self::opaque()] };
        let statements = tokens.split(|token| *token == Token::Mark(';'));
        statements.filter(|tokens| !tokens.is_empty()).map(Self::from_tokens).collect()
    }

    fn from_tokens(tokens: &[Token]) -> Self {
        match tokens.iter().find(|token| **token != Token::Mark('(')) {
            Some(Token::Word(first)) if HARMLESS.contains(&first.as_str()) => {
                Self { is_rollback: matches!(first.as_str(), "rollback" | "abort"), ..Self::default() }
            }
            Some(Token::Word(first)) if READABLE.contains(&first.as_str()) => {
                Reader { tokens, ..Reader::default() }.read()
            }
            Some(_) | None => Self::opaque(),
        }
    }

    fn opaque() -> Self {
        Self { is_opaque: true, ..Self::default() }
    }
}

impl<'a> Reader<'a> {
    fn read(mut self) -> Statement {
        while let Some(token) = self.tokens.get(self.at) {
            match token {
                Token::Word(word) if self.follow_key_word(word) => {
                    // Most keywords are also valid names.
                    self.mention(None, word, Action::Read, Certainty::Possible);
                }
                Token::Word(_) | Token::Quoted(_) => self.follow_name(),
                Token::Mark('(' | '[') => self.outer.push(std::mem::take(&mut self.level)),
                Token::Mark(')' | ']') => self.level = self.outer.pop().unwrap_or_default(),
                Token::Mark(',') if self.level.is_in_list => self.expected = Some(Purpose::Read),
                Token::Mark(_) | Token::Literal => self.expected = None,
            }
            self.at += 1;
        }
        for mut mention in std::mem::take(&mut self.found.mentions) {
            if mention.schema.is_none()
                && mention.action == Action::Read
                && self.queries.contains(&mention.table)
            {
                mention.certainty = Certainty::Possible;
            }
            if self.may_write {
                self.mention(mention.schema.as_deref(), &mention.table, Action::Write, Certainty::Possible);
            }
            self.found.mentions.insert(mention);
        }
        self.found
    }

    /// Updates the state for a keyword. Returns `false` if `word` has no bearing on tables in this position.
    fn follow_key_word(&mut self, word: &str) -> bool {
        let (before, after) = (self.word(self.at.wrapping_sub(1)), self.word(self.at + 1));
        let begins =
            self.at == 0 || before == "as" || ['(', ')'].iter().any(|it| self.is_mark(self.at - 1, *it));
        let is_merging = matches!(self.level.written, Some((_, Purpose::Merge)));
        match word {
            _ if self.is_mark(self.at + 1, '.') => return false,
            "select" | "values" | "with" => {
                (self.level.is_query, self.level.is_in_list, self.expected) = (true, false, None);
            }
            "insert" if after == "into" => self.expected = Some(Purpose::Insert),
            "merge" if after == "into" => self.expected = Some(Purpose::Merge),
            "delete" if after == "from" && begins => self.expected = Some(Purpose::Delete),
            "update" if begins && !self.is_mark(self.at + 1, '(') => self.expected = Some(Purpose::Update),
            "update" | "delete" => self.may_write |= !matches!(before, "do" | "then"),
            "share" if matches!(before, "for" | "key") => self.may_write = true,
            "copy" if self.at == 0 && !self.is_mark(1, '(') => self.expected = Some(self.purpose_of_copy()),
            "into" | "only" | "lateral" | "from" | "binary" if self.expected.is_some() => {}
            "rows" if after == "from" => self.expected = None,
            "from" if self.level.is_query && before != "distinct" && before != "rows" => self.begin_list(),
            "using" if self.level.written.is_some() && self.level.is_query && !self.level.is_in_list => {
                self.begin_list()
            }
            "join" | "table" if before != "as" || word == "table" => self.expected = Some(Purpose::Read),
            // `CASE … WHEN` may appear in a join condition.
            "when" if !is_merging => {}
            _ if CLAUSES.contains(&word) && self.expected.is_none() => self.end_list(word, after),
            _ => return false,
        }
        true
    }

    fn begin_list(&mut self) {
        (self.level.is_in_list, self.expected) = (true, Some(Purpose::Read));
    }

    fn end_list(&mut self, clause: &str, after: &str) {
        self.level.is_in_list = false;
        let Some((table, purpose)) = &self.level.written else { return };
        let reads = match clause {
            "returning" => true,
            "where" => *purpose != Purpose::Insert,
            "conflict" => after != "do",
            _ => false,
        };
        if reads {
            self.found.mentions.insert(Mention {
                action: Action::Read,
                certainty: Certainty::Implied,
                ..table.clone()
            });
        }
    }

    /// `COPY table TO` reads, and `COPY table FROM` writes.
    fn purpose_of_copy(&self) -> Purpose {
        let direction =
            (0..self.tokens.len()).map(|at| self.word(at)).find(|it| matches!(*it, "to" | "from"));
        if direction == Some("to") { Purpose::Read } else { Purpose::Insert }
    }

    /// Reads a name with all its dotted parts.
    fn follow_name(&mut self) {
        let tokens = self.tokens;
        let name = |at: usize| tokens.get(at).and_then(Token::name);
        let is_field = self.is_mark(self.at.wrapping_sub(1), '.');
        let (mut parts, mut end): (Vec<&'a str>, usize) = (name(self.at).into_iter().collect(), self.at);
        while let Some(part) = name(end + 2).filter(|_| self.is_mark(end + 1, '.')) {
            parts.push(part);
            end += 2;
        }
        self.at = end;
        let Some((&last, qualifiers)) = parts.split_last() else { return };
        let schema = qualifiers.last().copied();
        let has_brackets = self.is_mark(end + 1, '(');
        let is_copied = self.word(0) == "copy" && self.outer.is_empty();
        match self.expected.take() {
            Some(Purpose::Read) if !has_brackets || is_copied => {
                self.mention(schema, last, Action::Read, Certainty::Named);
                self.note_alias();
            }
            Some(Purpose::Read) | None => {
                // `row.function` is a call too.
                if has_brackets || is_field || schema.is_some() {
                    self.found.functions.insert(last.to_owned());
                }
                let is_query =
                    self.is_mark(end + 2, '(') || matches!(self.word(end + 2), "not" | "materialized");
                if has_brackets || (self.word(end + 1) == "as" && is_query) {
                    self.queries.insert(last.to_owned());
                }
                self.mention(schema, last, Action::Read, Certainty::Possible);
            }
            Some(purpose) => {
                let table = self.mention(schema, last, Action::Write, Certainty::Named);
                if purpose == Purpose::Merge {
                    self.mention(schema, last, Action::Read, Certainty::Implied);
                } else if purpose == Purpose::Update {
                    // `SET n = n + 1` reads as well.
                    self.mention(schema, last, Action::Read, Certainty::Possible);
                }
                self.level.is_query = purpose != Purpose::Insert;
                self.level.written = Some((table, purpose));
                self.note_alias();
            }
        }
    }

    fn note_alias(&mut self) {
        let word = self.word(self.at + 1);
        let is_name = self.tokens.get(self.at + 1).is_some_and(|next| next.name().is_some());
        self.found.has_alias |= is_name && !CLAUSES.contains(&word) && !NO_ALIASES.contains(&word);
    }

    fn mention(
        &mut self,
        schema: Option<&str>,
        table: &str,
        action: Action,
        certainty: Certainty,
    ) -> Mention {
        let mention =
            Mention { schema: schema.map(str::to_owned), table: table.to_owned(), action, certainty };
        self.found.mentions.insert(mention.clone());
        mention
    }

    /// Returns the word at this position, or an empty string if the token is not a word.
    fn word(&self, at: usize) -> &'a str {
        if let Some(Token::Word(word)) = self.tokens.get(at) { word } else { "" }
    }

    fn is_mark(&self, at: usize, mark: char) -> bool {
        self.tokens.get(at) == Some(&Token::Mark(mark))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Statements, and the rights that they certainly use.
    const CASES: [(&str, &str); 22] = [
        (
            "SELECT a, b FROM Shop.Orders o, ONLY items JOIN \"A\"\"b\".\"c.d\" USING (id)",
            "read A\"b.c.d, read items, read shop.orders",
        ),
        ("select extract(year from born), a is distinct from b from db.s.t order by a, b", "read s.t"),
        (
            "SELECT * FROM (a JOIN b ON CASE WHEN x THEN y END), c, LATERAL (SELECT x, y FROM d) e",
            "read a, read b, read c, read d",
        ),
        ("SELECT * FROM unnest(ARRAY[a, b]) x, (VALUES ($1), ($2)) y, ROWS FROM (f(z)) w", ""),
        (
            "SELECT 'FROM a', E'\\' FROM b', $x$ FROM c $x$ /* /* FROM d */ FROM e */ -- FROM f\n FROM g",
            "read g",
        ),
        ("WITH a AS (TABLE s.a), b (x) AS (SELECT $1) SELECT * FROM a, b", "read s.a"),
        ("INSERT INTO r.d (a, b) SELECT a, b FROM s.o WHERE a > $1", "read s.o, write r.d"),
        ("INSERT INTO t VALUES ($1) ON CONFLICT DO NOTHING", "write t"),
        (
            "INSERT INTO t SELECT * FROM u ON CONFLICT (a) DO UPDATE SET a = $1, b = $2",
            "read t, read u, write t",
        ),
        ("INSERT INTO t DEFAULT VALUES RETURNING id", "read t, write t"),
        ("UPDATE ONLY t SET a = $1, b = $2 FROM u, v WHERE t.id = u.id", "read t, read u, read v, write t"),
        ("DELETE FROM t", "write t"),
        ("DELETE FROM t USING u JOIN v USING (id) WHERE x", "read t, read u, read v, write t"),
        (
            "WITH gone AS (DELETE FROM a RETURNING *) INSERT INTO b SELECT * FROM gone",
            "read a, write a, write b",
        ),
        ("MERGE INTO t USING u ON a WHEN MATCHED THEN UPDATE SET a = $1, b = $2", "read t, read u, write t"),
        ("COPY s.t (a, b) FROM STDIN WITH (FORMAT csv)", "write s.t"),
        ("COPY s.t (a, b) TO STDOUT", "read s.t"),
        ("COPY (SELECT * FROM t) TO STDOUT", "read t"),
        ("DECLARE c CURSOR WITH HOLD FOR SELECT * FROM t", "read t"),
        ("PREPARE p (int) AS UPDATE t SET a = $1", "write t"),
        ("SELECT * FROM t FOR NO KEY UPDATE OF t SKIP LOCKED", "read t"),
        ("SET search_path = shop", ""),
    ];

    #[test]
    fn tables_are_found_with_their_actions() {
        for (text, expected) in CASES {
            let statement = Statement::read(text);
            assert!(!statement.is_opaque, "{text}");
            assert_eq!(listed(&statement, |it| it != Certainty::Possible).join(", "), expected, "{text}");
        }
    }

    #[test]
    fn uncertain_tables_are_reported_as_possible() {
        for (text, right) in [
            ("SELECT * FROM t FOR SHARE", "write t"),
            ("UPDATE t SET n = n + $1", "read t"),
            ("WITH t AS (SELECT * FROM t) TABLE t", "read t"),
            ("WITH RECURSIVE r AS (SELECT $1) CYCLE a SET b USING c UPDATE t SET a = $2", "write t"),
        ] {
            let possible = listed(&Statement::read(text), |it| it == Certainty::Possible);
            assert!(possible.iter().any(|it| it == right), "{text}: {possible:?}");
        }
        for text in
            ["DO $$ $$", "CALL p()", "EXPLAIN TABLE t", "TABLE U&\"\\0074\"", "SELECT 'a\\'", "SELECT /*", ""]
        {
            assert!(Statement::read(text).is_opaque, "{text}");
        }
        let calls = Statement::read("SELECT s.f($1), t.g, (t).h, i FROM t").functions;
        assert_eq!(Vec::from_iter(calls), ["f", "g", "h"]);
        assert!(Statement::read("SELECT * FROM t x").has_alias);
        assert!(!Statement::read("SELECT a AS b FROM t JOIN u USING (a) WHERE a").has_alias);
    }

    #[test]
    fn a_request_that_a_gate_recorded_is_split_into_its_statements() {
        let text = "begin; select * from a where b = '?' and c in ($?,$?); table \"d;e\"; rollback to f;";
        let statements = Statement::read_recorded(text);
        let tables: Vec<_> =
            statements.iter().flat_map(|it| listed(it, |it| it == Certainty::Named)).collect();
        assert_eq!(tables, ["read a", "read d;e"]);
        let marks: Vec<_> = statements.iter().map(|it| (it.is_opaque, it.is_rollback)).collect();
        assert_eq!(marks, [(false, false), (false, false), (false, false), (false, true)]);
    }

    #[test]
    fn arbitrary_text_does_not_panic() {
        fuzzing::survives_text(fuzzing::INPUTS, &CASES.map(|(text, _)| text), crate::fuzz::statement);
    }

    fn listed(statement: &Statement, wanted: fn(Certainty) -> bool) -> Vec<String> {
        let rights = statement.mentions.iter().filter(|it| wanted(it.certainty)).map(|it| {
            let schema = it.schema.as_ref().map_or(String::new(), |schema| format!("{schema}."));
            format!("{} {schema}{}", it.action.as_str(), it.table)
        });
        Vec::from_iter(rights.collect::<BTreeSet<_>>())
    }
}
