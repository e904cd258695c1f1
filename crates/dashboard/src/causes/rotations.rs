//! Groups stopped and failing rotations by target and failure class, and summarizes the healthy ones.

use std::collections::{BTreeMap, BTreeSet};

use document::rotation::effective_stage;
use model::{
    State,
    finding::{Kind, count_of},
    name::{RotationId, TargetName},
    note::NoteCode,
    process::{
        attempt::{FailureClass, Job},
        rotation::{Rotation, RotationStage},
    },
    time::{Span, Time},
};

use super::{
    CauseItem, CauseKey, CauseUrgency, FindingCause, SuggestedChange, SummaryScope, credential_object_names,
    matching_identity,
};
use crate::change_kind::Change;

const RECENT_PERIOD: Span = Span::days(1);

/// A summary of the rotations that are neither stopped nor failing.
#[derive(Default)]
pub(crate) struct RotationActivity {
    /// Rotations that are running a step or waiting for a consumer, a job or a person, oldest first.
    pub(crate) in_progress: Vec<RotationId>,
    /// The number of rotations that are only waiting for their overlap to end, and the earliest such end.
    pub(crate) in_overlap: usize,
    pub(crate) next_overlap_end: Option<Time>,
    /// `settled` and `aborted` count only the rotations that started within [`RECENT_PERIOD`].
    pub(crate) settled: usize,
    pub(crate) aborted: usize,
}

