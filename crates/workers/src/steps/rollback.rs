//! Undoes what an aborted rotation has done, and nothing more.

use std::{ops::ControlFlow, time::Duration};

use futures::future::join_all;
use model::{
    process::attempt::{FailureClass, PlaceObservation, StepOutcome, UnfinishedStep, VersionObservation},
    time::Span,
};
use provider_sdk::{
    Fault, KeyRules, Login, Probe, Provider, RetireRequest, ValueOrigin, bundle::Bundle,
    store::find_store_kind,
};
use tokio::time::Instant;

use super::{
    StepTools, describe_closed_sessions, done, join_notes,
    keys::{describe_lost_token, list_key_ids, overwrites_current, retire_lost_keys},
    lost_value, open_sessions, own_keys, placeholder,
    places::missed_sessions,
    proof,
    readers::STORE_TIMEOUT,
    rights,
    rotation::{
        admin_not_disabled, bundle, candidate, disables_admin, install_request, next_user, with_store_context,
    },
    steady, wait_for_delay,
};
use crate::{
    crash::crash_point,
    deadline::{self, at_most},
    placement::StorePlacement,
    task::{InstallProgress, OpenedVersion, RotationContext, StepTask},
};

/// Failed attempts to remove an unused candidate from a store before the abort goes on without that.
const UNSTAGE_RETRIES: u32 = 3;
/// The target cannot tell them from the sessions of the restored password, which an abort must not close.
const SESSIONS_LEFT_OPEN: &str = "any sessions of the aborted password stay open";

/// Restores the target, then the stores, and then retires the candidate. The old login must work before consumers
/// return to it.
pub(super) async fn rollback(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: Result<Box<dyn Provider>, Fault>,
) -> Result<StepOutcome, Fault> {
    let current = rotation.current.as_ref();
    let Some(candidate) = &rotation.candidate else { return Ok(done("nothing had been prepared")) };
    let has_value = !candidate.login.material.is_empty();
    // Retiring a candidate may disable its whole user, whose present password an application or Revolve may be using.
    if !has_reached_target(task, rotation, tools, provider.as_deref().map_err(Fault::clone), candidate)
        .await?
    {
        return unstage(task, rotation, tools, candidate).await;
    }
    let provider = provider?;
    let provider = provider.as_ref();
    if rotation.is_own_login && current.is_none() {
        return Err(Fault::permanent("there is no older value of Revolve's own login to return to"));
    }
    if lost_value::was_replaced(rotation, provider).await? {
        return Ok(StepOutcome::Unfinished(UnfinishedStep::Irreversible));
    }
    let rules = tools.key_rules(&task.target);
    let early_outcome = match current {
        Some(current) => restore_target(task, rotation, tools, provider, &current.login).await?,
        None => placeholder::issue_if_needed(task, rotation, rules, provider).await?,
    };
    if let Some(outcome) = early_outcome {
        return Ok(outcome);
    }
    crash_point!("rollback.target");
    let rights_note = match Box::pin(rights::confirm_before_returning(task, rotation, tools, provider)).await
    {
        ControlFlow::Continue(note) => note,
        ControlFlow::Break(outcome) => return Ok(outcome),
    };
    if !has_value {
        let notes = retire_lost_keys(rotation, &candidate.login.principal, rules, provider).await?;
        let with_notes = |text: &str| join_notes([vec![text.to_owned()], notes.clone()].concat());
        let waiting =
            wait_for_delay(rotation, rules.usable_after, &with_notes("list a key that it may have issued"));
        return Ok(
            waiting.unwrap_or_else(|| done(with_notes("Revolve had received no value from the target")))
        );
    }
    let mut notes = restore_stores(task, rotation, tools, candidate).await?;
    notes.extend(rights_note);
    if rotation.is_reverting
        && let Some(version) = current
    {
        let (previous, aborted) = (version.number, candidate.number);
        notes.push(format!(
            "version {previous} logs in; version {aborted} is kept until its users have switched back"
        ));
        return Ok(done(join_notes(notes)));
    }
    retire_candidate(task, rotation, tools, provider, notes).await
}

