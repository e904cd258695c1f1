//! Moves: small numbers that become commands by looking at the state, so that most of them make sense and a case
//! shrinks to the few that matter.

mod access;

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
        FailureClass, Job, Liveness, PlaceObservation, PlaceStatus, Step, StepOutcome, StepProgress,
        VersionObservation,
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

    /// Reports the user of a grant in any stage, or an unknown one.
    fn revived_user(&self, state: &State) -> Command {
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

    fn declare(&self, state: &State) -> Command {
        let identity_name = pick(&["orders", "billing", "fresh"], self.b);
        let target_name = pick(&["db", "cache", "spare"], self.b);
        match self.a % 16 {
            0 => PutIdentity { owner: pick(&["ann", ""], self.c).into(), ..identity(identity_name) }.into(),
            1 => RemoveIdentity { name: identity_name.parse().unwrap() }.into(),
            2 => PutTarget { admin: None, break_glass_roles: roles(self.c), ..target(target_name) }.into(),
            3 => RemoveTarget { name: target_name.parse().unwrap() }.into(),
            4 => {
                let kind = pick(&["file", "file", "other"], self.c).into();
                let name = chosen(&["files", "more"], self.b);
                PutStore { name, kind, params: BTreeMap::new(), access: Some(sealed(3)) }.into()
            }
            5 => RemoveStore { name: chosen(&["files", "more"], self.b) }.into(),
            6..=8 => self.put_credential().into(),
            9 => RemoveCredential { name: chosen(&CREDENTIALS, self.b) }.into(),
            10..=11 => self.put_schedule().into(),
            12 => RemoveSchedule { name: chosen(&SCHEDULES, self.b) }.into(),
            13 => PauseSchedule { name: chosen(&SCHEDULES, self.b), reason: "freeze".into(), until: None }
                .into(),
            14 if self.c.is_multiple_of(2) => self.defer(state),
            14 => ResumeSchedule { name: chosen(&SCHEDULES, self.b) }.into(),
            _ if self.c.is_multiple_of(2) => self.notify(state),
            _ if state.level() >= Level::FOURTH && self.c % 4 == 1 => {
                super::super::breakglass::unapproved::lenient_target(target_name).into()
            }
            _ => PutTarget { break_glass_roles: roles(0), ..target(target_name) }.into(),
        }
    }

    fn defer(&self, state: &State) -> Command {
        let name = chosen(&["sale", "audit"], self.b);
        let until = state.now().plus(Span::hours(self.b.into()));
        match self.c / 2 % 4 {
            0 => RemoveFreeze { name }.into(),
            1 => {
                let name = chosen(&SCHEDULES, self.b);
                PauseSchedule { name, reason: "a move".into(), until: Some(until) }.into()
            }
            _ => PutFreeze { name, ..super::super::windows::freeze_between(state.now(), until) }.into(),
        }
    }

    fn notify(&self, state: &State) -> Command {
        let name = chosen(&["ops", "pager"], self.b);
        let since = state.notifications().get(&name).map_or(Time(0), |row| row.since);
        match self.c / 2 % 4 {
            0 if self.b.is_multiple_of(3) => {
                let ids = state.findings().keys().copied().collect();
                crate::command::CloseMatchingFindings { ids, reason: "reviewed".into() }.into()
            }
            0 => RemoveNotification { name }.into(),
            1 if self.b.is_multiple_of(3) => {
                let after = state.audit_stream_progress(&name).position;
                let outcome = match self.c % 2 {
                    0 => AuditDeliveryOutcome::Accepted { first: after + 1, last: after + 2 },
                    _ => AuditDeliveryOutcome::Failed { error: "down".into() },
                };
                crate::command::RecordAuditDelivery { name, since, after, outcome }.into()
            }
            1 => {
                let told = vec!["a b".into()];
                let counted = if self.b.is_multiple_of(2) { vec!["node-away b".into()] } else { Vec::new() };
                RecordNotificationDelivery {
                    sent: told,
                    counted,
                    ..RecordNotificationDelivery::empty(name, since)
                }
                .into()
            }
            _ => PutNotification {
                name,
                owner: pick(&["ann", ""], self.c / 8).into(),
                settings: if self.b.is_multiple_of(3) && state.level() >= crate::level::Level::FOURTH {
                    NotificationSettings { streams_audit: true, ..Default::default() }
                } else {
                    NotificationSettings {
                        events: [pick(&finding::Kind::ALL, self.c)].into(),
                        ..Default::default()
                    }
                },
                kind: "smtp".into(),
                params: BTreeMap::new(),
                access: Some(sealed(6)),
                repeat_every: None,
            }
            .into(),
        }
    }

    fn put_credential(&self) -> PutCredential {
        let (text, strategy, target_name) = pick(
            &[
                ("a", alternating(), "db"),
                ("b", single(), "cache"),
                ("c", overlapping(), "db"),
                ("d", single(), "spare"),
                ("d", alternating(), "db"),
            ],
            self.b,
        );
        let stores = if self.c.is_multiple_of(2) {
            vec![SecretPlacement {
                store: "files".parse().unwrap(),
                path: pick(&["x", "y"], self.b).into(),
                keys: Default::default(),
            }]
        } else {
            Vec::new()
        };
        let adopt = (self.c % 4 == 3).then(|| adopt(&strategy));
        let owner = if text == "c" { "billing" } else { "orders" };
        let (identity, target) = (owner.parse().unwrap(), target_name.parse().unwrap());
        let put = PutCredential { identity, target, stores, adopt, ..credential(text, strategy) };
        if self.c % 16 != 7 {
            return put;
        }
        let ends = super::super::machine::START.plus(Span::days(300));
        let unrotated = Some(RuleException { owner: "ann".into(), reason: "compiled in".into(), ends });
        let controls =
            Some(Box::new(CompensatingControls { report_use: true, ..CompensatingControls::default() }));
        PutCredential { unrotated, settings: CredentialSettings { controls, ..put.settings }, ..put }
    }

    fn put_schedule(&self) -> PutSchedule {
        let mut put = schedule(pick(&SCHEDULES, self.b), pick(&CREDENTIALS, self.b / 4));
        put.misfire = pick(&[MisfirePolicy::RunOnce, MisfirePolicy::Skip], self.c);
        put.jitter = Span::minutes(u64::from(self.c));
        put.policy.on_overlap_end =
            pick(&[OverlapEndAction::Retire, OverlapEndAction::Hold, OverlapEndAction::Abort], self.c);
        put.policy.max_attempts = u32::from(self.c % 4);
        put.settings.window =
            (self.a / 16).is_multiple_of(3).then(|| super::super::windows::window("* 2-4 * * *"));
        put.settings.stagger =
            (self.a / 16).is_multiple_of(2).then_some(Stagger { at_once: 1, gap: Span::minutes(5) });
        put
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

    fn put_consumer(&self, state: &State) -> Command {
        let credentials = [chosen(&CREDENTIALS, self.c)].into();
        let subscription = match self.c % 4 {
            0 => Subscription { credentials, ..Subscription::default() },
            1 => Subscription::default(),
            _ => Subscription { all: true, ..Subscription::default() },
        };
        let put = consumer(pick(&CONSUMERS, self.b), self.c.is_multiple_of(2));
        let sign_with = (!self.a.is_multiple_of(3)).then(|| chosen(&CREDENTIALS, self.c));
        let webhook = || Webhook { url: "https://edge".into(), sign_with };
        let channel = if self.c.is_multiple_of(3) { Channel::Feed } else { Channel::Webhook(webhook()) };
        let is_third = state.level() >= Level::THIRD;
        let environment = if is_third { pick(&["", "", "production", "staging"], self.b / 4) } else { "" };
        let listen_only = is_third && self.b.is_multiple_of(7);
        PutConsumer {
            subscription,
            channel,
            settings: ConsumerSettings { environment: environment.into(), listen_only, ..put.settings },
            ..put
        }
        .into()
    }

    fn instance_state(&self, state: &State) -> Command {
        use crate::{
            command::{
                ConfirmConnections, ConnectInstance, ForgetInstances, ReportInstance, ReportInstanceState,
            },
            feed::budget::{InstanceConnection, InstanceState as S, StateReport},
        };
        let connection = InstanceConnection::Stream(1);
        let Some(((consumer, instance), row)) = state.instances().iter().nth(usize::from(self.b % 2)) else {
            let (consumer, instance) = (chosen(&CONSUMERS, self.b), pick(&PODS, self.c).into());
            let reader = ReportInstance { consumer, instance, credentials: Vec::new() };
            return ConnectInstance { reader, connection, program: 1, replays_feed: true }.into();
        };
        let (consumer, instance, flag) = (consumer.clone(), instance.clone(), self.c > 127);
        match self.c % 4 {
            0 => ForgetInstances { consumer, reason: "gone".into() }.into(),
            1 => ConfirmConnections { connections: [(consumer, vec![(instance, connection, flag)])].into() }
                .into(),
            _ => {
                let state = pick(&[S::Starting, S::Serving, S::Down, S::Crashed], self.c / 4);
                let report = StateReport { sequence: row.status.sequence, state, wants_restart: flag };
                let versions = [(chosen(&CREDENTIALS, self.c), 1)].into();
                ReportInstanceState {
                    consumer,
                    instance,
                    report,
                    versions,
                    problem: String::new(),
                    listens: flag,
                }
                .into()
            }
        }
    }

    fn feed(&self, state: &State) -> Command {
        let who = || chosen(&CONSUMERS, self.b);
        let (first, last) = (u64::from(self.c % 8) + state.revision().saturating_sub(6), state.revision());
        match self.a % 13 {
            0 | 1 => self.put_consumer(state),
            2 => RemoveConsumer { name: who() }.into(),
            3..=5 => RecordDelivery { upto: [(who(), last + u64::from(self.c == 0))].into() }.into(),
            6 if self.c.is_multiple_of(4) => ReplayConsumer { name: who(), after: first }.into(),
            6..=8 => {
                let receipt = match self.c % 4 {
                    0 => Receipt::Received,
                    1 => Receipt::Enforced,
                    2 if self.a.is_multiple_of(3) => {
                        Receipt::Gone { detail: "410".into(), reported_by_receiver: true }
                    }
                    2 => Receipt::Undelivered { detail: "away".into() },
                    _ => Receipt::Failed { detail: "no".into() },
                };
                let ranges = vec![(first, if self.a.is_multiple_of(2) { first } else { last })];
                AcknowledgeEvents {
                    acks: vec![ConsumerAck { basis: Default::default(), consumer: who(), receipt, ranges }],
                    instances: if self.b < 128 { Vec::new() } else { vec![pick(&PODS, self.a).into()] },
                }
                .into()
            }
            10 if state.has_restart_budget() && self.a.is_multiple_of(2) => self.instance_state(state),
            10 => {
                let (consumer, instance) = (who(), pick(&PODS, self.c).into());
                match self.b % 4 {
                    0 => TakeTurn { consumer, instance, revision: first }.into(),
                    1 => crate::command::RemoveInstance { consumer, instance }.into(),
                    _ => {
                        crate::command::ReportInstance { consumer, instance, credentials: Vec::new() }.into()
                    }
                }
            }
            11 if self.c == 0 => AddSigningKey { sealed: sealed(7) }.into(),
            11 | 12 => ChangeStream { consumer: who(), stream: "s".into(), change: self.stream() }.into(),
            _ => WaiveReceipt {
                consumer: who(),
                revision: first,
                reason: "excused".into(),
                lasts: Span::minutes(u64::from(self.b)),
            }
            .into(),
        }
    }

    fn job(&self, state: &State) -> Command {
        let (credential, consumer) = (chosen(&CREDENTIALS, self.b), chosen(&CONSUMERS, self.c / 64 * 2));
        let name = chosen(&["import", "export"], self.c);
        match self.a % 6 {
            0 => RenewJob { credential, name, consumer }.into(),
            1 => EndJob { credential, name, consumer: Some(consumer), reason: String::new() }.into(),
            _ => {
                let before = state.next_version(&credential).saturating_sub(2);
                let version = self.a.is_multiple_of(5).then_some(before);
                StartJob { credential, name, consumer, version, ttl: Span::hours(u64::from(self.c)) }.into()
            }
        }
    }

    fn stream(&self) -> StreamChange {
        match self.c % 8 {
            0 => StreamChange::Remove,
            1 => StreamChange::Status { status: pick(&StreamStatus::ALL, self.c / 8), reason: String::new() },
            2 => StreamChange::Verify { state: None },
            3 => StreamChange::Verified { numbers: vec![1, 2] },
            _ => {
                let authorization = self.c.is_multiple_of(2).then(|| sealed(8));
                StreamChange::Put(StreamSettings {
                    issuer: "https://r".into(),
                    events: Vec::new(),
                    description: String::new(),
                    delivery: StreamDelivery::Push { url: "https://edge".into(), authorization },
                })
            }
        }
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
