//! Handles each kind of statement. Kinds that are not listed here are opaque.

use postgresql_cst_parser::syntax_kind::SyntaxKind as K;

use super::{
    Existence, TEMPORARY, Walker,
    query::{is_temporary, name_in},
};
use crate::tree::Node;

const UNNAMED_TABLES: &str = "it may change tables that it does not name";
const UNKNOWN: &str = "the gate does not know what this kind of statement does to tables";

impl Walker {
    pub(super) fn root(&mut self, root: &Node) {
        let scope = self.scope(None);
        for top in root.all(K::toplevel_stmt) {
            for statement in &top.child(K::stmt).unwrap_or(top).children {
                self.statement(statement, scope);
            }
        }
    }

    fn statement(&mut self, node: &Node, scope: usize) {
        match node.kind {
            K::SelectStmt | K::InsertStmt | K::UpdateStmt | K::DeleteStmt | K::MergeStmt => {
                self.walk(node, scope)
            }
            K::TransactionStmt | K::TransactionStmtLegacy => self.kind("transaction"),
            K::ConstraintsSetStmt => self.kind("transaction"),
            K::VariableSetStmt => self.set_statement(node),
            K::VariableResetStmt | K::VariableShowStmt | K::DiscardStmt => self.kind("session"),
            K::ListenStmt | K::UnlistenStmt | K::NotifyStmt => self.kind("session"),
            K::DeallocateStmt | K::ClosePortalStmt => self.kind("session"),
            K::PrepareStmt | K::DeclareCursorStmt => {
                self.kind("session");
                self.walk(node, scope);
            }
            K::ExecuteStmt | K::FetchStmt => self.resume(node, scope),
            K::ExplainStmt => {
                self.kind("explain");
                for statement in node.child(K::ExplainableStmt).into_iter().flat_map(|it| &it.children) {
                    self.statement(statement, scope);
                }
            }
            K::CopyStmt => self.copy(node, scope),
            K::TruncateStmt => self.change("truncate", node, scope),
            K::VacuumStmt | K::AnalyzeStmt | K::ClusterStmt | K::ReindexStmt | K::RefreshMatViewStmt => {
                self.change("maintenance", node, scope);
            }
            K::CheckPointStmt => self.kind("maintenance"),
            K::LockStmt => {
                self.kind("maintenance");
                let only_reads =
                    node.all(K::lock_type).iter().any(|it| it.has(K::ACCESS) && it.has(K::SHARE));
                for table in node.all(K::qualified_name) {
                    self.mention(&table.names()).is_written = !only_reads;
                }
            }
            K::GrantStmt | K::RevokeStmt
                if !node.all(K::privilege_target).iter().any(|it| it.has(K::ALL)) =>
            {
                self.kind("grant");
                self.walk(node, scope);
            }
            K::GrantStmt
            | K::RevokeStmt
            | K::GrantRoleStmt
            | K::RevokeRoleStmt
            | K::AlterDefaultPrivilegesStmt => {
                self.opaque("grant", "it changes rights on tables that it does not name");
            }
            // A caller that can set its own password would no longer need the gate.
            K::CreateRoleStmt | K::CreateUserStmt | K::CreateGroupStmt | K::DropRoleStmt => {
                self.opaque("grant", "it changes roles");
            }
            K::AlterRoleStmt | K::AlterRoleSetStmt | K::AlterGroupStmt => {
                self.opaque("grant", "it changes roles")
            }
            K::DoStmt | K::CallStmt | K::LoadStmt => {
                self.opaque("code", "it runs code");
                self.walk(node, scope);
            }
            kind if defines_code(kind) => self.opaque("code", "it defines code"),
            _ => self.definition(node, scope),
        }
    }