async fn retire_candidate(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
    mut notes: Vec<String>,
) -> Result<StepOutcome, Fault> {
    let (candidate, current, rules) =
        (candidate(rotation)?, rotation.current.as_ref(), tools.key_rules(&task.target));
    let request = RetireRequest { login: &candidate.login, survivor: current.map(|version| &version.login) };
    if disables_admin(task, &request) {
        return Err(admin_not_disabled(&candidate.login.principal));
    }
    let target_may_ignore_deletion = rotation.waited < rules.usable_after
        && !is_known_to_target(rotation, candidate, rules, provider).await?;
    let mut unclosed = Vec::new();
    if tools.capabilities(&task.target)?.origin == ValueOrigin::Issued
        && let Some(reason) = Box::pin(own_keys::reason_to_keep(rotation, candidate, rules, provider)).await?
    {
        notes.push(reason);
    } else if can_distinguish_sessions(task, tools, candidate, current)? {
        unclosed = retire_and_close_sessions(task, rotation, provider, &request, &mut notes).await?;
    } else {
        notes.push(provider.retire(&request).await?);
        if tools.capabilities(&task.target)?.origin == ValueOrigin::Generated {
            notes.push(SESSIONS_LEFT_OPEN.to_owned());
        }
    }
    if target_may_ignore_deletion
        && let Some(waiting) =
            wait_for_delay(rotation, rules.usable_after, "know the aborted value, and delete it")
    {
        return Ok(waiting);
    }
    let restored = match current {
        Some(version) => format!("version {} logs in", version.number),
        None => "there was no previous version".to_owned(),
    };
    if rotation.proof.keeps_evidence && !task.target.profile().is_certificate {
        notes.push(restored);
        return prove_candidate_refused(task, rotation, tools, provider, notes, unclosed).await;
    }
    for _ in 0..steady::tests_per_round(rules.refused_after) {
        match tools.provider(&task.target, task.access.as_ref())?.probe(&candidate.login).await {
            Probe::Refused(_) => {}
            // The issuer has confirmed the revocation, and may have no other way to report it.
            Probe::Live if task.target.profile().is_certificate => {}
            Probe::Live | Probe::Admitted(_) => {
                return wait_for_delay(rotation, rules.refused_after, "refuse the aborted value").ok_or_else(
                    || Fault::retryable(format!("`{}` still logs in", candidate.login.principal)),
                );
            }
            Probe::Unknown(fault) => return Err(fault),
            Probe::Untestable(reason) => return Err(Fault::permanent(reason)),
        }
    }
    notes.push(restored);
    Ok(done(join_notes(notes)))
}

/// Returns the places where sessions of the candidate may still be open.
async fn retire_and_close_sessions(
    task: &StepTask,
    rotation: &RotationContext,
    provider: &dyn Provider,
    request: &RetireRequest<'_>,
    notes: &mut Vec<String>,
) -> Result<Vec<PlaceObservation>, Fault> {
    // If the install is not recorded, a retry after the retirement would find the candidate refused, and close no session.
    // Sessions are therefore also closed before the retirement, where a failure can still be retried a few times.
    let mut closed_early = 0;
    if rotation.install != InstallProgress::Installed {
        match provider.sever(request).await {
            Ok(closed) => closed_early = closed.count,
            Err(fault) if fault.class.is_transient() && task.failures < open_sessions::MAX_RETRIES => {
                return Err(fault);
            }
            Err(fault) => notes.push(format!("the first attempt to close its sessions failed: {fault}")),
        }
    }
    let hidden = open_sessions::describe(task, provider).await?;
    notes.push(provider.retire(request).await?);
    let mut closed = provider.sever(request).await?;
    closed.count += closed_early;
    notes.push(describe_closed_sessions(&closed));
    let exception = open_sessions::to_exception(task, hidden.as_deref(), None, false);
    Ok(closed.missed.iter().map(|(place, reason)| missed_sessions(place, reason)).chain(exception).collect())
}

/// Tests the candidate like any retired version. If a result is provisional, a follow-up rotation repeats the test.
async fn prove_candidate_refused(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
    mut notes: Vec<String>,
    unclosed: Vec<PlaceObservation>,
) -> Result<StepOutcome, Fault> {
    let retirement = RotationContext {
        retiring: vec![candidate(rotation)?.clone()],
        survivor: rotation.current.clone(),
        waited: Span(0),
        ..rotation.clone()
    };
    let outcome = proof::prove_refused(task, &retirement, tools, provider).await?;
    if let StepOutcome::StillLive { message, .. } = outcome {
        return Err(Fault::retryable(message));
    }
    let StepOutcome::Observed { note, mut places, .. } = outcome else { return Ok(outcome) };
    let version = candidate(rotation)?.number;
    for observation in unclosed {
        places.retain(|tested| tested.observation.place != observation.place);
        places.push(VersionObservation { version, observation });
    }
    notes.push(note);
    Ok(StepOutcome::observed(proof::summarize(notes, &places), places))
}

