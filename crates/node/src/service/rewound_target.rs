//! Responds to signs that a target has gone back in time, as after a restore or a restart that lost its users.
//! The signs are an ended login that is enabled again, and a current login, or Revolve's own, that is disabled or refused.
//!
//! - Each new sign starts one test of the target's current logins. A sign that persists starts no further test.
//! - A login that is known to be refused is left to the periodic check, because failed logins can lock an account.
//! - A refused login is replaced by a rotation only if Revolve's own login was lost with it, or any ended login of
//!   the target came back. Otherwise a person may have disabled or changed it on purpose.
//! - The replacement ignores windows and freezes, because the applications are locked out.
//!
//! The leader remembers the signs. Its successor takes them from the target's health and the recorded revivals.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use model::{
    State,
    command::{LoginCheckResult, RecordLoginChecks, StoreCheckResult, TriggerSchedule},
    evidence::EndedLogin,
    name::{CredentialName, TargetName},
    process::attempt::{FailureClass, Liveness},
    resource::{
        credential::{Credential, KeyTimes, ManagedSystem, Version, VersionState},
        health::HealthStatus,
    },
    time::Span,
};
use provider_sdk::preflight::fail_if_blocking;
use tokio::{sync::Mutex, time::Instant};

use super::{
    context::ServiceContext,
    revived_logins::{LoginListing, RevivalScope, list_and_report},
};
use crate::{features::misuse::target_survey::SurveyError, task};

/// The time limit for one request to the target, and for one round of test logins. The next survey tests the rest.
const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CONCURRENT_LOGINS: usize = 4;
/// A refusal that is found longer than this after an ended login came back has another cause.
const SAME_CAUSE_WITHIN: Span = Span::minutes(2);

type VersionKey = (CredentialName, u32);

#[derive(Default)]
pub(crate) struct RewindWatches(Mutex<BTreeMap<TargetName, Arc<Mutex<RewindWatch>>>>);

/// The signs that were last seen at one target, and the work that they have left.
#[derive(Default)]
struct RewindWatch {
    /// Stays set until Revolve has its access back and has retested the logins: some targets need it to prove a refusal.
    is_admin_refused: bool,
    disabled: BTreeSet<VersionKey>,
    refused: BTreeMap<VersionKey, RefusalResponse>,
    untested: BTreeSet<CredentialName>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RefusalResponse {
    Report,
    Replace,
    /// A replacement is started only once, so that a person can abort it.
    Started,
}

/// Tests the current logins of a target, and asks it about the ended ones.
pub(crate) async fn test_logins_now(context: &ServiceContext, target: &TargetName) {
    let listing = list_and_report(context, target, RevivalScope::All, TIMEOUT).await;
    if let Err(error) = &listing {
        tracing::info!(target = %target, error = error.to_string(), "failed to check that ended logins stay disabled");
    }
    follow_signs(context, target, &listing, true).await;
}

/// Tests the target's logins if there is a new sign, and replaces those that it has lost.
pub(super) async fn follow_signs(
    context: &ServiceContext,
    name: &TargetName,
    listing: &Result<LoginListing, SurveyError>,
    has_other_sign: bool,
) {
    let state = context.consensus.local();
    let Some(target) = state.targets().get(name) else { return };
    let has_logins =
        !target.is_manual() && !target.profile().has_key_ring && !target.profile().is_certificate;
    if !has_logins || !state.keeps_evidence() || state.is_observing() {
        return;
    }
    let shared = context.rewind_watches.watch_of(&state, name).await;
    let mut watch = shared.lock().await;
    let is_database = context.tools.lists_sessions(target);
    let has_listed_sign = watch.note_listing(listing, is_database);
    let is_refusal_recorded = is_database && has_lost_admin_login(&state, name);
    watch.is_admin_refused |= is_refusal_recorded;
    let is_access_restored = watch.is_admin_refused && listing.is_ok() && !is_refusal_recorded;
    let needs_retest = is_access_restored && watch.untested.is_empty();
    let has_new_refusal = watch.note_refusals(&context.consensus.local(), name);
    if has_other_sign || has_listed_sign || has_new_refusal || needs_retest {
        watch.untested = state.credentials_at(name).into_iter().cloned().collect();
    }
    if let Err(error) = watch.test_logins(context).await {
        tracing::warn!(target = %name, error = error.to_string(), "failed to record the test logins");
    }
    watch.note_refusals(&context.consensus.local(), name);
    if is_access_restored && watch.untested.is_empty() {
        watch.is_admin_refused = false;
    }
    if listing.is_ok() {
        watch.replace_lost_logins(context).await;
    }
}

/// Tests the current logins that a revived user may be standing in for, because a refusal postpones its ending.
pub(super) async fn test_before_ending(
    context: &ServiceContext,
    state: &State,
    revived: &[EndedLogin],
) -> Result<(), SurveyError> {
    for login in revived {
        let Some(credential) = state.credentials().get(&login.credential) else { continue };
        if !credential.stores.is_empty()
            && credential.strategy.usernames().len() > 1
            && !state.is_current_refused(credential)
            && let Some(version) = version_to_test(state, credential)
        {
            let result = test_login(context, state, (credential.name.clone(), version.number)).await;
            record_changes(context, vec![result]).await?;
        }
    }
    Ok(())
}

/// The credential's current version, unless a rotation may be overwriting it or it is Revolve's own login.
pub(super) fn version_to_test<'a>(state: &'a State, credential: &Credential) -> Option<&'a Version> {
    let version = state.versions().get(&(credential.name.clone(), credential.current?))?;
    let must_work = version.state == VersionState::Active
        && (credential.rotation.is_none() || credential.strategy.has_overlap());
    (must_work && version.sealed.is_some() && !credential.is_admin_of_own_target()).then_some(version)
}

