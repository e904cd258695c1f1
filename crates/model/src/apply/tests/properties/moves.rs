//! Moves: small numbers that become commands by looking at the state, so that most of them make sense and a case
//! shrinks to the few that matter.

mod access;
mod declare;
mod feed;

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::super::{
    keys::{NEW, OLD, add_data_key, announce_keys, reseal_values, rewrap_keys, sealed_under},
    machine::{
        adopt, alternating, begin, consumer, credential, failed, identity, overlapping, prepared_for, probed,
        revoke, schedule, sealed, single, still_live, target, unknown,
    },
};
use crate::{
    State,
    access::{certificate::CertificateSubject, token::Role},
    cluster::key::RootKeyId,
    command::*,
    feed::event::{ReasonCode, RevocationSubject},
    finding,
    level::Level,
    name::{GrantId, NodeId, RevocationId, RotationId, TokenName},
    process::attempt::{
        FailureClass, Job, KeepReason, Liveness, PlaceObservation, PlaceStatus, Step, StepFailure,
        StepOutcome, StepProgress, VersionObservation,
    },
    resource::consumer::ConsumerSettings,
    resource::credential::CredentialSettings,
    resource::notification::{AuditDeliveryOutcome, NotificationSettings},
    resource::{
        consumer::{Channel, Subscription, Webhook},
        credential::{CompensatingControls, RuleException, SecretPlacement},
        schedule::{MisfirePolicy, OverlapEndAction, Stagger},
        signals::{StreamChange, StreamDelivery, StreamSettings, StreamStatus},
    },
    sealed::Ciphertext,
    time::{Span, Time},
};

/// One move: a kind and three parameters.
#[derive(Clone, Debug)]
pub(super) struct Move {
    kind: u8,
    a: u8,
    b: u8,
    c: u8,
}

pub(super) fn any() -> impl Strategy<Value = Move> {
    (0_u8..100, any_byte(), any_byte(), any_byte()).prop_map(|(kind, a, b, c)| Move { kind, a, b, c })
}

/// Mostly moves that advance open jobs, so that long processes run to completion.
pub(super) fn diligent() -> impl Strategy<Value = Move> {
    prop_oneof![2 => any(), 3 => any().prop_map(|base| Move { kind: 0, ..base })]
}

fn any_byte() -> impl Strategy<Value = u8> {
    proptest::num::u8::ANY
}

const PODS: [&str; 2] = ["pod-a", "pod-b"];

const CLASSES: [FailureClass; 5] = [
    FailureClass::Retryable,
    FailureClass::Unreachable,
    FailureClass::RejectedByTarget,
    FailureClass::WrongCredential,
    FailureClass::Permanent,
];
const LIVENESS: [Liveness; 4] = [Liveness::Live, Liveness::Refused, Liveness::Absent, Liveness::Unknown];
const PLACE_STATUSES: [PlaceStatus; 4] =
    [PlaceStatus::Works, PlaceStatus::Refused, PlaceStatus::NotReached, PlaceStatus::CannotBeAsked];
const PEOPLE: [&str; 3] = ["alice", "bob", "carol"];

/// One of `all`, whatever the number.
fn pick<T: Clone>(all: &[T], number: u8) -> T {
    all[usize::from(number) % all.len()].clone()
}

fn chosen<N: std::str::FromStr<Err: std::fmt::Debug>>(all: &[&str], number: u8) -> N {
    pick(all, number).parse().unwrap()
}

const CREDENTIALS: [&str; 5] = ["a", "b", "c", "a", "d"];
const SCHEDULES: [&str; 4] = ["sa", "sb", "sc", "sd"];
const SERIALS: [&str; 4] = ["a1", "a2", "a3", "a4"];
const CONSUMERS: [&str; 4] = ["edge", "core", "edge", "far"];

