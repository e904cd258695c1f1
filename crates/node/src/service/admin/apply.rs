//! Applies declared resources, or reports what applying them would change.
//!
//! The whole request is parsed, validated, sealed, simulated and authorized before any other system is contacted, and
//! checked there before the first command is proposed, so that a file with an error changes nothing. Unchanged resources
//! are skipped. Commands are proposed kind by kind, in dependency order.

mod adopted_login;
mod adoption_checks;
mod commit;
mod findable;
mod notes;
mod pattern_checks;
mod pending_changes;
mod permissions;
mod plan;
mod readers;
mod route_check;
mod routes;
mod simulation;
mod store_checks;
mod target_checks;

use std::sync::Arc;

use api::v1;
use model::{
    State,
    command::{Command, PutCredential, RecordSources},
    level::Level,
    outcome::CommandEffect,
    time::{Span, Time},
};
pub(super) use permissions::check_losses;
use plan::{PlannedChange, SecretUse, SuppliedSecret, plan_changes};
pub(crate) use route_check::Operator;
use simulation::{ApplySimulation, simulate_apply, simulate_on_state, validate_identities};
pub(super) use target_checks::describe_issue;

use super::schedule;
use crate::{error::CallError, service::call::ApiCall};

/// The maximum number of concurrent proposals of one call.
const MAX_CONCURRENT_PROPOSALS: usize = 256;

pub(super) async fn apply(call: &ApiCall, request: v1::ApplyRequest) -> Result<v1::ApplyResponse, CallError> {
    apply_adoption(call, request, None).await
}

/// Applies the resources, and records `unclaimed_user` with the value that they adopt.
pub(super) async fn apply_adoption(
    call: &ApiCall,
    request: v1::ApplyRequest,
    unclaimed_user: Option<String>,
) -> Result<v1::ApplyResponse, CallError> {
    let v1::ApplyRequest { resources, dry_run, brief, compare_only, accept_loss } = request;
    if compare_only {
        return compare(call, resources, dry_run, brief).await;
    }
    let needs_current = dry_run || !call.is_admin();
    let (planned_on, mut planned) = plan_request(call, resources, needs_current).await?;
    for (_, command) in &mut planned {
        if let Command::PutCredential(PutCredential { adopt: Some(adopt), .. }) = command {
            adopt.unclaimed_user.clone_from(&unclaimed_user);
        }
    }
    if !needs_current && let Some(expected) = validate_identities(call, &planned_on, &planned) {
        // A brief response does not need the state, which is dropped here, before the wait for the commit.
        let before = (!brief).then_some(planned_on);
        let notes = vec![notes::ChangeNotes::default(); planned.len()];
        let effects = commit::commit_as_admin(call, &planned, &expected).await?;
        return finish(call, planned, effects, notes, before).await;
    }
    permissions::check_names(call, &planned_on, &planned)?;
    let operator_state = (!call.is_admin()).then(|| Arc::clone(&planned_on));
    let operator = operator_state.as_deref().map(|state| Operator::new(call, state, &planned));
    let (before, mut simulation) = simulate_apply(call, planned_on, &planned, needs_current).await?;
    permissions::check(call, operator.as_ref(), &before, &planned, &simulation)?;
    check_losses(call, [&before, &simulation.after], accept_loss || dry_run)?;
    let retired = adoption_checks::check_not_revoked(call, &before, &planned)?;
    let mut notes = adopted_login::try_adopted_passwords(call, &before, &mut planned).await?;
    // The test logins may have corrected the users of adopted values.
    if planned.iter().any(|(change, _)| change.verified_username.is_some()) {
        simulation = simulate_on_state(call, &before, &planned).await?;
    }
    adoption_checks::check(
        call,
        operator.as_ref(),
        [&before, &simulation.after],
        &planned,
        retired,
        &mut notes,
    )?;
    pattern_checks::check_matched_users(call, [&before, &simulation.after], &planned).await?;
    permissions::add_notes([&before, &simulation.after], &planned, dry_run, &mut notes);
    readers::add_notes([&before, &simulation.after], &planned, dry_run, &mut notes);
    let mut notes = target_checks::check_targets(call, &before, &simulation, &planned, notes).await?;
    store_checks::check_stores(call, &before, &simulation, &planned, &mut notes).await?;
    if dry_run {
        let effects = simulation.effects_with_follow_ups().collect();
        return build_response(
            call,
            planned,
            effects,
            notes,
            (!brief).then_some([&before, &simulation.after]),
        );
    }
    // Drop the copies of the state before waiting for the commit: each keeps old parts of the changed tables in memory.
    let before = (!brief).then_some(before);
    let expected = simulation.into_expected_changes();
    let effects = match &operator {
        Some(operator) => commit::commit_as_operator(call, operator, &planned).await?,
        None => commit::commit_as_admin(call, &planned, &expected).await?,
    };
    finish(call, planned, effects, notes, before).await
}

