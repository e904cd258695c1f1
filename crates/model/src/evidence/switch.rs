//! What shows that consumers have switched: the basis of each acknowledgement, and the use that the target reports.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    State,
    apply::truncate_str,
    caps,
    name::{ConsumerName, CredentialName},
    note::{Note, NoteCode, note},
    process::{
        attempt::{PlaceStatus, StepOutcome},
        rotation::{Rotation, RotationStage},
    },
    resource::consumer::Consumer,
    time::{Span, Time},
};

/// How many acknowledgements a rotation keeps. The weakest stay.
const MAX_KEPT_ACKNOWLEDGEMENTS: usize = 16;
/// How many of them one entry of the history names.
const MAX_NAMED_ACKNOWLEDGEMENTS: usize = 3;
const MIN_SEARCH_PAUSE: Span = Span(100);

/// What an acknowledgement rests on, the weakest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AckBasis {
    GraceElapsed,
    ProcessAlive,
    PortListening,
    #[default]
    Unstated,
    CheckPassed,
    PoolClosed,
}

impl AckBasis {
    crate::enum_names! {
        GraceElapsed = "grace-elapsed",
        ProcessAlive = "process-alive",
        PortListening = "port-listening",
        Unstated = "unstated",
        CheckPassed = "check-passed",
        PoolClosed = "pool-closed",
    }

    /// Reads the `detail` of an acknowledgement. Released clients may send any text there.
    #[must_use]
    pub fn from_detail(detail: &str) -> Self {
        Self::ALL.into_iter().find(|basis| basis.as_str() == detail).unwrap_or_default()
    }

    #[must_use]
    pub const fn code(self) -> NoteCode {
        match self {
            Self::GraceElapsed => NoteCode::GraceElapsed,
            Self::ProcessAlive => NoteCode::ProcessAlive,
            Self::PortListening => NoteCode::PortListening,
            Self::Unstated => NoteCode::CheckUnstated,
            Self::CheckPassed => NoteCode::CheckPassed,
            Self::PoolClosed => NoteCode::PoolClosed,
        }
    }

