//! Restores a state from a backup and replays the ledger on it, so that nothing revoked comes back.
//!
//! - The ledger must continue the backup's chain. Consumers' records of the feed are replayed after it.
//! - Secrets come from the backup or a surviving data directory. A current version without one is recorded as lost. A
//!   grant without one has its login retired.
//! - For each credential that the replay affects, open rotations are aborted. A version that was only replaced gets a
//!   new overlap. The others are retired, or reported as unproven if their secret is missing.
//! - Counters skip ahead, so that numbers issued after the backup are not reused.
//! - The cluster only observes until an operator confirms the restore: probes run, but nothing changes at targets or
//!   stores. Scheduled runs that were missed by then follow their schedule's `misfire` policy.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    apply::{Apply, check, refuse},
    command::{RaiseLevel, StampedCommand},
    feed::event::Event,
    hooks::{self, CoreEvent},
    ledger::{
        ConsumerCursor, FeedRecord, LastBackup, LedgerChainError, LedgerEntry, LedgerFact, LedgerHead,
        LedgerStatement, LoginCheck, LostSecret, RestoreRecord,
    },
    level::Level,
    name::CredentialName,
    outcome::{CommandEffect, CommandOutcome},
    process::grant::{Grant, GrantEnd, GrantStage},
    refusal::Code,
    resource::{ResourceKind, credential::Version, schedule::Schedule},
    sealed::Ciphertext,
    stored,
    table::group::owned_tables,
    time::Time,
};

mod consumer_record;
mod continuous;
mod interrupted;
mod login_check;
mod losses;
mod lost_keys;
mod lost_users;
mod replay;
mod undo;
mod versions;
mod withholding;

pub use continuous::{ArchiveWait, BackupPoint, BackupProgress, BackupStep, RecordBackupProgress};
pub use interrupted::ReplacementDoubt;
pub use login_check::{
    LoginCheckResult, RecordBackupCompleted, RecordBackupStarted, RecordLoginChecks, StoreCheckResult,
};
pub use lost_keys::ReportLostKey;
pub use lost_users::RecordLostUsers;
pub use undo::{ResealRequest, UndoParams, UndoSummary};
pub use withholding::SecretReader;

owned_tables! {
    (restore):
    /// Has a row under key 0 if the state was restored from a backup.
    pub restoration: RestoreRecord;
    /// Credentials whose current secret was lost in a restore.
    pub lost: LostSecret;
    pub(crate) backups: LastBackup;
    pub(crate) backup_progress_rows: BackupProgress;
    /// Results of test logins, keyed by credential and version.
    pub login_checks: LoginCheck;
}