fn has_lost_admin_login(state: &State, name: &TargetName) -> bool {
    let health = state.health_of(&ManagedSystem::Target(name.clone()));
    health.status == HealthStatus::Refused && !health.recovery.is_empty()
}

impl RewindWatches {
    async fn watch_of(&self, state: &State, name: &TargetName) -> Arc<Mutex<RewindWatch>> {
        let mut watches = self.0.lock().await;
        if watches.len() > state.targets().len() {
            watches.retain(|name, _| state.targets().contains(name));
        }
        Arc::clone(watches.entry(name.clone()).or_default())
    }
}

impl RewindWatch {
    /// Returns whether the listing has a new sign. A refusal of Revolve's own access is a sign only at a database, because
    /// elsewhere that access is a token that may simply have expired.
    fn note_listing(&mut self, listing: &Result<LoginListing, SurveyError>, is_database: bool) -> bool {
        match listing {
            Ok(listing) => {
                let is_new = listing.has_new_revival || !listing.disabled.is_subset(&self.disabled);
                self.disabled.clone_from(&listing.disabled);
                is_new
            }
            Err(SurveyError::Target(fault))
                if is_database && fault.class == FailureClass::WrongCredential =>
            {
                !std::mem::replace(&mut self.is_admin_refused, true)
            }
            Err(_) => false,
        }
    }

    /// Decides how to respond to each recorded refusal, and returns whether one is new.
    fn note_refusals(&mut self, state: &State, target: &TargetName) -> bool {
        let known = std::mem::take(&mut self.refused);
        // Any credential's revival counts: a server goes back as a whole, and a user's former password cannot be listed.
        let last_revival = LazyCell::new(|| {
            let versions = state.credentials_at(target).into_iter().flat_map(|name| state.versions_of(name));
            versions.filter_map(|version| version.evidence.as_ref()?.revived).max()
        });
        for check in state.refused_logins() {
            if state.credentials().get(&check.credential).is_none_or(|row| row.target != *target) {
                continue;
            }
            let key = (check.credential.clone(), check.version);
            let created = state.versions().get(&key).map(|version| version.created);
            let has_revival =
                last_revival.is_some_and(|at| Some(at) > created && check.at <= at.plus(SAME_CAUSE_WITHIN));
            let response = match known.get(&key).copied() {
                None | Some(RefusalResponse::Report) if has_revival => RefusalResponse::Replace,
                None if self.is_admin_refused => RefusalResponse::Replace,
                None => RefusalResponse::Report,
                Some(response) => response,
            };
            self.refused.insert(key, response);
        }
        self.refused.keys().any(|key| !known.contains_key(key))
    }

    async fn test_logins(&mut self, context: &ServiceContext) -> Result<(), SurveyError> {
        let deadline = Instant::now() + TIMEOUT;
        while !self.untested.is_empty() && Instant::now() < deadline {
            let state = context.consensus.local();
            let names = Vec::from_iter(self.untested.iter().take(MAX_CONCURRENT_LOGINS).cloned());
            let mut tests = Vec::new();
            for name in &names {
                if let Some(key) = self.key_to_test(&state, name) {
                    tests.push(test_login(context, &state, key));
                }
            }
            record_changes(context, join_all(tests).await).await?;
            for name in &names {
                self.untested.remove(name);
            }
        }
        Ok(())
    }

