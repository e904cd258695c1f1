//! Applies declared resources, or reports what applying them would change.
//!
//! The whole request is parsed, validated, sealed and simulated before the first command is proposed, so that a file
//! with an error changes nothing. Unchanged resources are skipped. Commands are proposed kind by kind, in dependency
//! order.

mod findable;
mod permissions;
mod plan;
mod secret_redirects;
mod store_checks;
mod target_checks;

use std::sync::Arc;

use api::v1;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use model::{
    State,
    command::{Command, RecordSources},
    level::Level,
    outcome::CommandEffect,
    time::{Span, Time},
};
use plan::{PlannedChange, SecretUse, SuppliedSecret, plan_changes, with_position};
pub(super) use target_checks::describe_issue;

use super::schedule;
use crate::cooperative::YieldTimer;
use crate::error::CallError;
use crate::service::call::ApiCall;

/// The maximum number of concurrent proposals of one call.
const MAX_CONCURRENT_PROPOSALS: usize = 256;

pub(super) async fn apply(call: &ApiCall, request: v1::ApplyRequest) -> Result<v1::ApplyResponse, CallError> {
    let v1::ApplyRequest { resources, dry_run, brief, compare_only } = request;
    if compare_only {
        return compare(call, resources, dry_run, brief).await;
    }
    let (before, mut planned) = plan_request(call, resources, dry_run).await?;
    secret_redirects::check(call, &before, &planned)?;
    let notes = target_checks::try_adopted_passwords(call, &before, &mut planned).await?;
    let (before, simulation) = simulate_apply(call, before, &planned, dry_run).await?;
    permissions::check(call, &before, &planned, &simulation)?;
    let mut notes = target_checks::check_targets(call, &before, &simulation, &planned, notes).await?;
    store_checks::check_stores(call, &simulation, &planned, &mut notes).await?;
    if dry_run {
        let effects = simulation.effects_with_labels().collect();
        return build_response(
            call,
            planned,
            effects,
            notes,
            (!brief).then_some([&before, &simulation.after]),
        );
    }
    // Each copy of the state that a waiting call holds keeps its own part of every changed table in memory.
    let before = (!brief).then_some(before);
    let expected = simulation.into_expected_changes();
    let effects = commit_plan(call, &planned, &expected).await?;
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
        return Err(api::FieldError::new("compare_only", "requires `dry_run`").into());
    }
    let before = call.current_state().await?;
    let planned = plan_changes(call, &before, resources, SecretUse::Ignore).await?;
    let simulation = simulate_on_state(call, &before, &planned).await?;
    let (effects, notes) = (simulation.effects_with_labels().collect(), vec![Vec::new(); planned.len()]);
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

/// The response is brief without `states`, which are those before and after the changes.
fn build_response(
    call: &ApiCall,
    planned: Vec<(PlannedChange, Command)>,
    effects: Vec<CommandEffect>,
    notes: Vec<Vec<String>>,
    states: Option<[&State; 2]>,
) -> Result<v1::ApplyResponse, CallError> {
    let results: Vec<_> = planned.into_iter().map(|(planned, _)| planned).zip(effects).collect();
    let now = call.now();
    let changes = results.into_iter().zip(notes).map(|((planned, effect), notes)| {
        let change = match states {
            None => brief_change(planned, &effect),
            Some([before, after]) => full_change(planned, &effect, before, after, now)?,
        };
        Ok::<_, CallError>(v1::ResourceChange { notes, ..change })
    });
    let mut changes: Vec<_> = changes.collect::<Result<_, _>>()?;
    if let Some([_, after]) = states {
        schedule::annotate_deferrals(after, now, &mut changes);
    }
    Ok(v1::ApplyResponse { changes })
}

/// Plans against the local state if possible, because the model validates every command again on commit. The current
/// state is needed only for refusals, dry runs, targets and changed timings.
async fn plan_request(
    call: &ApiCall,
    resources: Vec<v1::Resource>,
    dry_run: bool,
) -> Result<(Arc<State>, Vec<(PlannedChange, Command)>), CallError> {
    let local = call.local_state();
    // A schedule that this node has not seen yet must keep its phase, and a target its `secrets.findable`.
    let needs_current = |(_, command): &(PlannedChange, Command)| {
        let Command::PutSchedule(put) = command else { return matches!(command, Command::PutTarget(_)) };
        local.schedules().get(&put.name).is_none_or(|old| old.timing != put.timing)
    };
    if !dry_run
        && let Ok(planned) = plan_changes(call, &local, resources.clone(), SecretUse::Seal).await
        && !planned.iter().any(needs_current)
    {
        return Ok((local, planned));
    }
    let current = call.current_state().await?;
    let planned = plan_changes(call, &current, resources, SecretUse::Seal).await?;
    Ok((current, planned))
}

struct ApplySimulation {
    after: Arc<State>,
    outcomes: Vec<CommandEffect>,
    /// Whether each resource's labels change.
    labels_changed: Vec<bool>,
}

/// What the simulation predicts for one resource.
struct ExpectedChange {
    spec_changed: bool,
    labels_changed: bool,
}

impl ApplySimulation {
    fn into_expected_changes(self) -> Vec<ExpectedChange> {
        let changes = self.outcomes.into_iter().zip(self.labels_changed).map(|(outcome, labels_changed)| {
            ExpectedChange { spec_changed: outcome != CommandEffect::Unchanged, labels_changed }
        });
        changes.collect()
    }

