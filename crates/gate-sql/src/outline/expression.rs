//! Collects the columns and functions used in expressions.

use postgresql_cst_parser::syntax_kind::SyntaxKind as K;

use super::{Walker, query::name_in};
use crate::{
    strip::{LEXICAL_SETTINGS, STRING},
    tree::Node,
};

impl Walker {
    /// Visits any node. A table in a position that no other rule handles counts as read and written, with all its
    /// columns.
    pub(super) fn walk(&mut self, node: &Node, scope: usize) {
        match node.kind {
            K::SelectStmt | K::select_with_parens | K::select_no_parens => {
                self.kind("select");
                self.select(node, scope);
            }
            K::InsertStmt | K::UpdateStmt | K::DeleteStmt | K::MergeStmt => self.write(node, scope),
            K::qualified_name => {
                let table = self.mention(&node.names());
                (table.is_written, table.is_whole) = (true, true);
            }
            K::TableLikeClause => self.mention(&name_in(node)).is_whole = true,
            K::columnref => self.column(node, scope),
            K::func_name => {}
            _ => {
                self.note(node, scope);
                for child in &node.children {
                    self.walk(child, scope);
                }
            }
        }
    }

    fn note(&mut self, node: &Node, scope: usize) {
        match node.kind {
            K::target_el if node.has(K::Star) => self.refer(scope, None, None),
            K::target_el => {
                let label = node.child(K::ColLabel).or_else(|| node.child(K::BareColLabel));
                self.found.labels.extend(label.map(|it| it.word().to_owned()));
            }
            K::index_elem if node.has(K::ColId) => self.refer(scope, None, Some(node.word())),
            K::indirection_el => {
                self.found.fields.extend(node.child(K::attr_name).map(|it| it.word().to_owned()))
            }
            K::func_application => self.call(node),
            K::func_expr_common_subexpr | K::json_aggregate_func
                if node.has(K::LParen) && !node.has(K::CAST) =>
            {
                self.found.functions.insert(node.word().to_owned());
            }
            // Before PostgreSQL 16, `system_user` is an ordinary identifier.
            K::func_expr_common_subexpr if node.has(K::SYSTEM_USER) => {
                self.found.labels.insert(node.word().to_owned());
                self.refer(scope, None, Some(node.word()));
            }
            _ => {}
        }
    }

    fn column(&mut self, node: &Node, scope: usize) {
        let (mut names, mut is_star) = (vec![node.word()], false);
        let steps = node.all(K::indirection_el);
        let dotted = steps.iter().take_while(|it| it.has(K::Dot)).count();
        for step in &steps[..dotted] {
            is_star |= step.has(K::Star);
            names.extend(step.child(K::attr_name).map(Node::word));
        }
        let column = if is_star { None } else { names.pop() };
        self.refer(scope, names.pop(), column);
        for step in &steps[dotted..] {
            self.walk(step, scope);
        }
    }

    fn call(&mut self, node: &Node) {
        let name = node.child(K::func_name).and_then(|it| it.names().pop()).unwrap_or_default();
        self.found.functions.insert(name.to_owned());
        if name != "set_config" {
            return;
        }
        self.kind("session");
        let mut arguments = node.tokens().skip_while(|it| it.kind != K::LParen).skip(1);
        let setting = arguments.next().filter(|it| it.kind == K::SCONST && it.value != STRING);
        match setting.filter(|_| arguments.next().is_some_and(|it| it.kind == K::Comma)) {
            Some(setting) => self.set(setting.value.trim_matches('\''), None),
            None => self.give_up_if_unseen(
                "it calls `set_config` without a plain string for the name of the setting",
            ),
        }
    }

    /// Checks an assignment to a setting. `value` is `None` if it is unknown.
    pub(super) fn set(&mut self, setting: &str, value: Option<&str>) {
        let value = value.unwrap_or_default().trim_matches('\'');
        for (name, values) in LEXICAL_SETTINGS {
            if name.eq_ignore_ascii_case(setting) && !values.iter().any(|it| it.eq_ignore_ascii_case(value)) {
                self.give_up_if_unseen(&format!(
                    "it may change `{name}`, and with it how later texts are read"
                ));
            }
        }
    }
}