/// How many numbers a restore skips, so that those issued after the backup are not reused.
const SKIPPED_NUMBERS: u64 = 1_000;
/// The same for leases, of which there may be far more.
const SKIPPED_LEASES: u64 = 1_000_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreParams {
    pub at: Time,
    pub by: String,
    pub backup_at: Time,
    /// The operator's reason for accepting the loss of later changes.
    pub accepted_loss: Option<String>,
    /// Revisions to skip, because consumers may have seen them.
    pub skipped_revisions: u64,
    /// Whether the state came from the continuous backup or a data directory, which may lack the last moments.
    pub is_from_archive: bool,
    pub is_rehearsal: bool,
    /// Consumers' own records of the feed.
    pub consumer_records: FeedRecord,
    /// Secrets that the backup lacks and a data directory has, sealed for the restored state. The key is the credential,
    /// the version's number and the time of its creation.
    pub surviving_secrets: BTreeMap<(CredentialName, u32, Time), Ciphertext>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplaySummary {
    /// The number of ledger entries that were replayed.
    pub entries: u64,
    /// Events after the ledger's end that were applied from consumers' records.
    pub from_consumers: u64,
    /// Credentials whose current secret is missing from the backup.
    pub lost: Vec<(CredentialName, u32)>,
    /// Versions that must be removed at their target, once the restore is confirmed.
    pub to_retire: Vec<(CredentialName, u32)>,
    /// Versions whose secret is not in the backup and whose retirement is unproven. The target may still accept them.
    pub unproven: Vec<(CredentialName, u32)>,
    /// Temporary users of grants whose secret is not in the backup. They expire by themselves at their target.
    pub temporary_users: Vec<String>,
    /// The time of the last entry that was replayed.
    pub last_entry_at: Option<Time>,
    /// The resources whose declarations changed after the backup, as `kind/name`. Ledgers name them from level 5 on.
    pub declarations: BTreeSet<String>,
    /// Those of them whose lost change may have withdrawn access.
    pub reopened: Vec<String>,
    /// The values that were reported as leaked after the backup. Ledgers name them from level 5 on.
    pub leaks: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRestore {
    pub backup_at: Time,
    /// The ledger's head in the backup.
    pub backup: LedgerHead,
    /// The head of the ledger that was replayed on top of the backup.
    pub ledger: LedgerHead,
    /// The operator's reason for accepting the loss of later changes.
    pub accepted_loss: Option<String>,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub is_from_archive: bool,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub is_rehearsal: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmRestore {
    pub reason: String,
}

impl RecordRestore {
    /// Its action in the audit log.
    pub const ACTION: &str = "cluster.restored";
}

impl Apply for RecordRestore {
    fn object(&self) -> String {
        "cluster".to_owned()
    }

    fn detail(&self) -> String {
        let (backup, ledger) = (self.backup.sequence, self.ledger.sequence);
        let applied =
            format!("backup of {} at ledger entry {backup}, carried on to {ledger}", self.backup_at);
        match &self.accepted_loss {
            Some(reason) => {
                format!("{applied}; what was stated since may be lost, which is accepted: {reason}")
            }
            None => applied,
        }
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        // From level 6 on, an unconfirmed restore may be followed by another, because the disk of a restored node may
        // itself be restored.
        state.refuse_second_restore_below_level_6()?;
        let restoration = RestoreRecord {
            at: state.now(),
            by: actor.to_owned(),
            backup_at: self.backup_at,
            backup: self.backup,
            ledger: self.ledger,
            accepted_loss: self.accepted_loss.clone(),
            confirmed: None,
            is_from_archive: self.is_from_archive,
            is_rehearsal: self.is_rehearsal,
        };
        state.restore.restoration.put(0, restoration);
        state.clear_health();
        state.clear_login_checks();
        if state.level() >= Level::SIXTH {
            // The ledger does not record which of them were revoked or used after the backup.
            state.revoke_live_join_tokens();
        }
        state.flush_and_rebuild_derived();
        hooks::announce(state, CoreEvent::Restored { has_loss: self.accepted_loss.is_some() });
        Ok(CommandEffect::Changed)
    }
}

impl Apply for ConfirmRestore {
    fn object(&self) -> String {
        "cluster".to_owned()
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        if !state.is_observing() {
            return refuse(Code::NotObserving, "nothing waits to be confirmed: everything fires");
        }
        state.check_not_rehearsal()?;
        state.restart_withheld_overlaps();
        let now = state.now();
        let confirmed = Some((now, actor.to_owned(), self.reason.clone()));
        state.restore.restoration.update(&0, |restore| restore.confirmed = confirmed);
        state.conclude_restore_checks();
        if state.level() < Level::SIXTH {
            state.skip_missed_runs_below_level_6();
        } else {
            state.record_possibly_lost_users();
            state.retest_interrupted_candidates();
            state.request_all_store_repairs();
            if state.may_lack_replacements() {
                state.require_snapshots_for_lost_events();
            }
        }
        state.flush_and_rebuild_derived();
        state.reevaluate_deferrals();
        hooks::announce(state, CoreEvent::RestoreConfirmed);
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// Replays `entries`, which follow the backup's ledger head, and then consumers' records. The cluster only observes
    /// until [`ConfirmRestore`].
    ///
    /// # Errors
    ///
    /// The entries are unreadable or broken. The caller must then discard the state.
    pub fn restore<E: From<LedgerChainError>>(
        &mut self,
        entries: impl IntoIterator<Item = Result<LedgerEntry, E>>,
        options: &RestoreParams,
    ) -> Result<ReplaySummary, E> {
        let backup = self.ledger_head();
        let mut head = backup;
        let mut affected = AffectedRows::default();
        let mut summary = ReplaySummary::default();
        // The time of a restore identifies its timeline, so it must advance even if the clock is behind the state.
        let mut now = self.counters.now.max(options.at).max(Time(self.timeline_id().saturating_add(1)));
        let mut tail = LastCommandEvents::default();
        let (saved_versions, saved_grants) = (self.versions().clone(), self.grants().clone());
        for entry in entries {
            let entry = entry?;
            entry.verify_after(head)?;
            let statement = entry.statement()?;
            head = entry.head();
            now = now.max(statement.at);
            summary.entries += 1;
            summary.last_entry_at = Some(statement.at);
            tail.push_statement(&statement);
            if let LedgerFact::Declared(resource) = &statement.fact {
                affected.declared_by.entry(resource.clone()).or_default().insert(statement.actor.clone());
            }
            self.replay_fact(statement.fact, &mut affected, &mut summary);
        }
        self.counters.now = now;
        self.add_surviving_secrets(&options.surviving_secrets);
        // This row describes the continuous backup of the original cluster.
        self.restore.backup_progress_rows.remove(&0);
        self.continue_ledger_after(head);
        self.flush_and_rebuild_derived();
        // The changes so far are already in the ledger. Those that follow are not.
        self.discard_ledger_changes();
        // The ledger may contain the last command's events but not the effects that follow them.
        self.replay_event_effects(&tail.events, &mut affected);
        summary.from_consumers = self.replay_feed_record(&options.consumer_records, &mut affected);
        self.skip_numbers(options.skipped_revisions, summary.entries.saturating_add(summary.from_consumers));
        self.flush_and_rebuild_derived();
        for credential in &affected.credentials {
            self.recall_lost_current_version(credential);
            self.recover_current_secret(credential, &saved_versions, &summary);
            self.reconcile_restored_credential(credential, &mut summary);
        }
        for id in affected.grants {
            if let Some(grant) = self.grants().get(&id).cloned() {
                self.report_leftovers(&grant, saved_grants.get(&id).map_or(0, |it| it.leftovers().len()));
            }
            self.reconcile_restored_grant(id, &mut summary);
        }
        self.record_losses(&mut summary, &affected.declared_by);
        self.flush_and_rebuild_derived();
        for credential in &affected.credentials {
            self.plan_early_run(credential);
        }
        let command = RecordRestore {
            backup_at: options.backup_at,
            backup,
            ledger: head,
            accepted_loss: options.accepted_loss.clone(),
            is_from_archive: options.is_from_archive,
            is_rehearsal: options.is_rehearsal,
        };
        // Below level 6, a rehearsal cannot be recorded, and neither can a second restore while the first is unconfirmed.
        let needs_level = (options.is_rehearsal || self.is_observing()) && self.level() < Level::SIXTH;
        let raise = needs_level.then(|| RaiseLevel { to: Level::SIXTH }.into());
        for command in raise.into_iter().chain([command.into()]) {
            let outcome = self.apply(&StampedCommand { at: now, actor: options.by.as_str().into(), command });
            debug_assert!(outcome.is_ok(), "the record of a restore is never refused: {outcome:?}");
        }
        Ok(summary)
    }

    #[must_use]
    pub fn is_rehearsal(&self) -> bool {
        self.restoration().get(&0).is_some_and(|restore| restore.is_rehearsal)
    }

    pub fn check_not_rehearsal(&self) -> Result<(), crate::refusal::Refusal> {
        if self.is_rehearsal() {
            return refuse(
                Code::InvalidRequest,
                "this cluster is a rehearsal, which cannot be confirmed: restore again without `--rehearsal` to replace the \
                 original",
            );
        }
        Ok(())
    }

    /// Whether this state is from an unconfirmed restore. Probes run, but nothing is changed at targets or stores.
    #[must_use]
    pub fn is_observing(&self) -> bool {
        self.restoration().get(&0).is_some_and(|restore| restore.confirmed.is_none())
    }

    /// Whether the state may show a revoked or held version as valid. An operator repeats the revocations that a restore has
    /// lost before they confirm it.
    #[must_use]
    pub fn may_lack_revocations(&self) -> bool {
        self.is_observing()
            && self.restoration().get(&0).is_some_and(|it| it.is_from_archive || it.accepted_loss.is_some())
    }

    fn add_surviving_secrets(&mut self, secrets: &BTreeMap<(CredentialName, u32, Time), Ciphertext>) {
        for ((name, number, created), sealed) in secrets {
            let key = (name.clone(), *number);
            let lacks_secret =
                |it: &Version| it.sealed.is_none() && it.created == *created && !it.is_destroyed();
            if self.credentials().contains(name) && self.versions().get(&key).is_some_and(lacks_secret) {
                self.update_version(&key, |version| version.sealed = Some(sealed.clone()));
            }
        }
    }

    fn replay_fact(&mut self, fact: LedgerFact, affected: &mut AffectedRows, summary: &mut ReplaySummary) {
        match fact {
            LedgerFact::Event(event) => self.reinsert_event(event),
            LedgerFact::Version(version) => {
                affected.credentials.insert(version.credential.clone());
                self.replay_version(version);
            }
            LedgerFact::Current { credential, version } => {
                self.set_current_version(&credential, version);
                affected.credentials.insert(credential);
            }
            LedgerFact::Revocation(revocation) => {
                self.counters.revocations = self.counters.revocations.max(revocation.id.0);
                affected.credentials.extend(self.credentials_replaced_despite(&revocation));
                self.revoke_recalled_versions(&revocation);
                self.write_revocation(revocation);
            }
            LedgerFact::Grant(grant) => {
                self.counters.reserve_grant_id(grant.id);
                let existing_secret = self.grants().get(&grant.id).and_then(|old| old.sealed.clone());
                affected.grants.insert(grant.id);
                let sealed = if grant.refused_at.is_some() { None } else { existing_secret };
                self.write_restored_grant(Grant { sealed, ..*grant });
            }
            LedgerFact::TokenRevoked(name) => self.mark_token_revoked(&name),
            LedgerFact::TokenRefreshed(token) => token.replay(self),
            LedgerFact::Removed { kind, name } => {
                summary.declarations.remove(&format!("{}/{name}", kind.as_str()));
                self.replay_removal(kind, &name, affected);
            }
            LedgerFact::Declared(resource) => drop(summary.declarations.insert(resource)),
            LedgerFact::Leaked(subject) => drop(summary.leaks.insert(subject.to_string())),
            LedgerFact::Paused { schedule, reason, until } => {
                if let Some(row) = self.schedules().get(&schedule).cloned() {
                    self.write_schedule(Schedule { paused: Some(reason), paused_until: until, ..row });
                }
            }
            LedgerFact::Resumed { schedule, next } => {
                if let Some(row) = self.schedules().get(&schedule).cloned() {
                    self.write_schedule(Schedule { paused: None, paused_until: None, next, ..row });
                }
            }
            LedgerFact::Seen { credential, version, person } => {
                self.record_read_by_person(&credential, version, &person);
            }
            LedgerFact::Cursors(cursors) => cursors.iter().for_each(|cursor| self.replay_cursor(cursor)),
            LedgerFact::Restored { next_revision, .. } => self.advance_revision_to(next_revision),
            LedgerFact::Certificate(certificate) => self.write_restored_certificate(certificate),
            LedgerFact::NodeRevoked(revoked) => self.write_restored_node_revocation(revoked),
            fact @ (LedgerFact::Departure(_)
            | LedgerFact::Returned { .. }
            | LedgerFact::DirectoryUser(_)
            | LedgerFact::Fingerprints { .. }) => hooks::replay_ledger_fact(self, fact),
        }
    }

    fn skip_numbers(&mut self, skipped_revisions: u64, replayed_entries: u64) {
        let numbers = replayed_entries.saturating_add(SKIPPED_NUMBERS);
        self.counters.fence = self.counters.fence.saturating_add(numbers);
        self.counters.rotations = self.counters.rotations.saturating_add(numbers);
        // Revisions are skipped only if the ledger may lack the last changes.
        let may_have_lost_changes = skipped_revisions > 0;
        if may_have_lost_changes {
            // A lost lease or grant still has its user at the target, which is named after its number.
            self.counters.leases = self.counters.leases.saturating_add(SKIPPED_LEASES);
            self.counters.grants = self.counters.grants.saturating_add(SKIPPED_NUMBERS);
            self.counters.revocations = self.counters.revocations.saturating_add(SKIPPED_NUMBERS);
        }
        self.advance_revision_to(self.counters.revision.saturating_add(skipped_revisions).saturating_add(1));
    }

    fn replay_removal(&mut self, kind: ResourceKind, name: &str, affected: &mut AffectedRows) {
        if kind == ResourceKind::Credential {
            affected.credentials.extend(name.parse::<CredentialName>().ok());
        }
        let resource = format!("{}/{name}", kind.as_str());
        if self.level() >= Level::FIFTH {
            self.update_provenance(self.plan_removal(resource.clone()));
        }
        self.remove_row(kind, name);
        self.remove_teams(&resource);
        self.remove_generation(&resource);
    }

    fn replay_cursor(&mut self, cursor: &ConsumerCursor) {
        self.update_consumer_progress(&cursor.consumer, |consumer| {
            consumer.delivered = consumer.delivered.max(cursor.delivered);
            consumer.received.insert_range(1, cursor.received);
            consumer.enforced.insert_range(1, cursor.enforced);
            let enforced = consumer.enforced.cursor();
            consumer.waived.retain(|revision| *revision > enforced);
            consumer.failed.retain(|revision, _| *revision > enforced);
        });
    }

    /// Ends a grant named in the ledger if its secret is not in the backup.
    fn reconcile_restored_grant(&mut self, id: crate::name::GrantId, summary: &mut ReplaySummary) {
        let now = self.now();
        let Some(grant) = self.grants().get(&id).filter(|grant| grant.refused_at.is_none()).cloned() else {
            return;
        };
        let may_have_login = match grant.stage {
            GrantStage::Install
            | GrantStage::Uncertain
            | GrantStage::Active
            | GrantStage::Retire
            | GrantStage::Sever
            | GrantStage::ProveRefused => grant.sealed.is_none(),
            GrantStage::Requested
            | GrantStage::Scheduled
            | GrantStage::Prepare
            | GrantStage::Remove
            | GrantStage::AwaitingReview
            | GrantStage::Reviewed
            | GrantStage::Denied
            | GrantStage::Lapsed => false,
        };
        if !may_have_login {
            return;
        }
        summary.temporary_users.extend(grant.principal.clone());
        let ended = grant.ended.clone().or_else(|| Some((GrantEnd::Ended { by: "restore".into() }, now)));
        self.write_restored_grant(Grant { stage: GrantStage::Retire, ended, ..grant });
    }

    /// Writes the counters back to their row, which otherwise happens once per command, and rebuilds the derived state.
    fn flush_and_rebuild_derived(&mut self) {
        self.write_counters();
        self.rebuild_derived();
    }

    /// Refuses `action` while a restore is unconfirmed.
    pub(crate) fn check_restore_confirmed(&self, action: &str) -> CommandOutcome {
        if self.is_observing() {
            return refuse(
                Code::Observing,
                format!("{action}: the state was put back from a backup, and nobody has confirmed it yet"),
            );
        }
        Ok(CommandEffect::Unchanged)
    }
}

/// The events of the last command in a ledger. A ledger may end in the middle of one command's entries.
#[derive(Default)]
struct LastCommandEvents {
    /// The time, actor and action, which together identify the command.
    command: Option<(Time, String, String)>,
    events: Vec<Event>,
}

impl LastCommandEvents {
    fn push_statement(&mut self, statement: &LedgerStatement) {
        let command = (statement.at, statement.actor.clone(), statement.action.clone());
        if self.command.as_ref() != Some(&command) {
            (self.command, self.events) = (Some(command), Vec::new());
        }
        if let LedgerFact::Event(event) = &statement.fact {
            self.events.push(event.clone());
        }
    }
}

/// The rows that the replayed entries name.
#[derive(Default)]
pub(crate) struct AffectedRows {
    pub(crate) credentials: BTreeSet<CredentialName>,
    pub(crate) grants: BTreeSet<crate::name::GrantId>,
    /// Who changed each resource.
    declared_by: BTreeMap<String, BTreeSet<String>>,
}