    fn definition(&mut self, node: &Node, scope: usize) {
        self.kind("ddl");
        let first = self.found.mentions.len();
        match node.kind {
            K::CreateStmt | K::CreateAsStmt | K::CreateMatViewStmt | K::CreateSeqStmt => {
                self.define(node, scope)
            }
            K::ViewStmt => {
                self.define(node, scope);
                // The view can be written to before any catalog shows its underlying tables.
                self.since(first).for_each(|it| it.is_written = true);
            }
            K::AlterTableStmt if node.contains(K::alter_generic_options) => {
                self.give_up("it changes what a foreign table reads");
            }
            K::AlterTableStmt | K::AlterSeqStmt | K::IndexStmt | K::CreateStatsStmt => {
                self.change("ddl", node, scope)
            }
            K::RenameStmt | K::AlterObjectSchemaStmt => self.rename(node, scope),
            K::DropStmt | K::CommentStmt => self.drop_or_comment(node),
            K::CreateSchemaStmt if !node.has(K::OptSchemaEltList) => {}
            K::DefineStmt if node.has(K::TYPE_P) && !node.has(K::definition) => {}
            K::DefineStmt => self.opaque("code", "it defines code"),
            K::CreateDomainStmt | K::AlterEnumStmt => self.walk(node, scope),
            K::RemoveFuncStmt if !node.contains(K::CASCADE) => {}
            _ => self.give_up(UNKNOWN),
        }
    }

    fn set_statement(&mut self, node: &Node) {
        self.kind("session");
        for rest in node.all(K::set_rest_more) {
            // `DEFAULT` restores the connection's initial value.
            let words =
                |kind| rest.all(kind).into_iter().flat_map(Node::tokens).filter(|it| it.kind != K::DEFAULT);
            let setting = if rest.has(K::NAMES) { "client_encoding" } else { rest.word() };
            for value in words(K::var_list).chain(words(K::opt_encoding)) {
                self.set(setting, Some(&value.value));
            }
        }
    }

    /// Handles `EXECUTE` and `FETCH`. What they run was authorized with its `PREPARE` or `DECLARE`; see
    /// [`crate::Lasting`].
    fn resume(&mut self, node: &Node, scope: usize) {
        self.kind("session");
        self.give_up_if_unseen(
            "it runs a prepared statement or a cursor of a connection that the gate does not see",
        );
        if node.has(K::CREATE) {
            self.kind("ddl");
            self.define(node, scope);
        } else {
            self.walk(node, scope);
        }
    }

    fn copy(&mut self, node: &Node, scope: usize) {
        self.kind("copy");
        if node.has(K::opt_program) || node.child(K::copy_file_name).is_some_and(|it| it.has(K::Sconst)) {
            self.give_up("it uses a file or a program of the server");
        }
        let Some(name) = node.child(K::qualified_name).map(Node::names) else {
            return self.walk(node, scope);
        };
        let is_written = node.child(K::copy_from).is_some_and(|it| it.has(K::FROM));
        self.kind(if is_written { "insert" } else { "select" });
        let columns = node.child(K::opt_column_list).map(|it| it.all(K::columnElem)).unwrap_or_default();
        let first = self.found.mentions.len();
        let table = self.mention(&name);
        (table.is_written, table.is_whole) = (is_written, columns.is_empty());
        table.assigned.extend(columns.iter().map(|it| it.word().to_owned()));
        self.source(scope, name.last().unwrap_or(&""), first);
        if let Some(condition) = node.child(K::where_clause) {
            self.walk(condition, scope);
        }
    }

    /// Handles a statement that creates the first table it names.
    fn define(&mut self, node: &Node, scope: usize) {
        for child in &node.children {
            match child.kind {
                K::qualified_name if !is_first_name(node, child) => self.walk(child, scope),
                K::qualified_name | K::create_as_target | K::create_mv_target => {
                    self.create(child, is_temporary(node.child(K::OptTemp)));
                }
                _ => self.walk(child, scope),
            }
        }
        self.sequence_options(node);
    }

    pub(super) fn create(&mut self, node: &Node, is_temporary: bool) {
        let mut name = name_in(node);
        if is_temporary && name.len() == 1 {
            name.insert(0, TEMPORARY);
        }
        self.create_named(&name);
    }