impl Move {
    /// Builds the stamped command, and advances the clock if the move requires it.
    pub(super) fn command(&self, state: &State, now: &mut Time) -> StampedCommand {
        let actor = pick(&PEOPLE, self.c).to_owned();
        let command = match self.kind {
            // Every value is sealed under a key there was, mostly the active one.
            3 | 7 | 11 | 19 => self.keys(state),
            23 | 27 | 31 if state.level() >= Level::THIRD => self.job(state),
            57 if state.level() >= Level::FOURTH && self.b.is_multiple_of(3) => {
                crate::apply::tests::gate_password::any_move(self.a)
            }
            57 if state.level() >= Level::THIRD && self.b.is_multiple_of(2) => {
                crate::apply::tests::gate_caller::any_move(self.a)
            }
            57 if state.level() >= Level::THIRD => crate::apply::tests::declared_task::any_move(self.a),
            35 if state.level() >= Level::THIRD => {
                let measured = crate::apply::tests::usage::arbitrary(self.b, self.c);
                crate::command::RecordUsage { credential: chosen(&CREDENTIALS, self.a), measured }.into()
            }
            39 if state.level() >= Level::THIRD => crate::apply::tests::approval::any_move(state, self.a),
            33 if state.level() >= Level::THIRD => {
                crate::apply::tests::calls::any_move(state, self.a, self.b)
            }
            37 if state.level() >= Level::FOURTH => crate::apply::tests::directory::any_move(self.a, self.b),
            41 if state.level() >= Level::FOURTH && self.b.is_multiple_of(4) => {
                *now = now.plus(crate::caps::HISTORY_RETENTION);
                PruneHistory {}.into()
            }
            49 if state.level() >= Level::FOURTH => crate::apply::tests::fingerprint::any_move(state, self.a),
            67 | 74 if state.level() >= Level::FOURTH => {
                crate::apply::tests::incident::any_move(state, self.a, self.b)
            }
            29 if state.level() >= Level::SIXTH && self.c.is_multiple_of(4) => self.revived_user(state),
            29 if state.level() >= Level::SIXTH => crate::apply::tests::health::any_move(self.a, self.b),
            0..42 => self.work(state, now),
            42..50 => self.clock(state, now),
            50..58 => self.declare(state),
            58..68 => self.rotate(state),
            68..75 => self.revoke(state),
            75..85 => self.feed(state),
            85..96 => self.break_glass(state),
            _ => self.access(state),
        };
        let keys: Vec<u32> = state.data_keys().values().map(|key| key.id).collect();
        let key = if self.b.is_multiple_of(8) {
            pick(&keys, self.c)
        } else {
            state.active_data_key().map_or(0, |key| key.id)
        };
        let command = if matches!(command, Command::ResealValues(_)) { command } else { keyed(command, key) };
        StampedCommand { at: *now, actor: actor.into(), command }
    }

    /// Begins, waits for or finishes a pending step, occasionally with invalid input.
    fn work(&self, state: &State, now: &mut Time) -> Command {
        let open: Vec<Job> = state.open_jobs().filter(|job| state.pending_step(*job).is_some()).collect();
        if open.is_empty() {
            return TriggerSchedule { name: chosen(&SCHEDULES, self.a) }.into();
        }
        let job = pick(&open, self.a);
        let (step, StepProgress { attempt, retry }) = state.pending_step(job).unwrap();
        let Some(attempt) = attempt else {
            if retry.not_before > *now && !self.b.is_multiple_of(8) {
                *now = retry.not_before;
            }
            let step = if self.b % 16 == 1 { Step::Verify } else { step };
            let measured = crate::apply::tests::usage::arbitrary(self.b, self.c);
            let measured = state.lease_to_measure(job).map(|_| Box::new(measured));
            return crate::command::BeginAttempt { measured, ..begin(job, step) }.into();
        };
        let fence = if self.b % 16 == 2 { attempt.fence - 1 } else { attempt.fence };
        if self.b % 16 == 3 {
            *now = attempt.deadline;
            return Tick {}.into();
        }
        let begin_next_on =
            (state.level() >= crate::level::Level::FOURTH && self.b % 4 == 1).then_some(attempt.node);
        FinishAttempt { job, fence, outcome: self.outcome(state, job, attempt.step), begin_next_on }.into()
    }

