//! Sessions that Revolve cannot see or close. The step that closes sessions records them as a place that cannot be
//! tested, and the proof keeps that place. It is never retried.
//!
//! - Where Revolve normally closes sessions, any that it cannot close are an exception to the proof.
//! - Where connections always outlive their login, they are an exception only for a revoked value. So are the
//!   clients of a proxy about which the provider knows nothing.
//! - Other targets, such as web services, are not known to have sessions, so they only get a note.

use model::{
    evidence::OPEN_SESSIONS,
    process::attempt::{PlaceObservation, PlaceStatus},
};
use provider_sdk::{Fault, Provider, target::find_target_kind};

use crate::task::{RotationContext, StepTask};

/// After this many failed attempts, a failed call about sessions is only reported, because a replacement may be waiting.
pub(super) const MAX_RETRIES: u32 = 2;

/// Describes the sessions that may still be open after the provider has closed all that it can.
pub(super) async fn describe(task: &StepTask, provider: &dyn Provider) -> Result<Option<String>, Fault> {
    match provider.inspector().hidden_sessions().await {
        Ok(hidden) => Ok(hidden),
        Err(fault) if fault.class.is_transient() && task.failures < MAX_RETRIES => Err(fault),
        Err(fault) => Ok(Some(format!("failed to check whether sessions remain open: {fault}"))),
    }
}

/// Returns the place that limits the proof, if there is one. `hidden` is the result of [`describe`], and
/// `proxy_clients` describes the clients of an undeclared proxy.
pub(super) fn to_exception(
    task: &StepTask,
    hidden: Option<&str>,
    proxy_clients: Option<&str>,
    is_revoked: bool,
) -> Option<PlaceObservation> {
    let note = match hidden {
        Some(note) => note,
        None if is_revoked => proxy_clients?,
        None => return None,
    };
    let limits_proof = find_target_kind(&task.target.provider)
        .is_ok_and(|kind| kind.can_list_sessions() || (is_revoked && kind.keeps_connections_open(note)));
    limits_proof.then(|| PlaceObservation::new(OPEN_SESSIONS, PlaceStatus::CannotBeAsked, note))
}

pub(super) fn recorded_exception(rotation: &RotationContext, version: u32) -> Option<PlaceObservation> {
    let recorded = rotation.places.get(&version)?.iter().find(|it| it.place == OPEN_SESSIONS)?;
    Some(PlaceObservation::new(OPEN_SESSIONS, PlaceStatus::CannotBeAsked, recorded.note.describe()))
}