    fn create_named(&mut self, name: &[&str]) {
        let table = self.mention(name);
        (table.existence, table.is_written, table.is_whole) = (Existence::Created, true, true);
    }

    /// Handles a statement that modifies every table it names, or all tables if it names none.
    fn change(&mut self, kind: &'static str, node: &Node, scope: usize) {
        self.kind(kind);
        let first = self.found.mentions.len();
        self.walk(node, scope);
        if self.found.mentions.len() == first {
            self.give_up(UNNAMED_TABLES);
        }
        let cascades = node.all(K::opt_drop_behavior).iter().any(|it| it.has(K::CASCADE));
        self.since(first).for_each(|it| it.cascades = cascades);
        self.sequence_options(node);
    }

    fn sequence_options(&mut self, node: &Node) {
        for option in node.all(K::SeqOptElem) {
            let name = option.child(K::any_name).map(Node::names).unwrap_or_default();
            match name.split_last() {
                Some(_) if option.has(K::SEQUENCE) => self.create_named(&name),
                Some((_column, table)) if !table.is_empty() => self.mention(table).is_written = true,
                Some(_) | None => {}
            }
        }
    }

    fn rename(&mut self, node: &Node, scope: usize) {
        let mut name = name_in(node);
        let Some(old) = name.pop() else { return self.give_up(UNKNOWN) };
        self.walk(node, scope);
        let new = node.children.last().map_or("", Node::word);
        let renames_table = node.children.iter().filter(|it| it.kind == K::name).count() == 1;
        if node.kind == K::AlterObjectSchemaStmt {
            self.create_named(&[new, old]);
        } else if renames_table {
            name.push(new);
            self.create_named(&name);
        }
    }

    fn drop_or_comment(&mut self, node: &Node) {
        let cascades = node.child(K::opt_drop_behavior).is_some_and(|it| it.has(K::CASCADE));
        let affects_table = match node.child(K::object_type_any_name) {
            Some(object_type) => {
                [K::TABLE, K::VIEW, K::SEQUENCE, K::INDEX].into_iter().any(|it| object_type.has(it))
            }
            None if node.has(K::DOMAIN_P) => false,
            None => [K::INDEX, K::COLUMN, K::CONSTRAINT, K::object_type_name_on_any_name]
                .into_iter()
                .any(|it| node.has(it)),
        };
        if !affects_table {
            // Dropping an extension also drops its tables.
            if cascades || node.child(K::drop_type_name).is_some_and(|it| !it.has(K::SCHEMA)) {
                self.give_up(UNNAMED_TABLES);
            }
            return;
        }
        for name in node.all(K::any_name) {
            let name = name.names();
            let table = self.mention(&name[..name.len() - usize::from(node.has(K::COLUMN))]);
            (table.is_written, table.is_whole, table.cascades) = (true, true, cascades);
        }
    }

    fn opaque(&mut self, kind: &'static str, reason: &str) {
        self.kind(kind);
        self.give_up(reason);
    }
}

fn is_first_name(node: &Node, name: &Node) -> bool {
    node.child(K::qualified_name).is_some_and(|first| std::ptr::eq(first, name))
}

fn defines_code(kind: K) -> bool {
    matches!(
        kind,
        K::CreateFunctionStmt
            | K::AlterFunctionStmt
            | K::CreateTrigStmt
            | K::CreateEventTrigStmt
            | K::AlterEventTrigStmt
            | K::RuleStmt
            | K::CreatePolicyStmt
            | K::AlterPolicyStmt
            | K::CreateExtensionStmt
            | K::AlterExtensionStmt
            | K::CreatePLangStmt
            | K::CreateCastStmt
            | K::CreateTransformStmt
            | K::CreateConversionStmt
            | K::CreateOpClassStmt
            | K::AlterOpFamilyStmt
            | K::AlterOperatorStmt
            | K::AlterTypeStmt
            | K::CreateAmStmt
            | K::CreateFdwStmt
    )
}