    /// Whether an application that ignores the new value would be acknowledged in the same way.
    #[must_use]
    pub fn is_weak(self) -> bool {
        self < Self::Unstated
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchEvidence {
    /// The latest acknowledgement of required consumers.
    pub acknowledgements: BTreeMap<ConsumerName, (AckBasis, Time)>,
    pub use_check: Option<UseCheck>,
}

/// The search for the new version among the target's sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UseCheck {
    pub began: Time,
    pub at: Time,
    pub result: UseCheckResult,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UseCheckResult {
    /// Describes the clients.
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
    pub fn acknowledgements(&self) -> impl Iterator<Item = (&ConsumerName, AckBasis, Time)> {
        let all = self.switch.iter().flat_map(|switch| &switch.acknowledgements);
        all.map(|(consumer, (basis, at))| (consumer, *basis, *at))
    }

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

    /// Returns a message suffix with the basis of the acknowledgements that state one.
    pub(crate) fn acknowledgement_notes(&self) -> Vec<Note> {
        let mut stated: Vec<_> =
            self.acknowledgements().filter(|(_, basis, _)| *basis != AckBasis::Unstated).collect();
        stated.sort_by_key(|(_, basis, _)| *basis);
        let named = stated.iter().take(MAX_NAMED_ACKNOWLEDGEMENTS);
        named.map(|(consumer, basis, _)| note!(Acknowledged, consumer, Note::from(basis.code()))).collect()
    }
}

impl State {
    /// Whether the target has ever shown an application with a login that a rotation created.
    #[must_use]
    pub fn was_seen_in_use(&self, credential: &CredentialName) -> bool {
        let mut evidence = self.versions_of(credential).rev().filter_map(|version| version.evidence.as_ref());
        evidence.any(|evidence| evidence.seen_in_use.is_some())
    }

    /// Whether the application may ignore what Revolve delivers, although the target could show that it does not.
    #[must_use]
    pub fn is_switch_in_doubt(&self, rotation: &Rotation) -> bool {
        rotation.acknowledgements().any(|(_, basis, _)| basis.is_weak())
            && rotation.use_check().is_none_or(|check| check.result == UseCheckResult::NotSeen)
            && rotation.reverting.is_none()
            && rotation.ring.is_none()
            && self.credentials().get(&rotation.credential).is_some_and(|row| row.strategy.has_overlap())
            && !self.was_seen_in_use(&rotation.credential)
    }

    /// Whether the old version is kept until the new one is seen in use.
    #[must_use]
    pub fn awaits_first_use(&self, rotation: &Rotation) -> bool {
        rotation.stage == RotationStage::Drain
            && self.schedule_of(&rotation.credential).is_some_and(|schedule| schedule.settings.require_use)
            && self.is_switch_in_doubt(rotation)
    }

    /// Explains why the old version is kept and how to go on, once the first search for the new version has ended.
    #[must_use]
    pub fn first_use_advice(&self, rotation: &Rotation) -> Option<String> {
        let check =
            rotation.use_check().filter(|_| rotation.is_acknowledged && self.awaits_first_use(rotation))?;
        let (id, name, old) = (rotation.id, &rotation.credential, rotation.from?);
        let old_use = if rotation.last_used.is_none() && rotation.used_by.is_empty() {
            " No client has been seen with the old login either, but short sessions, such as a cron job's, can be missed."
        } else {
            ""
        };
        (check.at.since(check.began) >= caps::FIRST_USE_SEARCH).then(|| format!(
            "no application has been seen with the new login of `{name}`, so the old login keeps working.{old_use} \
             Send the application some requests, or run it with a `--check`. If you know that it reads the login that \
             Revolve delivers, finish with `revolve revoke {name}@{old} --reason-code superseded`, and turn off the \
             schedule's `policy.requireUse` so that later rotations do not wait. To go back, run \
             `revolve rotation abort {id} --reason REASON`"
        ))
    }

    /// The pause before the next search. It is short at first, so that few short sessions are missed.
    pub(crate) fn first_use_pause(&self, rotation: &Rotation) -> Span {
        if self.is_searching(rotation) {
            return MIN_SEARCH_PAUSE;
        }
        let searched = rotation.use_check().map_or(Span(0), |check| self.now().since(check.began));
        Span(searched.0.saturating_sub(caps::FIRST_USE_SEARCH.0) / 50)
            .clamp(MIN_SEARCH_PAUSE, caps::WATCH_INTERVAL)
    }

    /// Whether nothing has ever read the consumer's feed or one of its credentials under its name.
    #[must_use]
    pub fn has_never_connected(&self, consumer: &Consumer) -> bool {
        let has_read = |name: &CredentialName| {
            let activity =
                self.credentials().get(name).and_then(|row| self.identity_activities().get(&row.identity));
            activity.is_some_and(|activity| activity.readers.get(name) == Some(&consumer.name))
        };
        !consumer.channel.has_server_cursor()
            && consumer.last_answer.is_none()
            && consumer.delivered <= consumer.since
            && self.running_instances(&consumer.name).next().is_none()
            && !consumer.subscription.credentials.iter().any(has_read)
    }

    /// Records what a consumer's acknowledgement of the credential's new version rests on.
    pub(crate) fn record_ack_basis(
        &mut self,
        (revision, credential): (u64, &CredentialName),
        consumer: &ConsumerName,
        basis: AckBasis,
    ) {
        let open = self.credentials().get(credential).and_then(|row| self.rotations().get(&row.rotation?));
        let open = open.filter(|rotation| self.hold_on_new_version(rotation).is_none());
        let Some(rotation) = open.filter(|rotation| rotation.published_revision == Some(revision)) else {
            return;
        };
        let (id, now) = (rotation.id, self.now());
        let strongest = rotation.acknowledgements().map(|(name, basis, _)| (basis, name.clone())).max();
        let is_full = rotation.acknowledgements().filter(|(name, ..)| *name != consumer).count()
            >= MAX_KEPT_ACKNOWLEDGEMENTS;
        let displaced = strongest.filter(|_| is_full);
        if displaced.as_ref().is_some_and(|(strongest, _)| *strongest <= basis) {
            return;
        }
        self.update_switch_evidence(id, |switch| {
            let kept = &mut switch.acknowledgements;
            if let Some((_, name)) = displaced {
                kept.remove(&name);
            }
            kept.insert(consumer.clone(), (basis, now));
        });
    }

    /// Before consumers have acknowledged, only a sighting of the new version means anything.
    pub(crate) fn record_early_use_check(&mut self, rotation: &mut Rotation, outcome: &StepOutcome) {
        match use_check_result(outcome) {
            Some(UseCheckResult::Seen(_)) => self.record_use_check(rotation, outcome),
            Some(UseCheckResult::NotSeen) => {}
            Some(UseCheckResult::Unsupported) | None => rotation.watch.search_until = None,
        }
    }

    /// Records what the step `watch` has found out about the new version.
    pub(crate) fn record_use_check(&mut self, rotation: &mut Rotation, outcome: &StepOutcome) {
        let Some(result) = use_check_result(outcome) else { return };
        let earlier = rotation.use_check();
        if earlier.is_some_and(|check| matches!(check.result, UseCheckResult::Seen(_))) {
            return;
        }
        let (began, now) = (earlier.map_or(self.now(), |check| check.began), self.now());
        if matches!(result, UseCheckResult::Seen(_)) {
            self.update_versions(rotation, rotation.to, |version| {
                version.evidence_mut().seen_in_use.get_or_insert(now);
            });
        }
        rotation.switch.get_or_insert_default().use_check = Some(UseCheck { began, at: now, result });
    }
}

fn use_check_result(outcome: &StepOutcome) -> Option<UseCheckResult> {
    if let StepOutcome::Observed { places, .. } = outcome {
        let seen = places.iter().find(|place| place.observation.found == PlaceStatus::Works);
        Some(seen.map_or(UseCheckResult::NotSeen, |place| {
            UseCheckResult::Seen(place.observation.truncated().note)
        }))
    } else if let StepOutcome::InUse { new_use: Some(UseCheckResult::Seen(clients)), .. } = outcome {
        Some(UseCheckResult::Seen(truncate_str(clients, caps::TEXT_BYTES).to_owned()))
    } else if let StepOutcome::InUse { new_use, .. } = outcome {
        new_use.clone()
    } else {
        matches!(outcome, StepOutcome::Done { .. }).then_some(UseCheckResult::Unsupported)
    }
}
