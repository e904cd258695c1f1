//! One copy of the cluster. It does what its reconcilers would do, one action at a time.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use archive::{HistoryError, backup::BackupListing};
use cluster::LoggedCommand;
use history::History;
use model::{
    RestoreParams, State, WorkItem, caps,
    cluster::key::RootKeyId,
    command::{
        AddDataKey, AnnounceNode, BeginAttempt, Command, ConfirmRestore, FinishAttempt, LoginCheckResult,
        PutCredential, PutSchedule, RaiseLevel, RecordBackupProgress, RecordLoginChecks, ReportReachable,
        StampedCommand, Tick, TriggerSchedule,
    },
    ledger::{FeedRecord, LedgerChainError},
    level::Level,
    name::NodeId,
    outcome::{CommandEffect, CommandOutcome},
    process::attempt::{FailureClass, Job, StepFailure, StepOutcome},
    resource::schedule::{OverlapEndAction, RotationPolicy},
    restore::{ArchiveWait, BackupStep},
    time::Span,
    timing::Timing,
};
use node::task;
use workers::{backup::BackupInfo, steps};

use super::site::{ArchiveCondition, DisasterSite};
use crate::{rng::SeededRng, secrets::PlaintextSeal, setup};

const NODE: NodeId = NodeId(1);
/// A cluster with nothing due for this long is idle.
const HORIZON: Span = Span::minutes(10);
const MAX_ACTIONS: usize = 200;

pub(super) struct ClusterCopy {
    pub(super) state: State,
    log: Vec<LoggedCommand>,
    applied: u64,
    attempt: Option<RunningAttempt>,
}

struct RunningAttempt {
    job: Job,
    fence: u64,
    outcome: Option<StepOutcome>,
}

impl ClusterCopy {
    /// A cluster whose credential has been rotated once.
    pub(super) async fn found(site: &mut DisasterSite) -> Self {
        let mut cluster = Self { state: State::default(), log: Vec::new(), applied: 0, attempt: None };
        let schedule = setup::schedule(site.number, &mut SeededRng::new(0, 0));
        let name = schedule.name.clone();
        let policy =
            RotationPolicy { on_overlap_end: OverlapEndAction::Retire, max_attempts: 50, ..schedule.policy };
        let timing = Timing::Every { period: Span::days(365), phase: Span(0) };
        let commands: [Command; 10] = [
            RaiseLevel { to: Level::NEWEST }.into(),
            AddDataKey { id: 1, wrapped: vec![1; 8], root: RootKeyId([1; 8]), reason: "founded".into() }
                .into(),
            AnnounceNode { id: NODE, client_address: "node:1".into(), version: "1".into() }.into(),
            ReportReachable { nodes: [NODE].into() }.into(),
            setup::identity().into(),
            model::command::PutTarget { break_glass_roles: Vec::new(), ..setup::target() }.into(),
            PutCredential { stores: Vec::new(), ..setup::credential(site.number, None) }.into(),
            PutSchedule { timing, policy, ..schedule }.into(),
            RecordBackupProgress { step: BackupStep::Started }.into(),
            TriggerSchedule { name }.into(),
        ];
        for command in commands {
            cluster.accept(site, command);
        }
        cluster.settle(site).await;
        assert!(site.works(&site.application));
        cluster
    }

    pub(super) async fn restore(site: &mut DisasterSite) -> Self {
        let (archive, roots) = (Arc::clone(&site.archive), site.roots.clone());
        let rebuild = move || {
            let (cluster, _) = archive::backup::find_clusters(&archive, &roots)?.remove(0);
            tokio::runtime::Handle::current()
                .block_on(BackupListing::read(archive, cluster, roots))?
                .rebuild(None)
        };
        let (replay, damage) = tokio::task::spawn_blocking(rebuild).await.unwrap().unwrap();
        assert!(damage.is_none(), "{damage:?}");
        site.now = site.now.plus(Span::seconds(1));
        // The original may have ended the value with its last action.
        site.was_served = site.works(&site.application);
        let mut state = replay.state;
        let params = RestoreParams {
            at: site.now,
            by: "operator".into(),
            backup_at: state.now(),
            accepted_loss: None,
            skipped_revisions: 1_000,
            is_from_archive: true,
            is_rehearsal: false,
            consumer_records: FeedRecord::default(),
            surviving_secrets: BTreeMap::new(),
        };
        state.restore::<LedgerChainError>([], &params).unwrap();
        let mut restored = Self { state, log: Vec::new(), applied: 1, attempt: None };
        restored.accept(site, RecordBackupProgress { step: BackupStep::Started });
        restored
    }

