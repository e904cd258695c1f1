//! Verifies the audit log across the archive and the node's files, in steps.

use model::{
    State,
    audit::{AuditChainError, AuditHead, AuditRecord, AuditVerifier},
    history::ChainKind,
    time::Time,
};

use crate::{HistoryCursor, HistoryError};

/// A verification in progress.
pub struct AuditCheck {
    cursor: HistoryCursor<AuditRecord>,
    head: AuditHead,
    /// Whether the cursor is still looking for the first record of the period.
    is_seeking: bool,
    /// The sequence number of the first record that is checked.
    first: u64,
    verifier: Option<AuditVerifier>,
}

/// The result of a verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditVerdict {
    /// The sequence number of the first record that was checked.
    pub first: u64,
    pub head: AuditHead,
    /// The first fault.
    pub problem: Option<String>,
}

impl AuditCheck {
    /// Checks the records from the time `from` up to `head`.
    #[must_use]
    pub fn new(mut cursor: HistoryCursor<AuditRecord>, from: Time, head: AuditHead) -> Self {
        cursor.filter.from = from;
        Self { cursor, head, is_seeking: from > Time(0), first: 1, verifier: None }
    }

    /// The sequence number that the check has reached.
    #[must_use]
    pub const fn position(&self) -> u64 {
        self.cursor.after
    }

    /// Checks some more records, and returns the verdict after the last. `state` must be the node's current state.
    ///
    /// # Errors
    /// Fails if records cannot be read now. Records that are damaged or gone make a verdict instead.
    pub async fn step(&mut self, state: &State) -> Result<Option<AuditVerdict>, HistoryError> {
        let discarded = state.archive_progress(ChainKind::Audit).discarded;
        if self.cursor.after < discarded {
            (self.first, self.verifier) = (discarded + 1, None);
        }
        let records = match self.cursor.next(state, self.head.sequence).await {
            Err(error @ (HistoryError::Damaged { .. } | HistoryError::NotInArchive { .. })) => {
                return Ok(Some(self.verdict(Some(error.to_string()))));
            }
            records => records?,
        };
        if self.is_seeking {
            let found = records.map_or(Some(self.head.sequence), |records| Some(records.first()?.sequence));
            if let Some(found) = found {
                // The record before the period shows that none is missing at its start.
                self.first = found.saturating_sub(1).max(discarded + 1);
                (self.cursor.after, self.cursor.filter.from, self.is_seeking) =
                    (self.first - 1, Time(0), false);
            }
            return Ok(None);
        }
        let Some(records) = records else {
            let problem = self.verifier.unwrap_or_default().finish(self.head).err();
            return Ok(Some(self.verdict(problem.map(|problem| problem.to_string()))));
        };
        for record in &records {
            let first = self.first;
            let verifier =
                self.verifier.get_or_insert_with(|| AuditVerifier::starting_at(first, record.previous));
            if let Err(problem) = verifier.push(record) {
                let archived = state.archive_progress(ChainKind::Audit).head.sequence;
                let hint = if matches!(problem, AuditChainError::Gap { expected, .. } if expected <= archived)
                {
                    "; it was archived, so check that the archive is mounted and complete"
                } else {
                    ""
                };
                return Ok(Some(self.verdict(Some(format!("{problem}{hint}")))));
            }
        }
        Ok(None)
    }

    const fn verdict(&self, problem: Option<String>) -> AuditVerdict {
        AuditVerdict { first: self.first, head: self.head, problem }
    }
}
