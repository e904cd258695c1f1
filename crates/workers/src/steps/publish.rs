//! Publishes a verified candidate to the stores of its credential.

use std::time::Duration;

use futures::future::join_all;
use model::{
    process::attempt::{FailureClass, Step, StepOutcome},
    resource::credential::SecretPlacement,
};
use provider_sdk::{
    Fault, FaultCause, Provider,
    bundle::Bundle,
    store::{Store, find_store_kind, key_paths},
};

use super::{
    StepTools, done, places, proxy,
    readers::STORE_TIMEOUT,
    rollback::store_time_limit,
    rotation::{bundle, candidate, with_store_context, without_effect},
    stores::{StoredLogins, describe_write_only_stores},
};
use crate::{
    crash::crash_point,
    deadline,
    placement::{ReaderLogin, StorePlacement},
    task::{RotationContext, StepTask},
};

/// How long a store that does not respond may delay a value that is needed now.
const URGENT_STORE_TIMEOUT: Duration = Duration::from_secs(2);
/// A read that only adds a warning must leave most of the time to the writes.
const WARNING_READ_TIMEOUT: Duration = Duration::from_secs(5);
const URGENT_WARNING_READ_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) async fn publish(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let bundle = bundle(task, rotation, candidate(rotation)?)?;
    let mut results = Vec::new();
    if rotation.proof.must_publish_despite_stores {
        let mut writes = Vec::new();
        for placement in &rotation.placements {
            writes.push(write_store(task, rotation, placement, tools, &bundle));
        }
        results = join_all(writes).await;
    } else {
        for placement in &rotation.placements {
            match write_store(task, rotation, placement, tools, &bundle).await {
                (Err(fault), _) if !is_urgent(rotation) => {
                    return Err(Box::pin(undo_partial_write(task, rotation, placement, tools, fault)).await);
                }
                // If the value is urgent, the readers of the other stores must not wait for this one.
                result => results.push(result),
            }
        }
    }
    let (mut first_fault, mut warnings) = (None::<Fault>, Vec::new());
    for (result, store_warnings) in results {
        first_fault = first_fault.or(result.err());
        warnings.extend(store_warnings);
    }
    if let Some(mut fault) = first_fault {
        // The next attempt can no longer see what this one has overwritten.
        fault.message.extend(warnings);
        return Err(fault);
    }
    places::install_where_missed(rotation, tools.key_rules(&task.target), provider).await?;
    let mut store_note = describe_written_stores(rotation);
    store_note.extend(warnings);
    if proxy::reads_store(task, rotation)
        && let Some(proxy_note) = proxy::verify(task, rotation, provider).await?
    {
        return Ok(done(format!("{store_note}; {proxy_note}")));
    }
    Ok(done(store_note))
}

/// Returns the result with the warnings for the step's note, which apply even if the write has failed.
async fn write_store(
    task: &StepTask,
    rotation: &RotationContext,
    placement: &StorePlacement,
    tools: &dyn StepTools,
    bundle: &Bundle,
) -> (Result<(), Fault>, Vec<String>) {
    let mut warnings = Vec::new();
    let published = Box::pin(async {
        let store = tools.store(placement).await?;
        let label = SecretPlacement::label(&placement.store.name, &placement.path);
        // An urgent rotation has ignored the refusal in `prepare_store`, so its note must name what it overwrites.
        let stored = if is_urgent(rotation) {
            read_for_warning(rotation, store.read(&placement.path)).await
        } else {
            Ok(None)
        };
        if let Ok(Some(stored)) = &stored
            && let Some(conflict) =
                placement.describe_conflict(reader_login(task, rotation, tools), stored, bundle)
        {
            warnings.push(format!("; the readers of {label} may fail: {conflict}"));
        }
        if let Err(fault) = check_login_fits(task, rotation, placement, tools) {
            warnings.push(format!("; the readers of {label} may fail: {}", fault.message));
        }
        // Staged again: a store may have been added, or the target have moved, since the install.
        store.stage(&placement.path, bundle).await?;
        crash_point!("publish.staged");
        store.promote(&placement.path, bundle).await?;
        if let Err(fault) = stored {
            warnings
                .push(format!("; {label} was overwritten without being read, so check its readers: {fault}"));
        }
        // The daily check reports this too, so a failure to read it does not fail the publication.
        let name = &placement.store.name;
        match read_for_warning(rotation, store.deletion_time(&placement.path)).await {
            Ok(None) => {}
            Ok(Some(time)) => warnings.push(format!("; store `{name}` deletes the value at {time}")),
            Err(fault) => {
                warnings.push(format!("; it is unknown whether store `{name}` deletes the value: {fault}"));
            }
        }
        Ok::<_, Fault>(())
    });
    let limited = async {
        if !rotation.proof.must_publish_despite_stores {
            return published.await;
        }
        let result = deadline::at_most(store_time_limit(task.failures == 0), published).await;
        result.unwrap_or_else(|| Err(Fault::unreachable("the store does not respond")))
    };
    let result = call_store(task, rotation, placement, limited).await;
    (result, warnings)
}

