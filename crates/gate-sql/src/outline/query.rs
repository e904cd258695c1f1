//! `SELECT`, `INSERT`, `UPDATE`, `DELETE` and `MERGE`: their tables, and the scopes of their names.

use postgresql_cst_parser::syntax_kind::SyntaxKind as K;

use super::Walker;
use crate::tree::Node;

impl Walker {
    /// Returns the scope for a following `ORDER BY`, which applies even after parentheses.
    pub(super) fn select(&mut self, node: &Node, outer: usize) -> usize {
        if node.kind == K::simple_select && !node.has(K::select_clause) {
            return self.simple_select(node, outer);
        }
        let visible = self.queries.len();
        let (mut inner, mut first) = (None, (0, 0));
        for child in &node.children {
            match child.kind {
                K::with_clause => self.with(child, outer),
                K::select_no_parens | K::select_with_parens | K::select_clause | K::simple_select => {
                    first = (self.found.mentions.len(), self.found.scopes.len());
                    let scope = self.select(child, outer);
                    inner.get_or_insert(scope);
                }
                K::for_locking_clause | K::opt_for_locking_clause => {
                    for item in child.all(K::for_locking_item) {
                        self.lock_rows(item, first.0, first.1);
                    }
                }
                _ => self.walk(child, inner.unwrap_or(outer)),
            }
        }
        self.queries.truncate(visible);
        inner.unwrap_or(outer)
    }

    fn simple_select(&mut self, node: &Node, outer: usize) -> usize {
        let scope = self.scope(Some(outer));
        for child in &node.children {
            match child.kind {
                K::from_clause => self.from(child, scope),
                K::relation_expr => {
                    self.table(child, None, scope);
                    self.refer(scope, None, None);
                }
                K::into_clause => {
                    self.kind("ddl");
                    self.create(child, is_temporary(child.child(K::OptTempTableName)));
                }
                _ => self.walk(child, scope),
            }
        }
        scope
    }

    /// A `WITH` query shadows a table for later queries, or for all of them with `RECURSIVE`. The caller removes the
    /// names afterwards.
    fn with(&mut self, node: &Node, outer: usize) {
        let queries = node.all(K::common_table_expr);
        if node.has(K::RECURSIVE) {
            self.queries.extend(queries.iter().map(|it| it.word().to_owned()));
        }
        for query in queries {
            self.walk(query, outer);
            self.queries.push(query.word().to_owned());
        }
    }

    /// Row locks count as writes, because they block writers and require write privileges.
    fn lock_rows(&mut self, item: &Node, first_mention: usize, first_scope: usize) {
        let names: Vec<&str> = item.all(K::qualified_name).into_iter().map(Node::word).collect();
        let sources = self.found.scopes[first_scope..].iter().flat_map(|it| &it.sources);
        let named: Vec<_> =
            sources.filter(|it| names.contains(&it.name.as_str())).map(|it| it.mentions.clone()).collect();
        if named.is_empty() || named.iter().any(std::ops::Range::is_empty) {
            self.since(first_mention).for_each(|it| it.is_written = true);
        }
        for mention in named.into_iter().flatten() {
            self.found.mentions[mention].is_written = true;
        }
    }

    fn from(&mut self, node: &Node, scope: usize) {
        for item in node.all(K::table_ref) {
            self.item(item, scope);
        }
    }

    fn item(&mut self, node: &Node, scope: usize) {
        let first = self.found.mentions.len();
        let is_alias =
            |it: &&Node| matches!(it.kind, K::alias_clause | K::opt_alias_clause | K::func_alias_clause);
        let alias = node.children.iter().find(is_alias).map(|it| it.child(K::alias_clause).unwrap_or(it));
        let name = alias.and_then(|it| it.child(K::ColId)).map(Node::word);
        let renamed = alias.and_then(|it| it.child(K::name_list)).map(Node::names).unwrap_or_default();
        self.found.labels.extend(renamed.iter().map(|it| (*it).to_owned()));
        for child in &node.children {
            match child.kind {
                K::relation_expr => {
                    self.table(child, name, scope);
                    self.since(first).for_each(|it| it.renamed = renamed.len());
                }
                K::joined_table => {
                    self.join(child, scope);
                    if let Some(name) = name {
                        self.source(scope, name, first);
                        self.since(first).for_each(|it| it.is_whole |= !renamed.is_empty());
                    }
                }
                K::select_with_parens | K::func_table | K::xmltable | K::json_table => {
                    let sees_neighbours = child.kind != K::select_with_parens || node.has(K::LATERAL_P);
                    let outer = self.found.scopes[scope].parent.filter(|_| !sees_neighbours);
                    self.walk(child, outer.unwrap_or(scope));
                    self.source(scope, name.unwrap_or_default(), self.found.mentions.len());
                }
                _ => self.walk(child, scope),
            }
        }
    }