/// A target that needs time to know a new key responds to its deletion with "not found", and accepts it later.
async fn is_known_to_target(
    rotation: &RotationContext,
    candidate: &OpenedVersion,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<bool, Fault> {
    // Such a value is ended by overwriting it, which does not depend on finding it.
    if rules.replaces_in_place || !rotation.proof.evidence_of(candidate.number).accepted.is_empty() {
        return Ok(true);
    }
    if rotation.strategy.usernames().contains(&candidate.login.principal.as_str()) {
        return Ok(provider.probe(&candidate.login).await.is_accepted());
    }
    Ok(list_key_ids(next_user(rotation), rules, provider).await?.contains(&candidate.login.principal))
}

/// Makes `current` work again. Returns the step's outcome if it cannot: a target never takes back a value that it issued.
async fn restore_target(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
    current: &Login,
) -> Result<Option<StepOutcome>, Fault> {
    let (candidate, rules) = (&candidate(rotation)?.login, tools.key_rules(&task.target));
    let has_value = !candidate.material.is_empty();
    let is_overwriting = overwrites_current(rotation, rules);
    let is_ended =
        (is_overwriting && has_value) || matches!(provider.probe(current).await, Probe::Refused(_));
    match tools.capabilities(&task.target)?.origin {
        // The rotation has not touched this user, so somebody else has locked it or changed its password on purpose.
        ValueOrigin::Generated if is_ended && current.principal != candidate.principal => {
            if matches!(provider.probe(candidate).await, Probe::Live) {
                return Ok(Some(StepOutcome::Unfinished(UnfinishedStep::Irreversible)));
            }
            return Err(Fault::retryable(format!(
                "`{}` is refused, although this rotation has not changed it: restore its login at the target",
                current.principal
            )));
        }
        ValueOrigin::Generated if is_ended => {
            drop(provider.install(&install_request(rotation, current)).await?)
        }
        ValueOrigin::Issued if is_ended && rules.rotates_itself && !has_value => {
            let notes = retire_lost_keys(rotation, &candidate.principal, rules, provider).await?;
            return Ok(Some(done(join_notes([vec![describe_lost_token(current)], notes].concat()))));
        }
        ValueOrigin::Issued if is_ended => {
            return Ok(Some(StepOutcome::Unfinished(UnfinishedStep::Irreversible)));
        }
        ValueOrigin::Generated | ValueOrigin::Issued => {}
    }
    if let Err(fault) = provider.verify(current).await {
        // If the server lets this node in with any password, the probe above could not see that the old password is gone.
        // It is put back anyway, because the server still checks the passwords of applications.
        if fault.class == FailureClass::Permanent
            && rules.has_one_password
            && current.principal == candidate.principal
        {
            provider.install(&install_request(rotation, current)).await?;
            return Err(fault.with_context("the old password was put back, but cannot be tested"));
        }
        return Err(fault);
    }
    // The consumers that are about to return to this user need a session, and not only an accepted password.
    if rotation.is_reverting && current.principal != candidate.principal {
        let for_consumers = provider.probe_for_consumers(current).await.map(|(_, probe)| probe);
        for probe in for_consumers.into_iter().chain([provider.probe(current).await]) {
            if let Probe::Admitted(reason) = probe {
                return Err(Fault::retryable(format!(
                    "consumers cannot return to `{}` until it gets a session: {reason}",
                    current.principal
                )));
            }
        }
    }
    if !is_overwriting {
        return Ok(None);
    }
    Ok(wait_for_delay(rotation, rules.refused_after, "show whether it replaced the value"))
}

async fn has_reached_target(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: Result<&dyn Provider, Fault>,
    candidate: &OpenedVersion,
) -> Result<bool, Fault> {
    let login = &candidate.login;
    match rotation.install {
        InstallProgress::Installed => Ok(true),
        // The target may have issued a value whose response was lost.
        InstallProgress::Uncertain if login.material.is_empty() => Ok(true),
        InstallProgress::Uncertain => is_accepted(task, tools, provider?, login).await,
        InstallProgress::NotInstalled if login.material.is_empty() => Ok(false),
        // An install that failed at one server may have succeeded at another, so a target that answers is still checked.
        // One that does not answer must not hold up the abort.
        InstallProgress::NotInstalled => Ok(match provider {
            Ok(provider) => is_accepted(task, tools, provider, login).await == Ok(true),
            Err(_) => false,
        }),
    }
}

/// Removes a candidate that never reached the target from the stores.
async fn unstage(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    candidate: &OpenedVersion,
) -> Result<StepOutcome, Fault> {
    let name = &candidate.login.principal;
    let restored = match candidate.login.material.is_empty() {
        true => Ok(Vec::new()),
        false => restore_stores(task, rotation, tools, candidate).await,
    };
    let unchanged = match rotation.install {
        InstallProgress::NotInstalled => format!("the new value was never installed; `{name}` is unchanged"),
        InstallProgress::Uncertain | InstallProgress::Installed => {
            format!("the new value was not found at the target; `{name}` is unchanged")
        }
    };
    match restored {
        Ok(notes) => Ok(done(join_notes([vec![unchanged], notes].concat()))),
        // The store may be the very reason why the install failed. A staged value is given to no consumer.
        Err(fault) if !fault.class.is_transient() || task.failures >= UNSTAGE_RETRIES => {
            Ok(done(format!("{unchanged}. An unused copy of it may remain staged in {fault}")))
        }
        Err(fault) => Err(fault),
    }
}

/// Whether any place of the target has exactly this value: it accepts the login and refuses a wrong password.
async fn is_accepted(
    task: &StepTask,
    tools: &dyn StepTools,
    provider: &dyn Provider,
    login: &Login,
) -> Result<bool, Fault> {
    let (mut is_live, mut last_fault) = (false, None);
    for (_, probe) in provider.probe_everywhere(login).await {
        match probe {
            Probe::Live | Probe::Admitted(_) => is_live = true,
            Probe::Unknown(fault) => last_fault = Some(fault),
            Probe::Refused(_) | Probe::Untestable(_) => {}
        }
    }
    if !is_live {
        return last_fault.map_or(Ok(false), Err);
    }
    let wrong = Login::new(
        &login.principal,
        login.material.with_all_replaced(&tools.generate_password(&task.target.secrets)),
    );
    match provider.probe(&wrong).await {
        Probe::Live | Probe::Admitted(_) => Ok(false),
        Probe::Refused(_) | Probe::Untestable(_) => Ok(true),
        Probe::Unknown(fault) => Err(fault),
    }
}

/// Restores every store, even if one fails. Returns a note for each secret that was left alone or is repaired later.
async fn restore_stores(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    candidate: &OpenedVersion,
) -> Result<Vec<String>, Fault> {
    let previous = rotation.current.as_ref().map(|version| bundle(task, rotation, version)).transpose()?;
    let bundle = bundle(task, rotation, candidate)?;
    // The reverse overlap repairs such a store, and keeps the aborted version working until it has.
    let is_repaired_later = |placement: &StorePlacement| {
        rotation.is_reverting
            && rotation.proof.stores.is_some()
            && find_store_kind(&placement.store.kind).is_ok_and(|kind| kind.can_read_back())
    };
    let mut restores = Vec::new();
    for placement in &rotation.placements {
        let limit = store_time_limit(task.failures == 0 || is_repaired_later(placement));
        restores.push(at_most(limit, Box::pin(restore_store(tools, placement, &bundle, previous.as_ref()))));
    }
    let results = join_all(restores).await;
    let mut notes = Vec::new();
    for (placement, result) in rotation.placements.iter().zip(results) {
        let restored = result.unwrap_or_else(|| {
            let fault = Fault::unreachable("the store does not respond");
            Err(with_store_context(fault, placement.store.name.as_str(), &placement.path))
        });
        match restored {
            Err(fault) if is_repaired_later(placement) => notes.push(format!("will retry {}", fault.message)),
            other => notes.extend(other?),
        }
    }
    Ok(notes)
}

/// Consumers switch only once the step reports that a store is at fault, so a store must time out before the step
/// does. A retry gets most of the step's time, so that a store that is merely slow succeeds.
pub(super) fn store_time_limit(are_consumers_waiting: bool) -> Duration {
    let Some(end) = deadline::current() else { return STORE_TIMEOUT };
    let remaining = end.saturating_duration_since(Instant::now());
    if are_consumers_waiting { STORE_TIMEOUT.min(remaining / 2) } else { remaining / 10 * 9 }
}

/// Returns a note if the secret is left as it is, because it is no longer this credential's.
async fn restore_store(
    tools: &dyn StepTools,
    placement: &StorePlacement,
    bundle: &Bundle,
    previous: Option<&Bundle>,
) -> Result<Option<String>, Fault> {
    let with_context = |fault| with_store_context(fault, placement.store.name.as_str(), &placement.path);
    let store = tools.store(placement).await.map_err(with_context)?;
    let Err(fault) = store.restore(&placement.path, bundle, previous).await else { return Ok(None) };
    if fault.class == FailureClass::RejectedByTarget
        && let Ok(Some(stored)) = store.read(&placement.path).await
        && let Ok(declared) = bundle.with_keys(&placement.keys)
        && placement.claims.check(&placement.path, &stored, &declared).is_err()
    {
        return Ok(Some(format!("nothing was rolled back in {}", with_context(fault).message)));
    }
    Err(with_context(fault))
}

/// Whether the candidate's sessions can be closed without closing those of the version being restored.
pub(super) fn can_distinguish_sessions(
    task: &StepTask,
    tools: &dyn StepTools,
    candidate: &OpenedVersion,
    current: Option<&OpenedVersion>,
) -> Result<bool, Fault> {
    let same_user = current.is_some_and(|current| current.login.principal == candidate.login.principal);
    Ok(!same_user || tools.capabilities(&task.target)?.distinguishes_sessions)
}