    /// The outcome for each resource, including its labels.
    fn effects_with_labels(&self) -> impl Iterator<Item = CommandEffect> {
        self.outcomes
            .iter()
            .zip(&self.labels_changed)
            .map(|(outcome, labels_changed)| effect_with_labels(outcome.clone(), *labels_changed))
    }
}

/// A change of labels alone counts as a change.
fn effect_with_labels(outcome: CommandEffect, labels_changed: bool) -> CommandEffect {
    if labels_changed && outcome == CommandEffect::Unchanged { CommandEffect::Changed } else { outcome }
}

/// Applies the commands to a copy of the state, with the same code and refusals as a commit. The local state may be
/// stale, so a refusal or an unchanged resource is confirmed against the current state.
async fn simulate_apply(
    call: &ApiCall,
    local: Arc<State>,
    planned: &[(PlannedChange, Command)],
    is_current: bool,
) -> Result<(Arc<State>, ApplySimulation), CallError> {
    let simulation = simulate_on_state(call, &local, planned).await;
    let changes_all = |simulation: &ApplySimulation| !simulation.outcomes.contains(&CommandEffect::Unchanged);
    if is_current || simulation.as_ref().is_ok_and(changes_all) {
        return Ok((local, simulation?));
    }
    let current = call.current_state().await?;
    let simulation = simulate_on_state(call, &current, planned).await?;
    Ok((current, simulation))
}

async fn simulate_on_state(
    call: &ApiCall,
    before: &State,
    planned: &[(PlannedChange, Command)],
) -> Result<ApplySimulation, CallError> {
    let (mut state, at, actor) = (before.clone(), call.now(), call.audit_actor(before));
    let (mut outcomes, mut labels_changed) =
        (Vec::with_capacity(planned.len()), Vec::with_capacity(planned.len()));
    let mut yield_timer = YieldTimer::new();
    for (change, command) in planned {
        let refused = |refusal| {
            call.record_object(change.kind.as_str(), &change.name);
            with_position(CallError::Refused(refusal), &change.position)
        };
        if let Some((resource, generation)) = change.precondition() {
            state.check_generation(&resource, generation).map_err(refused)?;
        }
        let mut apply = |command: &Command| state.simulate(at, &actor, command).map_err(refused);
        outcomes.push(apply(command)?);
        let labels = change.labels.clone().map(|set| apply(&set.into())).transpose()?;
        labels_changed.push(labels.is_some_and(|outcome| outcome != CommandEffect::Unchanged));
        yield_timer.yield_if_due().await;
    }
    Ok(ApplySimulation { after: Arc::new(state), outcomes, labels_changed })
}

async fn commit_plan(
    call: &ApiCall,
    planned: &[(PlannedChange, Command)],
    expected: &[ExpectedChange],
) -> Result<Vec<CommandEffect>, CallError> {
    let changes: Vec<_> = planned.iter().zip(expected).collect();
    let mut effects: Vec<CommandEffect> = Vec::with_capacity(changes.len());
    for same_kind in changes.chunk_by(|((change, _), _), ((other, _), _)| change.kind == other.kind) {
        let is_first = effects.is_empty();
        let is_only_command = is_first && same_kind.len() == 1;
        let proposed = same_kind.iter().map(|((change, command), expected)| {
            let command = expected.spec_changed.then_some(command);
            propose_change(call, change, command, expected.labels_changed, is_only_command)
        });
        let proposed: Vec<_> = proposed.collect();
        let outcomes: Vec<CommandEffect> =
            stream::iter(proposed).buffered(MAX_CONCURRENT_PROPOSALS).try_collect().await?;
        effects.extend(outcomes);
    }
    Ok(effects)
}

/// Commits the command, if any, and then the labels. Unless this is the request's only command, a failure must not
/// claim that nothing was changed.
async fn propose_change(
    call: &ApiCall,
    planned: &PlannedChange,
    command: Option<&Command>,
    labels_changed: bool,
    is_only_command: bool,
) -> Result<CommandEffect, CallError> {
    let mut effect = CommandEffect::Unchanged;
    // The precondition guards only the first command, which then advances the generation.
    let mut precondition = planned.precondition();
    let labels = planned.labels.clone().filter(|_| labels_changed).map(Command::from);
    for (command, is_only_command) in
        [(command.cloned(), is_only_command), (labels, is_only_command && command.is_none())]
    {
        let Some(command) = command else { continue };
        let outcome = call.propose_if(precondition.take(), command).await.map_err(|error| {
            call.record_object(planned.kind.as_str(), &planned.name);
            if is_only_command { error } else { error.after_partial_commit() }
        })?;
        effect = effect_with_labels(effect, outcome != CommandEffect::Unchanged);
    }
    Ok(effect)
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
    let after_state = after;
    let [before, after] = [before, after].map(|state| kind.get(state, name, now));
    let fire_times =
        planned.timing.as_ref().map(|timing| schedule::next_fire_times(after_state, timing, now));
    let fire_times =
        fire_times.unwrap_or_default().into_iter().map(|fire| with_jitter(fire, planned.jitter)).collect();
    Ok(v1::ResourceChange {
        before: before?,
        after: after?,
        next: fire_times,
        ..brief_change(planned, effect)
    })
}

/// Adds the schedule's jitter.
fn with_jitter(fire: v1::FireTime, delay: Span) -> v1::FireTime {
    if delay == Span(0) {
        return fire;
    }
    let notes = [fire.note, format!("its jitter is {delay}")];
    let note = notes.iter().filter(|note| !note.is_empty()).cloned().collect::<Vec<_>>().join("; ");
    v1::FireTime { at_ms: Time(fire.at_ms).plus(delay).0, note, ..fire }
}