    pub(super) async fn confirm(&mut self, site: &mut DisasterSite) -> Result<(), HistoryError> {
        site.silence_writers(&self.state.cluster_name());
        site.archive.check_others_have_stopped(&self.state, &site.roots).await?;
        check_writable(site)?;
        site.archive.take_over(&self.state, &site.roots, site.now).await?;
        self.accept(site, ConfirmRestore { reason: "checked".into() });
        Ok(())
    }

    pub(super) async fn restart(&mut self, site: &mut DisasterSite) -> Result<(), HistoryError> {
        self.attempt = None;
        site.archive.read_position(&self.state, &site.roots).await?;
        self.accept(site, AnnounceNode { id: NODE, client_address: "node:1".into(), version: "2".into() });
        Ok(())
    }

    pub(super) fn accept(&mut self, site: &mut DisasterSite, command: impl Into<Command>) {
        self.propose(site, command.into()).unwrap();
    }

    fn propose(&mut self, site: &mut DisasterSite, command: Command) -> CommandOutcome {
        site.now = site.now.plus(Span(10));
        let stamped = StampedCommand { at: site.now, actor: "system".into(), command };
        let outcome = self.state.apply(&stamped);
        drop((self.state.drain_changes(), self.state.drain_ledger(), self.state.drain_audit(0)));
        self.applied += 1;
        self.log.push((self.applied, stamped.encode().into()));
        site.fetch_from(&self.state);
        outcome
    }

    /// Acts until nothing is left to do, or only what the target's outage holds up.
    pub(super) async fn settle(&mut self, site: &mut DisasterSite) {
        let limit = if site.is_target_reachable() { MAX_ACTIONS } else { 8 };
        for _ in 0..limit {
            if !self.act(site).await {
                return;
            }
        }
        assert!(
            !site.is_target_reachable(),
            "the cluster does not settle: {:?}",
            self.state.rotations().values().last()
        );
    }

    /// Takes the next action, and returns `false` if there is none.
    pub(super) async fn act(&mut self, site: &mut DisasterSite) -> bool {
        if let Some(RunningAttempt { job, fence, outcome: Some(outcome) }) =
            self.attempt.take_if(|it| it.outcome.is_some())
        {
            // A revocation may have cancelled the attempt.
            drop(self.propose(site, FinishAttempt { job, fence, outcome, begin_next_on: None }.into()));
            return true;
        }
        if let Some(RunningAttempt { job, fence, .. }) = self.attempt {
            self.keep_archive_current(site).await;
            self.attempt =
                Some(RunningAttempt { job, fence, outcome: Some(self.perform(site, job, fence).await) });
            return true;
        }
        if let Some((job, attempt)) = self.state.attempts_of(NODE).pop() {
            let outcome = Some(StepOutcome::Unknown { message: "no node runs it".into() });
            self.attempt = Some(RunningAttempt { job, fence: attempt.fence, outcome });
            return true;
        }
        if let Some(WorkItem { job, step, .. }) = self.state.collect_ready_work(NODE, site.now).pop() {
            let begun = self.propose(site, BeginAttempt { job, step, node: NODE, measured: None }.into());
            if let Ok(CommandEffect::Begun { fence }) = begun {
                self.attempt = Some(RunningAttempt { job, fence, outcome: None });
            }
            return true;
        }
        self.keep_archive_current(site).await || self.check_logins(site).await || self.wait(site)
    }

