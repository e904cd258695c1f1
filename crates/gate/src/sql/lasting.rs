//! `EXECUTE` and `FETCH` name no tables. To hold them to the rules of the moment, what they may run is judged again with them.

use std::sync::Arc;

use crate::{Cause, Refusal, Statement};

/// Texts count once if their sets are the same, as those of cursors with fresh names are.
const MAX_STATEMENTS: usize = 1_000;

/// The texts of one connection that may have left a prepared statement or a cursor behind.
#[derive(Default)]
pub struct Lasting(Vec<Arc<Statement>>);

impl Lasting {
    /// Takes each text that is about to run.
    ///
    /// # Errors
    ///
    /// When it would have to keep too many.
    pub fn note(&mut self, new: &Arc<Statement>) -> Result<(), Refusal> {
        if !has_word(new, &["prepare", "declare"]) || self.0.iter().any(|old| is_alike(old, new)) {
            return Ok(());
        }
        if self.0.len() == MAX_STATEMENTS {
            let message =
                format!("this connection has used `PREPARE` and `DECLARE` in {MAX_STATEMENTS} ways");
            return Err(Refusal::new(Cause::Limit, message, "connect again"));
        }
        self.0.push(Arc::clone(new));
        Ok(())
    }

    /// If the text may resume something, judges all that it could be: the noted texts, and what the protocol has `prepared`.
    ///
    /// # Errors
    ///
    /// When one of them is refused.
    pub fn judge<'a>(
        &'a self,
        statement: &Statement,
        prepared: impl Iterator<Item = &'a Arc<Statement>>,
        judge: impl FnMut(&Arc<Statement>) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        if !has_word(statement, &["execute", "fetch", "move"]) {
            return Ok(());
        }
        self.0.iter().chain(prepared).try_for_each(judge).map_err(|refusal| {
            let message =
                format!("a prepared statement or a cursor of this connection is refused now: {refusal}");
            Refusal::new(refusal.cause, message, "connect again")
        })
    }
}

/// It errs towards yes: the word may be a name, and the end of a long text is not known.
fn has_word(statement: &Statement, wanted: &[&str]) -> bool {
    let mut words = statement.text.split(|it: char| !it.is_ascii_alphabetic());
    statement.kinds.contains("session")
        && (statement.text.ends_with('…')
            || words.any(|word| wanted.iter().any(|it| it.eq_ignore_ascii_case(word))))
}

fn is_alike(one: &Statement, other: &Statement) -> bool {
    let Statement { id: _, depth, text: _, kinds, tables, writes, columns, functions, opaque } = one;
    *depth == other.depth
        && (kinds, tables, writes, columns, functions, opaque)
            == (&other.kinds, &other.tables, &other.writes, &other.columns, &other.functions, &other.opaque)
}