/// Why a rotation is stopped or failing.
#[derive(Clone, Copy)]
enum RotationProblem<'a> {
    Target(&'a TargetName, FailureClass),
    Store(&'a TargetName),
    OverlapExpired,
    OldLoginWorks(&'a TargetName),
}

pub(super) fn collect_causes(
    scope: SummaryScope<'_>,
    awaited_revisions: &BTreeSet<u64>,
) -> (Vec<FindingCause>, RotationActivity) {
    let SummaryScope { state, selector, now } = scope;
    let (mut causes, mut activity) =
        (BTreeMap::<CauseKey, (RotationProblem<'_>, FindingCause)>::new(), RotationActivity::default());
    for job in state.open_jobs() {
        let Job::Rotation(id) = job else { continue };
        let Some(rotation) = state.rotations().get(&id) else { continue };
        let Some(identity) = matching_identity(state, selector, &rotation.credential) else { continue };
        let Some(credential) = state.credentials().get(&rotation.credential) else { continue };
        let is_stopped = rotation.stage == RotationStage::Quarantined;
        if !is_stopped && rotation.progress.retry.last_failure.is_none() {
            activity.add_rotation(state, rotation, awaited_revisions);
            continue;
        }
        let kind = if is_stopped { Kind::RotationQuarantined } else { Kind::RotationFailing };
        let problem = RotationProblem::classify(rotation, &credential.target);
        let key = CauseKey {
            severity: kind.severity(),
            urgency: CauseUrgency::Other,
            kind,
            label: problem.label(),
        };
        let new_cause = || (problem, FindingCause::new(key.clone(), problem.advice(is_stopped)));
        let (_, cause) = causes.entry(key.clone()).or_insert_with(new_cause);
        cause.add_item(rotation.stage_entered_at(), std::slice::from_ref(&identity.owner), || CauseItem {
            object: format!("rotation/{id}"),
            related: credential_object_names(state, &rotation.credential),
            text: describe_failure(rotation, credential.current.is_some()),
            remedies: is_stopped.then(|| SuggestedChange::new(Change::Retry, id)).into_iter().collect(),
            ..CauseItem::default()
        });
    }
    let recent =
        state.rotations().values().rev().take_while(|rotation| now.since(rotation.started) <= RECENT_PERIOD);
    for rotation in recent.filter(|rotation| {
        selector.is_empty() || matching_identity(state, selector, &rotation.credential).is_some()
    }) {
        activity.settled += usize::from(rotation.stage == RotationStage::Settled);
        let is_rolled_back = rotation.stage == RotationStage::Aborted
            && !rotation.history.last().is_some_and(|last| last.note.has_code(NoteCode::EndedByRestore));
        activity.aborted += usize::from(is_rolled_back);
    }
    let titled = causes.into_values().map(|(problem, cause)| {
        let status = match (cause.kind() == Kind::RotationQuarantined, cause.total) {
            (true, _) => "stopped",
            (false, 1) => "is failing",
            (false, _) => "are failing",
        };
        let title = format!("{}: {} {status}", problem.title(), count_of(cause.total, "rotation"));
        FindingCause { title, target: problem.target().cloned(), ..cause }
    });
    (titled.collect(), activity)
}

impl RotationActivity {
    fn add_rotation(&mut self, state: &State, rotation: &Rotation, awaited_revisions: &BTreeSet<u64>) {
        let is_awaited =
            rotation.published_revision.is_some_and(|revision| awaited_revisions.contains(&revision));
        let overlap_end =
            if rotation.ring.is_some() { rotation.ring_wait_until() } else { rotation.drain_until };
        let waits_only_for_overlap = rotation.stage == RotationStage::Drain
            && !is_awaited
            && overlap_end.is_some()
            && rotation.job_wait_until.is_none()
            && rotation.used_by.is_empty()
            && !rotation.is_past_deadline()
            && !state.awaits_first_use(rotation);
        if waits_only_for_overlap {
            self.in_overlap += 1;
            self.next_overlap_end = self.next_overlap_end.into_iter().chain(overlap_end).min();
        } else {
            self.in_progress.push(rotation.id);
        }
    }
}

impl<'a> RotationProblem<'a> {
    fn classify(rotation: &Rotation, target: &'a TargetName) -> Self {
        match (&rotation.progress.retry.last_failure, effective_stage(rotation)) {
            (_, RotationStage::Drain) if rotation.stage == RotationStage::Quarantined => Self::OverlapExpired,
            (Some(failure), _) if failure.is_at_store => Self::Store(target),
            // Below feature level 6, a failure does not record where it happened.
            (Some(_), RotationStage::Publish) => Self::Store(target),
            (Some(failure), _) => Self::Target(target, failure.class),
            (None, _) => Self::OldLoginWorks(target),
        }
    }

    const fn target(self) -> Option<&'a TargetName> {
        match self {
            Self::Target(name, _) | Self::OldLoginWorks(name) => Some(name),
            Self::Store(_) | Self::OverlapExpired => None,
        }
    }

    fn label(self) -> String {
        match self {
            Self::Target(name, class) => format!("{name}-{}", class.as_str()),
            Self::Store(name) => format!("{name}-store"),
            Self::OverlapExpired => "overlap".to_owned(),
            Self::OldLoginWorks(name) => format!("{name}-old-login"),
        }
    }

    fn title(self) -> String {
        match self {
            Self::Target(name, FailureClass::WrongCredential) => {
                format!("`{name}` refuses Revolve's administrative login")
            }
            Self::Target(name, FailureClass::RejectedByTarget) => format!("`{name}` rejects the change"),
            Self::Target(name, FailureClass::Unreachable) => format!("`{name}` cannot be reached"),
            Self::Target(name, FailureClass::Retryable) => format!("Requests to `{name}` are failing"),
            Self::Target(name, FailureClass::Permanent) => format!("The change cannot be made at `{name}`"),
            Self::Store(name) => format!("New logins of `{name}` cannot be written to their store"),
            Self::OverlapExpired => "The overlap expired before all consumers had switched".to_owned(),
            Self::OldLoginWorks(name) => format!("`{name}` still accepts old logins"),
        }
    }

    const fn advice(self, is_stopped: bool) -> &'static str {
        match self {
            _ if !is_stopped => "Revolve retries automatically. Fix the cause of the error.",
            Self::Target(_, FailureClass::WrongCredential) => {
                "A stopped rotation needs a manual retry. Restore that login at the target, or apply the target with a new \
                 secret; then retry."
            }
            Self::Target(..) | Self::Store(_) | Self::OldLoginWorks(_) => {
                "A stopped rotation needs a manual retry. Fix the cause of the error first."
            }
            Self::OverlapExpired => {
                "The old version is still valid. Get the consumers to acknowledge, or waive their acknowledgements. A retry restarts the overlap."
            }
        }
    }
}

fn describe_failure(rotation: &Rotation, has_login: bool) -> String {
    let reason = match &rotation.progress.retry.last_failure {
        Some(failure) => failure.message.describe(),
        None => rotation.history.last().map(|last| last.note.describe()).unwrap_or_default(),
    };
    let login = if has_login { "" } else { " The credential has no working login." };
    let stage = document::wording::stage(effective_stage(rotation).as_str());
    format!(
        "The rotation of `{}` is at the step “{stage}”.{login} The cause is: {reason}",
        rotation.credential
    )
}