    fn outcome(&self, state: &State, job: Job, step: Step) -> StepOutcome {
        let wait = Span::seconds(u64::from(self.a % 8));
        match self.c {
            0..12 if step == Step::Retire => {
                let kept = Some(pick(&[KeepReason::NewValueRefused, KeepReason::Unconfirmed], self.b));
                let failure = StepFailure::new(pick(&CLASSES, self.a), "it is kept".into());
                StepOutcome::Failed { failure: StepFailure { kept, ..failure }, retry_after: wait }
                    .downgrade_to(state.level())
            }
            0..24 => failed(pick(&CLASSES, self.a), wait),
            24..32 => unknown(),
            32..36 => still_live(),
            _ => match step {
                Step::Prepare => prepared_for(&user(state, job)),
                Step::Probe => probed(pick(&LIVENESS, self.a)),
                Step::ProveRefused if self.c.is_multiple_of(5) => still_live(),
                Step::Verify | Step::Sever | Step::ProveRefused if self.c.is_multiple_of(3) => {
                    self.observed(state, job)
                }
                Step::Watch if self.c.is_multiple_of(3) => {
                    StepOutcome::InUse { by: "somebody".into(), retry_after: wait, new_use: None }
                }
                Step::Install
                | Step::Verify
                | Step::Publish
                | Step::Retire
                | Step::Sever
                | Step::ProveRefused
                | Step::Rollback
                | Step::Remove
                | Step::Watch => StepOutcome::Done { note: String::new() },
            },
        }
    }

    /// The status of each version of a rotation at two places.
    fn observed(&self, state: &State, job: Job) -> StepOutcome {
        let Job::Rotation(id) = job else { return StepOutcome::Done { note: String::new() } };
        let rotation = state.rotations().get(&id).unwrap();
        let observation = |version: &u32, place: &str, found| VersionObservation {
            version: *version,
            observation: PlaceObservation::new(place, found, ""),
        };
        let places = rotation.retiring.iter().chain(&rotation.to).flat_map(|version| {
            [
                observation(version, "a", PlaceStatus::Refused),
                observation(version, "b", pick(&PLACE_STATUSES, self.a)),
            ]
        });
        StepOutcome::observed(String::new(), places.collect())
    }

    /// Reports the user of a grant in any stage, an unknown one, or lost ones.
    fn revived_user(&self, state: &State) -> Command {
        if self.a.is_multiple_of(8) {
            return RecordLostUsers { target: chosen(&["db", "cache", "spare"], self.b) }.into();
        }
        let known = state.grants().values().filter_map(|grant| grant.principal.clone());
        let users: Vec<String> = known.chain(["revolve_bg_0_unknown".to_owned()]).collect();
        RecordRevivedUser { target: chosen(&["db", "cache", "spare"], self.b), user: pick(&users, self.a) }
            .into()
    }

    fn clock(&self, state: &State, now: &mut Time) -> Command {
        *now = match self.a % 4 {
            0 => now.plus(Span::seconds(u64::from(self.b))),
            1 => now.plus(Span::hours(u64::from(self.b))),
            2 => state.next_due().unwrap_or(*now).max(*now),
            _ => Time(now.0.saturating_sub(u64::from(self.b))),
        };
        Tick {}.into()
    }