    async fn perform(&self, site: &DisasterSite, job: Job, fence: u64) -> StepOutcome {
        let work = self.state.begun_work(job, fence).filter(|work| {
            self.state.is_attempt_archived(fence)
                || self.state.archive_wait(job, work.step) != ArchiveWait::UntilArchived
        });
        let Some(work) = work else {
            let failure = StepFailure::new(FailureClass::Unreachable, "not started".into());
            return StepOutcome::Failed { failure, retry_after: Span::seconds(1) };
        };
        match task::build_task(&self.state, &PlaintextSeal, &work) {
            Ok(task) => steps::step(&task, &site.target).await,
            Err(error) => error.to_outcome(),
        }
    }

    /// Returns whether that has changed anything.
    async fn keep_archive_current(&mut self, site: &mut DisasterSite) -> bool {
        let has_problem = self.state.backup_progress().is_some_and(|progress| progress.problem.is_some());
        let is_reported = has_problem && site.archive_condition != ArchiveCondition::Healthy;
        if self.state.is_observing() || self.state.has_archived_all_records() || is_reported {
            return false;
        }
        if let Err(error) = self.upload(site).await {
            assert_ne!(site.archive_condition, ArchiveCondition::Healthy, "{error}");
            self.accept(site, RecordBackupProgress { step: BackupStep::Failed(error.to_string()) });
        }
        true
    }

    pub(super) async fn upload(&mut self, site: &mut DisasterSite) -> Result<(), HistoryError> {
        check_writable(site)?;
        let (progress, root) = (self.state.backup_progress().unwrap(), Arc::clone(&site.roots[0]));
        // As a node does, because anything may have happened to an archive during its outage.
        if progress.problem.is_some() {
            site.archive.read_position(&self.state, &site.roots).await?;
        }
        let (after, point) = (progress.archived.index, self.state.backup_point(self.applied));
        let step = if progress.full.is_some() {
            let commands = self.log.iter().filter(|(index, _)| *index > after).cloned().collect();
            let bytes = site.archive.store_log(&self.state, (after, self.applied), commands, root).await?;
            BackupStep::LogStored { point, bytes }
        } else {
            site.archive
                .store_full(Arc::new(self.state.clone()), self.applied, &History::default(), root)
                .await?;
            BackupStep::FullStored { point, root_key: None, restarts_log: true }
        };
        site.archive
            .write_head(&self.state, &BackupInfo::of(&self.state, self.applied, 0), &site.roots)
            .await?;
        self.accept(site, RecordBackupProgress { step });
        Ok(())
    }

    async fn check_logins(&mut self, site: &mut DisasterSite) -> bool {
        let mut login_checks = Vec::new();
        let due = Vec::from_iter(self.state.versions_due_for_login_check(None, site.now));
        for version in due {
            let (credential, version) = (version.credential.clone(), version.number);
            let request = task::build_login_probe(&self.state, &PlaintextSeal, &credential, version).unwrap();
            let (found, note) =
                workers::try_login(request, Arc::new(site.target.clone()), Duration::from_secs(60)).await;
            login_checks.push(LoginCheckResult {
                credential,
                version,
                found,
                note,
                times: Default::default(),
                rights: None,
            });
        }
        let has_checked = !login_checks.is_empty();
        if has_checked {
            self.accept(site, RecordLoginChecks { login_checks, stores: Vec::new() });
        }
        has_checked
    }

    fn wait(&mut self, site: &mut DisasterSite) -> bool {
        let timers = self.state.next_due().into_iter().chain(self.state.next_work_at(site.now));
        let checks = self.state.awaited_login_checks().map(|check| check.at.plus(caps::LOGIN_RECHECK_DELAY));
        let has_open_jobs = self.state.open_jobs().next().is_some();
        let next = if has_open_jobs { timers.chain(checks).min() } else { checks.min() };
        let Some(next) = next.filter(|at| *at < site.now.plus(HORIZON)) else { return false };
        site.now = site.now.max(next);
        self.accept(site, Tick {});
        true
    }
}

fn check_writable(site: &DisasterSite) -> Result<(), HistoryError> {
    if site.archive_condition == ArchiveCondition::Healthy {
        return Ok(());
    }
    Err(HistoryError::Storage {
        archive: "simulated".into(),
        reason: format!("{:?}", site.archive_condition),
    })
}
