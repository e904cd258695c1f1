//! Asks the target who uses the old version and the new one during the overlap.

use futures::future::join;
use model::{
    caps,
    evidence::UseCheckResult,
    process::attempt::{FailureClass, PlaceObservation, PlaceStatus, StepOutcome, VersionObservation},
    time::{Span, Time},
};
use provider_sdk::{Fault, FaultCause, KeyRules, LoginActivity, Provider, ValueOrigin};

use super::{StepTools, done, keys, proxy, readers, survivor, wait_for_delay};
use crate::task::{RotationContext, StepTask};

pub(super) async fn watch(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    if tools.lists_sessions(&task.target)
        && let Some(failed) = Box::pin(survivor::confirm(task, rotation, tools, provider)).await
    {
        return Ok(failed);
    }
    let stores = readers::confirm_stores(rotation, tools).await;
    if let Ok(Some(outcome)) = stores {
        return Ok(outcome);
    }
    let may_see_test = rotation.proof.may_test_new_login && tools.key_rules(&task.target).lists_test_logins;
    let new_use = async {
        if tools.lists_sessions(&task.target) {
            find_new_use(rotation, provider, may_see_test).await
        } else {
            Ok(None)
        }
    };
    let (old_use, new_use) = join(find_old_use(task, rotation, tools, provider), new_use).await;
    let outcome = old_use?;
    if let StepOutcome::InUse { mut by, retry_after, .. } = outcome {
        if let Err(fault) = &stores {
            by = format!("{by}; in addition, {fault}");
        }
        // A failed search for the new version must not hide the users of the old one.
        let new_use = new_use.ok().flatten().map(|(_, place)| {
            if place.observation.found == PlaceStatus::Works {
                UseCheckResult::Seen(place.observation.note.describe())
            } else {
                UseCheckResult::NotSeen
            }
        });
        return Ok(StepOutcome::InUse { by, retry_after, new_use });
    }
    // A store that is not confirmed keeps the overlap going, but must not hide the users of the old version.
    stores?;
    let StepOutcome::Done { note } = &outcome else { return Ok(outcome) };
    if let Some(waiting) = wait_for_late_use_reports(rotation, tools.key_rules(&task.target)) {
        return Ok(waiting);
    }
    Ok(match new_use? {
        Some((finding, place)) => StepOutcome::observed(format!("{note}; {finding}"), vec![place]),
        None => outcome,
    })
}

fn wait_for_late_use_reports(rotation: &RotationContext, rules: KeyRules) -> Option<StepOutcome> {
    // The extra tenth covers the pause between two uses.
    let delay = Span(rules.last_use_delay.0 + rules.last_use_delay.0 / 10);
    let (ending, _) = rotation.version_labels();
    wait_for_delay(rotation, delay, &format!("report use of the {ending} value"))
}

/// Looks for sessions of the new version. Returns `None` if the target cannot distinguish them from others. With
/// `may_see_test`, a session may be Revolve's own test login, and so is no evidence that an application has switched.
async fn find_new_use(
    rotation: &RotationContext,
    provider: &dyn Provider,
    may_see_test: bool,
) -> Result<Option<(String, VersionObservation)>, Fault> {
    if !rotation.proof.keeps_evidence || rotation.is_reverting {
        return Ok(None);
    }
    let Some(new) = &rotation.survivor else { return Ok(None) };
    let (name, inspector, since) = (&new.login.principal, provider.inspector(), rotation.watched_since);
    if rotation.retiring.iter().any(|old| old.login.principal == *name) {
        return Ok(None);
    }
    let is_in_doubt = rotation.proof.is_switch_in_doubt;
    let first_use = if is_in_doubt { Some(inspector.find_first_use(&new.login, since).await) } else { None };
    let mut unread = String::new();
    let activity = match first_use {
        Some(Ok(activity)) => activity,
        // A worker of release 0.4 does not know `find_first_use`. Any other fault recurs in this call, and is handled here.
        Some(Err(_)) | None => match inspector.logins_since(&new.login, since).await {
            Err(fault) if has_hidden_clients(&fault) || is_partial_outage(&fault) => {
                unread = fault.message;
                LoginActivity::Idle
            }
            result => result?,
        },
    };
    let (finding, found, note) = match activity {
        LoginActivity::Active(clients) if !may_see_test => {
            (format!("`{name}` is in use"), PlaceStatus::Works, clients)
        }
        LoginActivity::Unsupported => return Ok(None),
        LoginActivity::Active(_) | LoginActivity::Idle => {
            (format!("this check did not find `{name}` in use"), PlaceStatus::NotProven, unread)
        }
    };
    Ok(Some((
        finding,
        VersionObservation { version: new.number, observation: PlaceObservation::new("", found, note) },
    )))
}

