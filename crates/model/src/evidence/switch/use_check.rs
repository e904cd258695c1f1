//! Whether the target shows sessions with a rotation's new version. The step `watch` looks for them.

use serde::{Deserialize, Serialize};

use crate::{
    State,
    apply::truncate_str,
    caps,
    name::CredentialName,
    process::{
        attempt::{PlaceStatus, StepOutcome},
        rotation::Rotation,
    },
    time::Time,
};

/// The search for the new version among the target's sessions. It ends with the first sighting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UseCheck {
    /// When the first result was recorded.
    pub began: Time,
    /// When `result` was recorded.
    pub at: Time,
    pub result: UseCheckResult,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UseCheckResult {
    /// The new version is in use. The text describes the clients.
    Seen(String),
    NotSeen,
    /// The target cannot report who uses the new version.
    Unsupported,
}

/// Says what the target has shown while the old login is in use, given [`Rotation::is_new_login_seen`].
#[must_use]
pub fn describe_login_use(is_new_login_seen: Option<bool>, used_by: &str) -> String {
    let old_use = format!("still uses the old login ({used_by})");
    match is_new_login_seen {
        Some(true) => format!("an application has switched to the new login, but another client {old_use}"),
        Some(false) => format!("a client {old_use}, and no application has been seen with the new login yet"),
        None => format!("a client {old_use}, and it is not known whether any uses the new one"),
    }
}

impl Rotation {
    #[must_use]
    pub fn use_check(&self) -> Option<&UseCheck> {
        self.switch.as_ref()?.use_check.as_ref()
    }

    /// Whether the new version was seen in use. `None` if the target has not been asked, or cannot show it.
    #[must_use]
    pub fn is_new_login_seen(&self) -> Option<bool> {
        // After an abort, the check is about the version that is being retired.
        if self.reverting.is_some() {
            return None;
        }
        match self.use_check()?.result {
            UseCheckResult::Seen(_) => Some(true),
            UseCheckResult::NotSeen => Some(false),
            UseCheckResult::Unsupported => None,
        }
    }
}

impl State {
    /// Whether the target has ever shown an application with a login that a rotation created.
    #[must_use]
    pub fn was_seen_in_use(&self, credential: &CredentialName) -> bool {
        let mut evidence = self.versions_of(credential).rev().filter_map(|version| version.evidence.as_ref());
        evidence.any(|evidence| evidence.seen_in_use.is_some())
    }

    /// Records what the step `watch` has found out about the new version.
    pub(crate) fn record_use_check(&mut self, rotation: &mut Rotation, outcome: &StepOutcome) {
        let Some(result) = use_check_result(outcome) else { return };
        let (earlier, now) = (rotation.use_check(), self.now());
        let was_seen = earlier.is_some_and(|check| matches!(check.result, UseCheckResult::Seen(_)));
        if was_seen {
            return;
        }
        let began = earlier.map_or(now, |check| check.began);
        if matches!(result, UseCheckResult::Seen(_)) {
            self.update_versions(rotation, rotation.to, |version| {
                version.evidence_mut().seen_in_use.get_or_insert(now);
            });
        }
        rotation.switch.get_or_insert_default().use_check = Some(UseCheck { began, at: now, result });
    }

    /// Like [`Self::record_use_check`], for a check that began before every consumer had acknowledged.
    pub(crate) fn record_early_use_check(&mut self, rotation: &mut Rotation, outcome: &StepOutcome) {
        match use_check_result(outcome) {
            Some(UseCheckResult::Seen(_)) => self.record_use_check(rotation, outcome),
            // Applications may not have switched yet, so this means nothing.
            Some(UseCheckResult::NotSeen) => {}
            // The check cannot see the new version, so there is no point in repeating it without a pause.
            Some(UseCheckResult::Unsupported) | None => rotation.watch.search_until = None,
        }
    }
}

/// What an outcome of the step `watch` says about the new version, if anything.
fn use_check_result(outcome: &StepOutcome) -> Option<UseCheckResult> {
    match outcome {
        // The old version is idle, and the worker had no way to look for the new one.
        StepOutcome::Done { .. } => Some(UseCheckResult::Unsupported),
        // The old version is idle, and `places` says whether the new one is in use.
        StepOutcome::Observed { places, .. } => {
            let seen = places.iter().find(|place| place.observation.found == PlaceStatus::Works);
            Some(seen.map_or(UseCheckResult::NotSeen, |place| {
                UseCheckResult::Seen(place.observation.truncated().note.frozen_text())
            }))
        }
        StepOutcome::InUse { new_use: Some(UseCheckResult::Seen(clients)), .. } => {
            Some(UseCheckResult::Seen(truncate_str(clients, caps::TEXT_BYTES).to_owned()))
        }
        StepOutcome::InUse { new_use, .. } => new_use.clone(),
        StepOutcome::Prepared { .. }
        | StepOutcome::Reserved { .. }
        | StepOutcome::Issued { .. }
        | StepOutcome::Failed { .. }
        | StepOutcome::Unknown { .. }
        | StepOutcome::Probed(_)
        | StepOutcome::StillLive { .. }
        | StepOutcome::Unfinished(_) => None,
    }
}