    fn key_to_test(&self, state: &State, name: &CredentialName) -> Option<VersionKey> {
        let credential = state.credentials().get(name)?;
        let key = (name.clone(), version_to_test(state, credential)?.number);
        // A rotation that waits to see its new login in use could mistake the test login for an application.
        let rotation = credential.rotation.and_then(|id| state.rotations().get(&id));
        let is_watched = rotation.is_some_and(|rotation| rotation.to == credential.current);
        let may_test = !is_watched || self.is_admin_refused || self.disabled.contains(&key);
        (may_test && !self.refused.contains_key(&key)).then_some(key)
    }

    async fn replace_lost_logins(&mut self, context: &ServiceContext) {
        let deadline = Instant::now() + TIMEOUT;
        for (key, response) in &mut self.refused {
            if *response != RefusalResponse::Replace || Instant::now() >= deadline {
                continue;
            }
            match replace_login(context, key).await {
                Ok(next) => *response = next,
                Err(error) => {
                    tracing::info!(credential = %key.0, error = error.to_string(), "cannot replace a lost login yet");
                }
            }
        }
    }
}

/// Starts a rotation once the target passes its check. Returns `Replace` if this must be tried again later.
async fn replace_login(context: &ServiceContext, key: &VersionKey) -> Result<RefusalResponse, SurveyError> {
    let (state, name) = (context.consensus.local(), &key.0);
    let (Some(credential), Some(schedule)) = (state.credentials().get(name), state.schedule_of(name)) else {
        return Ok(RefusalResponse::Replace);
    };
    if credential.rotation.is_some() || schedule.paused.is_some() || state.is_held(name, key.1) {
        return Ok(RefusalResponse::Replace);
    }
    let mut check = task::build_check(&state, &*context.keys, &credential.target, Some(credential))?;
    // This check is repeated until it passes, so it must not add failed logins.
    (check.login, check.candidate) = (None, None);
    let issues = workers::check(check, Arc::clone(&context.tools), TIMEOUT).await?;
    fail_if_blocking(&issues)?;
    // The login may have been restored together with Revolve's own.
    let result = test_login(context, &state, key.clone()).await;
    if result.found != Liveness::Refused {
        record_changes(context, vec![result]).await?;
        return Ok(RefusalResponse::Replace);
    }
    let command = TriggerSchedule { name: schedule.name.clone() };
    match context.consensus.propose("system".into(), command.into()).await? {
        Ok(_) => tracing::warn!(credential = %name, "replacing a login that its target has lost"),
        Err(refusal) => tracing::warn!(credential = %name, %refusal, "failed to replace a lost login"),
    }
    Ok(RefusalResponse::Started)
}

async fn test_login(context: &ServiceContext, state: &State, key: VersionKey) -> LoginCheckResult {
    let (credential, version) = key;
    let request = task::build_login_probe(state, &*context.keys, &credential, version);
    let (found, note) = match request {
        Ok(request) => workers::try_login(request, Arc::clone(&context.tools), TIMEOUT).await,
        Err(error) => (Liveness::Unknown, error.to_string()),
    };
    LoginCheckResult { credential, version, found, note, times: KeyTimes::default(), rights: None }
}

/// Records the results that differ from the last ones. The periodic check soon repeats a test that did not succeed.
async fn record_changes(context: &ServiceContext, results: Vec<LoginCheckResult>) -> Result<(), SurveyError> {
    let state = context.consensus.local();
    let mut command = RecordLoginChecks { login_checks: Vec::new(), stores: Vec::new() };
    for result in results {
        let last = state.login_checks().get(&(result.credential.clone(), result.version));
        let before = last.map_or(Liveness::Live, |last| last.found);
        let hides_refusal = result.found == Liveness::Unknown && before != Liveness::Live;
        // A rotation may have replaced the value during the test.
        let current =
            state.credentials().get(&result.credential).and_then(|row| version_to_test(&state, row));
        if result.found == before || hides_refusal || current.is_none_or(|it| it.number != result.version) {
            continue;
        }
        // The stores were not checked, so their problems stay.
        command.stores.extend(last.map(|last| StoreCheckResult {
            credential: last.credential.clone(),
            version: last.version,
            problems: last.stores.clone(),
            repairs: String::new(),
            first_servers: Vec::new(),
        }));
        command.login_checks.push(result);
    }
    if !command.login_checks.is_empty() {
        context.consensus.propose("system".into(), command.into()).await??;
    }
    Ok(())
}