/// Finds clients that have used old versions since they were last seen in use, or else since the new version was published.
/// Versions of the same user are indistinguishable.
pub(super) async fn find_old_use(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let origin = tools.capabilities(&task.target)?.origin;
    let counts_idle_sessions = rotation.proof.counts_idle_sessions && tools.lists_sessions(&task.target);
    let since = if counts_idle_sessions { Time(0) } else { rotation.watched_since };
    let newest = rotation.survivor.as_ref().map(|version| &version.login.principal);
    let mut users = Vec::new();
    let (mut is_reported, mut outage) = (false, None);
    for version in rotation.retiring.iter().filter(|version| Some(&version.login.principal) != newest) {
        let name = &version.login.principal;
        let mut result = provider.inspector().logins_since(&version.login, since).await;
        if result.as_ref().is_err_and(is_partial_outage) {
            // One lost connection does not show that a server is down.
            result = provider.inspector().logins_since(&version.login, since).await;
        }
        let mut activity = match result {
            Err(fault) if may_go_unchecked(task, rotation, &fault) => {
                outage = Some(fault);
                continue;
            }
            result => result?,
        };
        if activity == LoginActivity::Unsupported && origin == ValueOrigin::Issued {
            activity = keys::reported_activity(rotation, &version.login, provider).await?;
        }
        match activity {
            // Some targets report use hours late. After a sighting, only a definite answer counts as quiet.
            LoginActivity::Unsupported if rotation.last_used.is_some() => {
                users.push(format!("`{name}`: the target cannot confirm yet that its use has stopped"));
            }
            LoginActivity::Unsupported => {}
            LoginActivity::Idle => is_reported = true,
            LoginActivity::Active(client) => users.push(format!("`{name}`: {client}")),
        }
    }
    let (ending, _) = rotation.version_labels();
    if users.is_empty()
        && let Some(fault) = outage
    {
        return Ok(done(format!(
            "the servers that respond show no use of the {ending} version; not checked: {fault}"
        )));
    }
    Ok(match (users.is_empty(), is_reported, rotation.last_used) {
        (false, _, _) => {
            StepOutcome::InUse { by: users.join("; "), retry_after: caps::WATCH_INTERVAL, new_use: None }
        }
        (true, _, Some(last_used)) => done(format!("the {ending} version has been idle since {last_used}")),
        (true, true, None) => done(format!("the target shows no further use of the {ending} version")),
        (true, false, None) if rotation.proof.stores.is_some() => done(format!(
            "the target does not report who uses the {ending} version, so it is unknown whether all readers of the stores have switched"
        )),
        (true, false, None) => done(format!("the target does not report who uses the {ending} version")),
    })
}

/// Whether the old version may end although `fault` has kept the clients of some place from being seen.
fn may_go_unchecked(task: &StepTask, rotation: &RotationContext, fault: &Fault) -> bool {
    if has_hidden_clients(fault) {
        // An address to which Revolve has no route looks like one that is down.
        return !fault.class.is_transient() || !proxy::has_reached_consumer_address(task, rotation);
    }
    is_partial_outage(fault) && !needs_every_server(rotation)
}

fn has_hidden_clients(fault: &Fault) -> bool {
    fault.cause == Some(FaultCause::HiddenClients)
}

fn is_partial_outage(fault: &Fault) -> bool {
    fault.cause == Some(FaultCause::PartlyObserved) && fault.class == FailureClass::Unreachable
}

/// Whether a client that was seen earlier, and that no consumer reports on, may be at a server that has stopped responding.
/// A server that was already down when the new version was tested does not hold up the others.
fn needs_every_server(rotation: &RotationContext) -> bool {
    let mut tests = rotation.survivor.iter().filter_map(|new| rotation.places.get(&new.number)).flatten();
    rotation.proof.counts_idle_sessions
        && rotation.last_used.is_some()
        && tests.all(|test| test.found != PlaceStatus::NotReached)
}