/// Completes a committed request. `before` is the state before the commit, or `None` for a brief response.
async fn finish(
    call: &ApiCall,
    planned: Vec<(PlannedChange, Command)>,
    effects: Vec<CommandEffect>,
    notes: Vec<notes::ChangeNotes>,
    before: Option<Arc<State>>,
) -> Result<v1::ApplyResponse, CallError> {
    record_sources(call, &planned).await?;
    let after = call.local_state();
    build_response(call, planned, effects, notes, before.as_deref().map(|before| [before, &after]))
}

/// Reports the changes without using a secret or contacting another system, so that any reader may ask for them.
async fn compare(
    call: &ApiCall,
    resources: Vec<v1::Resource>,
    dry_run: bool,
    brief: bool,
) -> Result<v1::ApplyResponse, CallError> {
    if !dry_run {
        return Err(document::FieldError::new("compare_only", "requires `dry_run`").into());
    }
    let before = call.current_state().await?;
    let planned = plan_changes(call, &before, resources, SecretUse::Ignore).await?;
    let simulation = simulate_on_state(call, &before, &planned).await?;
    let (effects, mut notes) =
        (simulation.effects_with_follow_ups().collect(), vec![notes::ChangeNotes::default(); planned.len()]);
    permissions::add_notes([&before, &simulation.after], &planned, dry_run, &mut notes);
    readers::add_notes([&before, &simulation.after], &planned, dry_run, &mut notes);
    build_response(call, planned, effects, notes, (!brief).then_some([&before, &simulation.after]))
}

/// Records the Git files that the resources came from. A limited token leaves those outside its scope as they are.
async fn record_sources(call: &ApiCall, planned: &[(PlannedChange, Command)]) -> Result<(), CallError> {
    let state = call.local_state();
    let changed = planned.iter().filter_map(|(change, command)| {
        let (resource, source) = (format!("{}/{}", change.kind, change.name), change.source.clone()?);
        let is_changed = state.level() >= Level::FOURTH && state.source_of(&resource) != source;
        (is_changed && call.check_token_scope(&state, command).is_ok()).then_some((resource, source))
    });
    for batch in changed.collect::<Vec<_>>().chunks(MAX_CONCURRENT_PROPOSALS) {
        let command = RecordSources { sources: batch.iter().cloned().collect() };
        call.propose(command).await.map_err(CallError::after_partial_commit)?;
    }
    Ok(())
}

/// `states` are those before and after the changes, or `None` for a brief response.
fn build_response(
    call: &ApiCall,
    planned: Vec<(PlannedChange, Command)>,
    effects: Vec<CommandEffect>,
    notes: Vec<notes::ChangeNotes>,
    states: Option<[&State; 2]>,
) -> Result<v1::ApplyResponse, CallError> {
    let results: Vec<_> = planned.into_iter().map(|(planned, _)| planned).zip(effects).collect();
    let now = call.now();
    let changes = results.into_iter().zip(notes).map(|((planned, effect), notes)| {
        let change = match states {
            None => brief_change(planned, &effect),
            Some([before, after]) => full_change(planned, &effect, before, after, now)?,
        };
        let (note_codes, notes) = notes.into_codes_and_texts();
        Ok::<_, CallError>(v1::ResourceChange { notes, note_codes, ..change })
    });
    let mut changes: Vec<_> = changes.collect::<Result<_, _>>()?;
    if let Some([_, after]) = states {
        schedule::annotate_deferrals(after, now, &mut changes);
    }
    Ok(v1::ApplyResponse { changes })
}

