//! Applies the current policies to a connection: to its requests, its open transaction, and its earlier prepared
//! statements.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use super::{Guard, Mode, Pending, Relay};
use crate::{Cause, Refusal, SqlDepth, Statement, postgres::hints::Hints, sql::Lasting};

/// The size limit of a [`TransactionHistory`], and the overhead of each entry beyond its text.
const HISTORY_BYTES: usize = 8 << 20;
const ENTRY_BYTES: usize = 512;
/// A statement is not added again if it is among this many most recent entries.
const RECENT_ENTRIES: usize = 8;

#[derive(Default)]
pub(super) struct PolicyState {
    /// Statements that were sent and are not known to be committed or rolled back.
    pub uncommitted: TransactionHistory,
    /// The number of the last Sync or Query. Later messages may form an implicit transaction.
    pub last_sync: u64,
    /// Statements that may have created a prepared statement or a cursor, and were resolved against the catalog.
    lasting: Lasting,
    /// The unresolved statements of that kind: first in full, in case a new policy requires analyzing them again, then
    /// in the form that is currently authorized.
    unresolved: TransactionHistory,
    unresolved_lasting: Lasting,
    /// Statements that were analyzed again for a new policy, keyed by the original's address. Each pair holds the
    /// original, so that its address is not reused.
    resolved: HashMap<usize, (Arc<Statement>, Arc<Statement>)>,
}

/// Statements, each with the number of the last message that ran it.
#[derive(Default)]
pub(super) struct TransactionHistory {
    entries: Vec<(Arc<Statement>, u64)>,
    bytes: usize,
    /// Entries up to this number were dropped because of the size limit.
    dropped_until: Option<u64>,
}

impl TransactionHistory {
    fn add(&mut self, statement: &Arc<Statement>, number: u64) {
        let mut recent = self.entries.iter_mut().rev().take(RECENT_ENTRIES);
        if let Some((_, last)) = recent.find(|(entry, _)| Arc::ptr_eq(entry, statement)) {
            *last = number;
            return;
        }
        self.entries.push((Arc::clone(statement), number));
        self.bytes += ENTRY_BYTES + statement.text.len();
        if self.bytes > HISTORY_BYTES {
            self.entries.sort_by(|one, other| (&one.0.text, other.1).cmp(&(&other.0.text, one.1)));
            self.entries.dedup_by(|one, other| one.0.text == other.0.text);
            self.count_bytes();
            if self.bytes > HISTORY_BYTES / 2 {
                *self = Self { dropped_until: Some(number), ..Self::default() };
            }
        }
    }

    pub fn forget_until(&mut self, number: u64) {
        self.entries.retain(|(_, last)| *last > number);
        self.dropped_until.take_if(|last| *last <= number);
        self.count_bytes();
    }

    fn after(&self, number: u64) -> impl Iterator<Item = &Arc<Statement>> {
        self.entries.iter().filter(move |(_, last)| *last > number).map(|(statement, _)| statement)
    }

    fn count_bytes(&mut self) {
        self.bytes = self.after(0).map(|statement| ENTRY_BYTES + statement.text.len()).sum();
    }
}

impl<G: Guard> Relay<G> {
    /// Returns the statements that may still run or be committed and need deeper analysis for the current policies,
    /// each with its text. A statement whose full text is no longer known is skipped, and will be refused.
    pub fn statements_to_read(&self) -> Vec<(Arc<Statement>, Arc<str>)> {
        let pending = self.pending.iter().filter_map(Pending::prepared);
        let portals = self.portals.iter().map(|(_, portal)| &portal.prepared);
        let prepared = self.statements.iter().map(|(_, prepared)| prepared).chain(portals).chain(pending);
        let prepared = prepared.filter_map(|it| Some((it.statement.as_ref()?, it.standard_text()?)));
        let sent = self.policy.uncommitted.after(0).chain(self.policy.unresolved.after(0));
        let sent = sent.filter(|it| !it.text.ends_with('…')).map(|it| (it, &*it.text));
        let mut seen = HashSet::new();
        prepared
            .chain(sent)
            .filter(|(statement, _)| !self.guard.can_judge(statement) && seen.insert(Arc::as_ptr(statement)))
            .map(|(statement, text)| (Arc::clone(statement), text.into()))
            .collect()
    }