    fn join(&mut self, node: &Node, scope: usize) {
        let first = self.found.mentions.len();
        for child in &node.children {
            match child.kind {
                K::table_ref => self.item(child, scope),
                K::joined_table => self.join(child, scope),
                K::join_qual if child.has(K::USING) => {
                    for column in child.child(K::name_list).map(Node::names).unwrap_or_default() {
                        self.refer(scope, None, Some(column));
                    }
                    if let Some(alias) = child.child(K::opt_alias_clause_for_join_using) {
                        let name = alias.child(K::ColId).map_or("", Node::word);
                        self.source(scope, name, self.found.mentions.len());
                    }
                }
                _ => self.walk(child, scope),
            }
        }
        if node.has(K::NATURAL) {
            self.since(first).for_each(|it| it.is_whole = true);
        }
    }

    fn table(&mut self, node: &Node, alias: Option<&str>, scope: usize) {
        let (first, name) = (self.found.mentions.len(), name_in(node));
        if !matches!(name[..], [only] if self.queries.iter().any(|it| it == only)) {
            self.mention(&name);
        }
        self.source(scope, alias.or(name.last().copied()).unwrap_or_default(), first);
    }

    pub(super) fn write(&mut self, node: &Node, outer: usize) {
        self.kind(match node.kind {
            K::InsertStmt => "insert",
            K::UpdateStmt => "update",
            K::DeleteStmt => "delete",
            _ => "merge",
        });
        let (visible, scope) = (self.queries.len(), self.scope(Some(outer)));
        let mut target = 0;
        for child in &node.children {
            match child.kind {
                K::opt_with_clause => self.with(child.child(K::with_clause).unwrap_or(child), outer),
                K::insert_target | K::relation_expr_opt_alias => {
                    // A `WITH` query never shadows the target table.
                    target = self.found.mentions.len();
                    let name = name_in(child);
                    self.mention(&name).is_written = true;
                    let alias = child.child(K::ColId).map(Node::word).or(name.last().copied());
                    self.source(scope, alias.unwrap_or_default(), target);
                    // Since PostgreSQL 18, `RETURNING` can also refer to the row as `old` and `new`.
                    for (clause, alias) in [
                        (K::opt_on_conflict, "excluded"),
                        (K::returning_clause, "old"),
                        (K::returning_clause, "new"),
                    ] {
                        if node.has(clause) {
                            self.source(scope, alias, target);
                        }
                    }
                }
                K::from_clause | K::using_clause | K::table_ref => self.from(child, scope),
                K::insert_rest => self.insert(child, target, outer),
                K::set_clause_list => self.assign(child, target, scope),
                K::opt_on_conflict => {
                    let names_constraint =
                        child.child(K::opt_conf_expr).is_some_and(|it| it.has(K::CONSTRAINT));
                    self.found.mentions[target].is_whole |= names_constraint;
                    self.act(child, target, scope);
                }
                K::merge_when_list => {
                    for clause in child.all(K::merge_when_clause) {
                        self.act(clause, target, scope);
                    }
                }
                _ => self.walk(child, scope),
            }
        }
        self.queries.truncate(visible);
    }

    /// Handles `ON CONFLICT`, or a `WHEN` clause of `MERGE`.
    fn act(&mut self, node: &Node, target: usize, scope: usize) {
        for child in &node.children {
            match child.kind {
                K::set_clause_list | K::merge_update => self.assign(child, target, scope),
                K::merge_insert => self.insert(child, target, scope),
                K::merge_delete => self.kind("delete"),
                _ => self.walk(child, scope),
            }
        }
    }

    fn insert(&mut self, node: &Node, target: usize, scope: usize) {
        self.kind("insert");
        let columns =
            node.child(K::insert_column_list).map(|it| it.all(K::insert_column_item)).unwrap_or_default();
        self.found.mentions[target].is_whole |= columns.is_empty();
        self.found.mentions[target].assigned.extend(columns.iter().map(|it| it.word().to_owned()));
        for child in &node.children {
            let simple = child.child(K::select_no_parens).and_then(|it| it.child(K::simple_select));
            // Plain `VALUES` do not make it a `select`.
            self.walk(simple.and_then(|it| it.child(K::values_clause)).unwrap_or(child), scope);
        }
    }

    fn assign(&mut self, node: &Node, target: usize, scope: usize) {
        self.kind("update");
        for clause in node.all(K::set_clause) {
            let columns = clause.child(K::set_target_list).or_else(|| clause.child(K::set_target));
            let columns = columns.map(|it| it.all(K::set_target)).unwrap_or_default();
            self.found.mentions[target].assigned.extend(columns.iter().map(|it| it.word().to_owned()));
            self.walk(clause, scope);
        }
    }
}

/// Returns the parts of the first table name in a node.
pub(super) fn name_in(node: &Node) -> Vec<&str> {
    node.all(K::qualified_name).first().map(|it| it.names()).unwrap_or_default()
}

pub(super) fn is_temporary(node: Option<&Node>) -> bool {
    node.is_some_and(|it| it.has(K::TEMP) || it.has(K::TEMPORARY))
}