/// Plans against the local state if possible, because the model validates every command again on commit. The current
/// state is needed only for refusals, dry runs, operators, targets, sign-ins, teams, changed timings and omitted review
/// dates.
async fn plan_request(
    call: &ApiCall,
    resources: Vec<v1::Resource>,
    must_be_current: bool,
) -> Result<(Arc<State>, Vec<(PlannedChange, Command)>), CallError> {
    let local = call.local_state();
    // These commands keep a setting of the stored resource, which this node may not have seen yet: a schedule its phase,
    // a target its `secrets.findable`, and a sign-in its limits.
    let needs_current = |(_, command): &(PlannedChange, Command)| {
        let Command::PutSchedule(put) = command else {
            return matches!(command, Command::PutTarget(_) | Command::PutSignIn(_));
        };
        local.schedules().get(&put.name).is_none_or(|old| old.timing != put.timing)
    };
    // A stale state would undo a review that this node has not seen yet.
    let omits_review_date = resources.iter().any(|resource| {
        matches!(&resource.kind, Some(v1::resource::Kind::Identity(identity)) if identity.review_by_ms == 0)
    });
    let declares_teams =
        resources.iter().any(|resource| matches!(document::teams::declared(resource), Ok(Some(_))));
    if !must_be_current
        && !declares_teams
        && !omits_review_date
        && let Ok(planned) = plan_changes(call, &local, resources.clone(), SecretUse::Seal).await
        && !planned.iter().any(needs_current)
    {
        return Ok((local, planned));
    }
    let current = call.current_state().await?;
    let planned = plan_changes(call, &current, resources, SecretUse::Seal).await?;
    Ok((current, planned))
}

fn brief_change(planned: PlannedChange, effect: &CommandEffect) -> v1::ResourceChange {
    let action = if *effect == CommandEffect::Unchanged {
        v1::ChangeAction::Unchanged
    } else if planned.is_new {
        v1::ChangeAction::Created
    } else {
        v1::ChangeAction::Changed
    };
    v1::ResourceChange {
        kind: v1::ResourceKind::from(planned.kind).into(),
        name: planned.name,
        action: action.into(),
        secret_changed: planned.secret == SuppliedSecret::Changed,
        ..Default::default()
    }
}

fn full_change(
    planned: PlannedChange,
    effect: &CommandEffect,
    before: &State,
    after: &State,
    now: Time,
) -> Result<v1::ResourceChange, CallError> {
    let (kind, name) = (planned.kind, planned.name.as_str());
    let [old_resource, new_resource] = [before, after].map(|state| kind.get(state, name, now));
    let fire_times = planned.timing.as_ref().map(|timing| schedule::next_fire_times(after, timing, now));
    let fire_times =
        fire_times.unwrap_or_default().into_iter().map(|fire| with_jitter(fire, planned.jitter)).collect();
    Ok(v1::ResourceChange {
        before: old_resource?,
        after: new_resource?,
        next: fire_times,
        ..brief_change(planned, effect)
    })
}

fn with_jitter(fire: v1::FireTime, delay: Span) -> v1::FireTime {
    if delay == Span(0) {
        return fire;
    }
    let notes = [fire.note, format!("its jitter is {delay}")];
    let note = notes.iter().filter(|note| !note.is_empty()).cloned().collect::<Vec<_>>().join("; ");
    v1::FireTime { at_ms: Time(fire.at_ms).plus(delay).0, note, ..fire }
}