    /// Authorizes running and uncommitted statements against new rules. `analyzed` pairs each of
    /// [`Self::statements_to_read`] with its new analysis. A refusal ends the connection.
    pub fn judge_again(&mut self, analyzed: Vec<(Arc<Statement>, Arc<Statement>)>) -> Result<(), Refusal> {
        self.mode = Mode::Judged;
        self.policy.resolved = analyzed.into_iter().map(|pair| (Arc::as_ptr(&pair.0).addr(), pair)).collect();
        let mut lasting = Lasting::default();
        let mut is_lost = self.has_doubtful_names || self.policy.unresolved.dropped_until.is_some();
        for statement in self.policy.unresolved.after(0).map(|it| self.resolved(it)) {
            is_lost |= !self.guard.can_judge(statement);
            lasting.note(statement)?;
        }
        self.policy.unresolved_lasting = lasting;
        let lost = if is_lost {
            "has lost track of this connection's prepared statements"
        } else if self.policy.uncommitted.dropped_until.is_some() {
            "cannot check a transaction with so many different statements again"
        } else {
            return self.judge_uncommitted(0);
        };
        let message = format!("the policies or the identity have changed, and the gate {lost}");
        Err(Refusal::new(Cause::Ended, message, "connect again"))
    }

    /// Call this when no policy applies any more.
    pub fn stop_judging(&mut self) {
        self.mode = Mode::Recorded;
    }

    /// Authorizes the open transaction again if the request may commit it, because a policy can depend on the time.
    /// `None` means Sync.
    pub(super) fn judge_commit(&self, request: Option<(&Statement, &Hints)>) -> Result<(), Refusal> {
        match request {
            _ if !self.is_judged() => Ok(()),
            None => self.judge_uncommitted(self.policy.last_sync),
            Some((statement, hints))
                if statement.opaque.is_some()
                    || hints.may_commit && statement.kinds.contains("transaction") =>
            {
                self.judge_uncommitted(0)
            }
            Some(_) => Ok(()),
        }
    }

    /// Authorizes a statement that is about to run as message `number`, and adds it to the history.
    pub(super) fn admit(
        &mut self,
        statement: &Arc<Statement>,
        hints: &Hints,
        number: u64,
    ) -> Result<(), Refusal> {
        if self.is_judged() {
            self.judge(statement)?;
            let resolved = Arc::clone(self.resolved(statement));
            let PolicyState { lasting, unresolved_lasting, .. } = &mut self.policy;
            if statement.depth == SqlDepth::Resolved { lasting } else { unresolved_lasting }
                .note(&resolved)?;
        }
        if hints.may_leave_name && statement.depth != SqlDepth::Resolved {
            self.policy.unresolved.add(statement, number);
        }
        self.policy.uncommitted.add(statement, number);
        Ok(())
    }

    pub(super) fn resolved<'a>(&'a self, statement: &'a Arc<Statement>) -> &'a Arc<Statement> {
        self.policy.resolved.get(&Arc::as_ptr(statement).addr()).map_or(statement, |(_, resolved)| resolved)
    }

    fn judge_uncommitted(&self, after: u64) -> Result<(), Refusal> {
        self.policy.uncommitted.after(after).try_for_each(|statement| self.judge(statement)).map_err(
            |refusal| Refusal { message: format!("{refusal}, which this connection has begun"), ..refusal },
        )
    }

    /// Authorizes a statement and everything it may run. `EXECUTE` and `FETCH` can also reach the protocol's named
    /// statements and portals.
    fn judge(&self, statement: &Arc<Statement>) -> Result<(), Refusal> {
        let statement = self.resolved(statement);
        self.guard.judge(statement)?;
        let portals = self.portals.iter().map(|(_, portal)| &portal.prepared);
        let prepared = self.statements.named.values().chain(portals).filter_map(|it| it.statement.as_ref());
        self.policy.lasting.judge(statement, prepared, |it| self.guard.judge(self.resolved(it)))?;
        self.policy.unresolved_lasting.judge(statement, std::iter::empty(), |it| self.guard.judge(it))
    }
}