/// A store of single values may have taken the new user name without its password. Puts the old login back, which still
/// works, and adds to `fault` if that fails too.
async fn undo_partial_write(
    task: &StepTask,
    rotation: &RotationContext,
    placement: &StorePlacement,
    tools: &dyn StepTools,
    fault: Fault,
) -> Fault {
    let (Some(old), Some(new)) = (&rotation.current, &rotation.candidate) else { return fault };
    let StorePlacement { store, path, keys, .. } = placement;
    let is_name_separate = !key_paths(store, path, keys).is_empty()
        && keys.values().any(|source| source.trim_matches(['{', ' ', '}']) == "username");
    if !is_name_separate || !rotation.strategy.has_overlap() || old.login.principal == new.login.principal {
        return fault;
    }
    let restore = async {
        let (old, new) = (bundle(task, rotation, old)?, bundle(task, rotation, new)?);
        let store = tools.store(placement).await?;
        store.restore(path, &new, Some(&old)).await
    };
    let restored = deadline::at_most(STORE_TIMEOUT, restore).await;
    if matches!(restored, Some(Ok(()))) {
        return fault;
    }
    Fault { cause: Some(FaultCause::PartialLogin), ..fault }
        .with_context("the stored user name and password may not match")
}

fn describe_written_stores(rotation: &RotationContext) -> String {
    let written = rotation.ring.as_ref().map_or(&rotation.placements, |ring| &ring.stores);
    let labels: Vec<String> = written
        .iter()
        .map(|placement| SecretPlacement::label(&placement.store.name, &placement.path))
        .collect();
    let mut store_note = if labels.is_empty() {
        "the credential has no external store".to_owned()
    } else {
        format!("written to {}", labels.join(", "))
    };
    for StorePlacement { store, .. } in written {
        if find_store_kind(&store.kind).is_ok_and(|kind| kind.needs_deployment()) {
            store_note +=
                &format!("; the code behind `{}` gets it only with its next deployment", store.name);
        }
    }
    store_note.extend(describe_write_only_stores(written).iter().map(|note| format!("; {note}")));
    store_note
}

async fn read_for_warning<T>(
    rotation: &RotationContext,
    read: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    let limit = if is_urgent(rotation) { URGENT_WARNING_READ_TIMEOUT } else { WARNING_READ_TIMEOUT };
    let timed_out = || Err(Fault::unreachable(format!("no response within {} ms", limit.as_millis())));
    deadline::at_most(limit, read).await.unwrap_or_else(timed_out)
}

/// Opens a store for [`prepare_store`], so that it refuses a write that would break the readers of the secret.
pub(super) async fn open_protected_store(
    task: &StepTask,
    rotation: &RotationContext,
    placement: &StorePlacement,
    tools: &dyn StepTools,
) -> Result<Box<dyn Store>, Fault> {
    check_login_fits(task, rotation, placement, tools)?;
    tools.store(&placement.protecting(reader_login(task, rotation, tools))).await
}

fn check_login_fits(
    task: &StepTask,
    rotation: &RotationContext,
    placement: &StorePlacement,
    tools: &dyn StepTools,
) -> Result<(), Fault> {
    let new = &candidate(rotation)?.login;
    // A key that has yet to be issued is going to have the fields of the current one.
    let sample = match &rotation.current {
        Some(current) if new.material.is_empty() => &current.login,
        Some(_) | None => new,
    };
    let user_count = rotation.strategy.usernames().len();
    let logins = StoredLogins { target: &task.target, user_count, sample, placements: &rotation.placements };
    logins.check_fit(placement, tools).map(drop)
}

fn reader_login(task: &StepTask, rotation: &RotationContext, tools: &dyn StepTools) -> ReaderLogin {
    let current = rotation.current.as_ref().map(|version| &version.login);
    ReaderLogin::new(tools.key_rules(&task.target).has_id_as_username, current)
}

/// Calls a store before the target changes. One that fails or rejects the value holds up a rotation, and is retried.
/// It does not hold up the replacement of a value that is revoked or about to expire.
pub(super) async fn prepare_store(
    task: &StepTask,
    rotation: &RotationContext,
    placement: &StorePlacement,
    call: impl Future<Output = Result<(), Fault>>,
) -> Result<(), Fault> {
    let Err(mut fault) = call_store(task, rotation, placement, call).await else { return Ok(()) };
    if is_urgent(rotation) {
        return Ok(());
    }
    // `Unreachable` is retried without a limit, whereas a rejection would quarantine the rotation.
    if fault.class == FailureClass::RejectedByTarget {
        fault.class = FailureClass::Unreachable;
    }
    // A value that is staged and not installed does no harm, so the outcome is not in doubt.
    Err(without_effect(fault))
}

/// Runs a call to a store, and names the store in its fault. The timeout is short while applications wait for an urgent
/// value. After the first failed publication, Revolve serves that value itself, so the store gets its full timeout.
pub(super) async fn call_store(
    task: &StepTask,
    rotation: &RotationContext,
    placement: &StorePlacement,
    call: impl Future<Output = Result<(), Fault>>,
) -> Result<(), Fault> {
    let is_served = task.step == Step::Publish && task.failures > 0;
    let result = if is_urgent(rotation) && !is_served {
        let timed_out =
            || Err(Fault::unreachable(format!("no response within {}s", URGENT_STORE_TIMEOUT.as_secs())));
        deadline::at_most(URGENT_STORE_TIMEOUT, call).await.unwrap_or_else(timed_out)
    } else {
        call.await
    };
    result.map_err(|fault| with_store_context(fault, placement.store.name.as_str(), &placement.path))
}

fn is_urgent(rotation: &RotationContext) -> bool {
    is_replacement(rotation) || (rotation.proof.keeps_evidence && rotation.proof.is_about_to_expire)
}

/// Whether the rotation replaces a revoked value, so that no application has one.
pub(super) fn is_replacement(rotation: &RotationContext) -> bool {
    rotation.proof.has_no_working_value
}