    fn rotate(&self, state: &State) -> Command {
        let ids: Vec<RotationId> = state.rotations().iter().map(|(id, _)| *id).collect();
        let id = if ids.is_empty() { RotationId(1) } else { pick(&ids, self.b) };
        match self.a % 11 {
            0..=3 => TriggerSchedule { name: chosen(&SCHEDULES, self.b) }.into(),
            6 => {
                let sealed = self.c.is_multiple_of(2).then(|| sealed(self.c));
                ConfirmStep { id, evidence: "seen".into(), principal: "key".into(), sealed }.into()
            }
            4 | 5 => AbortRotation { id, reason: "wrong day".into() }.into(),
            _ => RetryRotation { id }.into(),
        }
    }

    fn revoke(&self, state: &State) -> Command {
        let credential = || chosen(&CREDENTIALS, self.b);
        let subject = match self.a % 8 {
            0 | 1 => RevocationSubject::Credential(credential()),
            2..=4 => {
                let newest = state.versions_of(&credential()).next_back().map_or(1, |row| row.number);
                RevocationSubject::Version(credential(), newest.saturating_sub(u32::from(self.c % 3)))
            }
            5 => RevocationSubject::Identity(chosen(&["orders", "billing", "nobody"], self.b)),
            6 => RevocationSubject::Grant(grant(state, self.b)),
            _ => {
                let last = state.revocations().iter().next_back().map_or(1, |(id, _)| id.0);
                let id = RevocationId(last.saturating_sub(u64::from(self.b % 3)));
                return LiftRevocation { id, reason: "all clear".into() }.into();
            }
        };
        let code =
            if self.c.is_multiple_of(4) { ReasonCode::Hold } else { pick(&ReasonCode::ALL, self.c / 4) };
        revoke(subject, code).into()
    }
}

fn roles(number: u8) -> Vec<String> {
    if number % 4 == 3 { Vec::new() } else { vec!["reader".into()] }
}

/// One of the newest grants.
fn grant(state: &State, number: u8) -> GrantId {
    let newest = state.grants().iter().next_back().map_or(0, |(id, _)| id.0);
    GrantId(newest.saturating_sub(u64::from(number % 3)))
}

/// Reseals every secret in the command under `key`, keeping the contents.
pub(super) fn keyed(command: Command, key: u32) -> Command {
    let reseal =
        |sealed: &Ciphertext| sealed_under(key, sealed.as_bytes().last().copied().unwrap_or_default());
    let mut command = command;
    if let Command::PutTarget(put) = &mut command {
        put.admin = put.admin.as_ref().map(reseal);
    }
    if let Command::PutStore(put) = &mut command {
        put.access = put.access.as_ref().map(reseal);
    }
    if let Command::PutNotification(put) = &mut command {
        put.access = put.access.as_ref().map(reseal);
    }
    if let Command::ChangeStream(ChangeStream { change: StreamChange::Put(settings), .. }) = &mut command
        && let StreamDelivery::Push { authorization, .. } = &mut settings.delivery
    {
        *authorization = authorization.as_ref().map(reseal);
    }
    if let Command::AddSigningKey(add) = &mut command {
        add.sealed = reseal(&add.sealed);
    }
    if let Command::PutCredential(PutCredential { adopt: Some(adopt), .. }) = &mut command {
        adopt.sealed = reseal(&adopt.sealed);
    }
    if let Command::ConfirmStep(ConfirmStep { sealed: Some(sealed), .. }) = &mut command {
        *sealed = reseal(sealed);
    }
    if let Command::FinishAttempt(FinishAttempt { outcome: StepOutcome::Prepared { sealed, .. }, .. }) =
        &mut command
    {
        *sealed = reseal(sealed);
    }
    command
}

/// The user that the next candidate of `job` must have.
fn user(state: &State, job: Job) -> String {
    let Job::Rotation(id) = job else { return "bg_x".into() };
    let rotation = state.rotations().get(&id).unwrap();
    let row = state.credentials().get(&rotation.credential).unwrap();
    let before = rotation.from.and_then(|from| state.versions().get(&(row.name.clone(), from)));
    row.strategy.next_username(before.map(|version| version.principal.as_str())).to_owned()
}
