//! A driver for scenarios: one state with a clock, and helpers for common commands.

use std::{collections::BTreeMap, fmt::Debug, str::FromStr};

use crate::{
    Actor, RestoreParams, State,
    command::{
        AcknowledgeEvents, AdoptedSecret, BeginAttempt, Command, ConsumerAck, CreateRevocation,
        FinishAttempt, PutConsumer, PutCredential, PutIdentity, PutSchedule, PutTarget, Receipt,
        RecordDelivery, StampedCommand, Tick, TriggerSchedule,
    },
    feed::event::{Event, EventKind, EventSubject, ReasonCode, RevocationSubject},
    name::{NodeId, RotationId},
    outcome::{CommandEffect, CommandOutcome},
    process::{
        attempt::{FailureClass, Job, Liveness, ProbeResult, Step, StepFailure, StepOutcome},
        rotation::{Rotation, RotationStage},
    },
    refusal::Code,
    resource::{
        consumer::{Channel, Consumer, Subscription},
        credential::{Credential, Strategy, Version, VersionState},
        identity::Autonomy,
        schedule::{MisfirePolicy, RotationPolicy},
        target::SecretPolicy,
    },
    sealed::Ciphertext,
    state::Timer,
    time::{Span, Time},
    timing::Timing,
};

/// When every scenario begins: a whole multiple of a day, so that schedules are easy to foresee.
pub(super) const START: Time = Time(86_400_000 * 20_000);

pub(super) fn name<N: FromStr<Err: Debug>>(text: &str) -> N {
    text.parse().unwrap()
}

pub(super) fn sealed(byte: u8) -> Ciphertext {
    vec![byte; 8].try_into().unwrap()
}

pub(super) fn failed(class: FailureClass, retry_after: Span) -> StepOutcome {
    StepOutcome::Failed { failure: StepFailure::new(class, "it failed".into()), retry_after }
}

pub(super) fn unknown() -> StepOutcome {
    StepOutcome::Unknown { message: "connection lost".into() }
}

pub(super) fn probed(candidate: Liveness) -> StepOutcome {
    StepOutcome::Probed(ProbeResult { candidate, current: Liveness::Unknown, retry_after: Span::seconds(5) })
}

pub(super) fn still_live() -> StepOutcome {
    StepOutcome::StillLive { message: "it still logs in".into(), retry_after: Span::seconds(3) }
}

/// A state and its clock. After each command it asserts that a refusal changed nothing and was audited, and that
/// the derived state matches the tables. The audit chain is verified when the machine is dropped.
pub(super) struct Machine {
    pub(super) state: State,
    pub(super) now: Time,
    /// Every command so far.
    pub(super) sent: Vec<StampedCommand>,
}

impl Drop for Machine {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.state.audit().verify(self.state.audit_head()).unwrap();
        }
    }
}

impl Machine {
    pub(super) fn new() -> Self {
        Self { state: State::default(), now: START, sent: Vec::new() }
    }

    /// With an identity `orders` and a target `db` that offers the role `reader`.
    pub(super) fn with_target() -> Self {
        let mut machine = Self::new();
        machine.ok(identity("orders"));
        machine.ok(target("db"));
        machine
    }

    /// Also adds the credential `orders-db`, whose version 1 is adopted, and its schedule `nightly`.
    pub(super) fn with_credential(strategy: Strategy) -> Self {
        let mut machine = Self::with_target();
        machine.ok(PutCredential { adopt: Some(adopt(&strategy)), ..credential("orders-db", strategy) });
        machine.ok(schedule("nightly", "orders-db"));
        machine
    }

    pub(super) fn alternating() -> Self {
        Self::with_credential(alternating())
    }

    pub(super) fn send(&mut self, actor: &str, command: impl Into<Command>) -> CommandOutcome {
        let stamped = StampedCommand { at: self.now, actor: actor.into(), command: command.into() };
        let (content, records) = (self.state.content_digest(), self.state.audit_head().sequence);
        let outcome = self.state.apply(&stamped);
        self.sent.push(stamped);
        if let Err(refusal) = &outcome {
            assert_eq!(self.state.content_digest(), content, "a refusal changed something: {refusal:?}");
            let head = self.state.audit_head().sequence;
            assert_eq!(head, records + 1, "a refusal is one record");
            let record = self.state.audit().get(head).unwrap();
            assert_eq!(record.refused.as_deref(), Some(refusal.code.as_str()));
            assert_eq!(record.actor, actor);
        }
        self.state.assert_derived();
        outcome
    }

    pub(super) fn ok_by(&mut self, actor: &str, command: impl Into<Command>) -> CommandEffect {
        self.send(actor, command).unwrap_or_else(|refusal| panic!("refused: {refusal:?}"))
    }

    pub(super) fn ok(&mut self, command: impl Into<Command>) -> CommandEffect {
        self.ok_by("alice", command)
    }

    /// Acts with a token whose principal is its name.
    pub(super) fn ok_with_token(&mut self, token: &str, command: impl Into<Command>) -> CommandEffect {
        self.ok_by(&Actor { token: Some(token.into()), ..token.into() }.audit_name(), command)
    }

    pub(super) fn refused_by(&mut self, actor: &str, code: Code, command: impl Into<Command>) {
        let refusal = self.send(actor, command).expect_err("must be refused");
        assert_eq!(refusal.code, code, "{}", refusal.message);
    }

    pub(super) fn refused(&mut self, code: Code, command: impl Into<Command>) {
        self.refused_by("alice", code, command);
    }

    /// Advances the clock and applies a tick.
    pub(super) fn wait(&mut self, span: Span) {
        self.now = self.now.plus(span);
        self.tick();
    }

    pub(super) fn wait_until(&mut self, at: Time) {
        self.wait(at.since(self.now));
        assert!(self.now >= at);
    }

    /// Waits until the next step of `id` may be begun.
    pub(super) fn wait_for_retry(&mut self, id: RotationId) {
        self.wait_until(self.rotation(id).progress.retry.not_before.max(self.now));
    }

    pub(super) fn tick(&mut self) {
        self.ok_by("system", Tick {});
    }

    pub(super) fn trigger(&mut self) -> RotationId {
        let effect = self.ok(TriggerSchedule { name: name("nightly") });
        let CommandEffect::Started(id) = effect else { panic!("{effect:?}") };
        id
    }

    pub(super) fn begin(&mut self, job: Job, step: Step) -> u64 {
        let effect = self.ok_by("node-1", begin(job, step));
        let CommandEffect::Begun { fence } = effect else { panic!("{effect:?}") };
        fence
    }

    pub(super) fn finish(&mut self, job: Job, fence: u64, outcome: StepOutcome) {
        self.ok_by("node-1", FinishAttempt { job, fence, outcome, begin_next_on: None });
    }

    /// Begins the step and reports the outcome.
    pub(super) fn attempt(&mut self, job: Job, step: Step, outcome: StepOutcome) {
        let fence = self.begin(job, step);
        self.finish(job, fence, outcome);
    }

    /// Performs the given steps successfully, in order.
    pub(super) fn perform(&mut self, id: RotationId, steps: &[Step]) {
        let job = Job::Rotation(id);
        for step in steps {
            let outcome = match step {
                Step::Prepare => self.prepared(id),
                Step::Probe => probed(Liveness::Live),
                Step::Install
                | Step::Verify
                | Step::Publish
                | Step::Retire
                | Step::Sever
                | Step::ProveRefused
                | Step::Rollback
                | Step::Remove
                | Step::Watch => StepOutcome::Done { note: String::new() },
            };
            self.attempt(job, *step, outcome);
        }
    }

    /// The candidate that `id` should be given.
    pub(super) fn prepared(&self, id: RotationId) -> StepOutcome {
        let rotation = self.rotation(id);
        let credential = self.state.credentials().get(&rotation.credential).unwrap();
        let principal = credential.strategy.next_username(self.state.former_user(&rotation)).to_owned();
        StepOutcome::Prepared { principal, sealed: sealed(2) }
    }

    /// Performs the pending steps of `id` successfully until it waits or has ended, and returns them.
    pub(super) fn run(&mut self, id: RotationId) -> Vec<Step> {
        let mut steps = Vec::new();
        while let Some((step, _)) = self.state.pending_step(Job::Rotation(id)) {
            let rotation = self.rotation(id);
            if step == Step::Watch && !rotation.is_acknowledged && !rotation.is_past_deadline() {
                break;
            }
            self.perform(id, &[step]);
            steps.push(step);
            assert!(steps.len() < 50, "the rotation does not terminate: {steps:?}");
        }
        steps
    }

    pub(super) fn rotation(&self, id: RotationId) -> Rotation {
        self.state.rotations().get(&id).unwrap().clone()
    }

    pub(super) fn stage(&self, id: RotationId) -> RotationStage {
        self.rotation(id).stage
    }

    pub(super) fn credential(&self) -> Credential {
        self.state.credentials().get(&name("orders-db")).unwrap().clone()
    }

    pub(super) fn version(&self, number: u32) -> Version {
        self.state.versions().get(&(name("orders-db"), number)).unwrap().clone()
    }

    pub(super) fn version_state(&self, number: u32) -> VersionState {
        self.version(number).state
    }

    /// The feed as kinds, oldest first.
    pub(super) fn feed(&self) -> Vec<EventKind> {
        self.state.events().values().map(|event| event.kind).collect()
    }

    pub(super) fn event(&self, revision: u64) -> Event {
        self.state.events().get(&revision).unwrap().clone()
    }

    pub(super) fn consumer(&self, consumer: &str) -> Consumer {
        self.state.consumers().get(&name(consumer)).unwrap().clone()
    }

    /// Records that all events were delivered to `consumer`.
    pub(super) fn deliver(&mut self, consumer: &str) {
        let upto = BTreeMap::from([(name(consumer), self.state.revision())]);
        self.ok_by("system", RecordDelivery { upto });
    }

    pub(super) fn send_receipt(
        &mut self,
        consumer: &str,
        receipt: Receipt,
        ranges: &[(u64, u64)],
    ) -> Vec<Code> {
        let ack = ConsumerAck {
            basis: Default::default(),
            consumer: name(consumer),
            receipt,
            ranges: ranges.to_vec(),
        };
        let effect = self.ok_by(consumer, AcknowledgeEvents { acks: vec![ack], instances: Vec::new() });
        let CommandEffect::Acknowledged { refused } = effect else { panic!("{effect:?}") };
        refused.into_iter().map(|(_, refusal)| refusal.code).collect()
    }

    pub(super) fn enforce(&mut self, consumer: &str, revision: u64) {
        assert_eq!(self.send_receipt(consumer, Receipt::Enforced, &[(revision, revision)]), []);
    }

    pub(super) fn audit_count(&self, action: &str) -> usize {
        self.state.audit().values().filter(|record| record.action == action).count()
    }
}

/// A restore at `at` that loses nothing.
pub(super) fn restore_params(at: Time) -> RestoreParams {
    RestoreParams {
        at,
        by: "operator".into(),
        backup_at: at,
        accepted_loss: None,
        skipped_revisions: 0,
        surviving_secrets: Default::default(),
        is_from_archive: false,
        is_rehearsal: false,
        consumer_records: Default::default(),
    }
}

pub(super) fn begin(job: Job, step: Step) -> BeginAttempt {
    BeginAttempt { job, step, node: NodeId(1), measured: None }
}

pub(super) fn revoke(subject: RevocationSubject, code: ReasonCode) -> CreateRevocation {
    CreateRevocation { subject, code, reason: "found in a public place".into(), ack_within: Span::minutes(5) }
}

pub(super) fn identity(text: &str) -> PutIdentity {
    PutIdentity {
        name: name(text),
        owner: "payments".into(),
        purpose: "takes orders".into(),
        workload: "orders-api".into(),
        environment: "production".into(),
        review_by: START.plus(Span::days(365)),
        authentication: None,
        autonomy: Autonomy::default(),
        hours: None,
        keys_from: None,
        declared_tasks: None,
        api_access: None,
    }
}

pub(super) fn target(text: &str) -> PutTarget {
    PutTarget {
        name: name(text),
        provider: "postgres".into(),
        params: BTreeMap::from([("host".to_owned(), "db.internal".to_owned())]),
        admin: Some(sealed(9)),
        secrets: SecretPolicy::default(),
        break_glass_roles: vec!["reader".into()],
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    }
}

pub(super) fn alternating() -> Strategy {
    Strategy::AlternatingUsers { usernames: ["orders_a".into(), "orders_b".into()] }
}

pub(super) fn single() -> Strategy {
    Strategy::SingleUser { username: "orders".into() }
}

pub(super) fn overlapping() -> Strategy {
    Strategy::Overlapping { username: "orders".into() }
}

pub(super) fn adopt(strategy: &Strategy) -> AdoptedSecret {
    AdoptedSecret {
        username: strategy.next_username(None).to_owned(),
        version: 1,
        sealed: sealed(1),
        rights: None,
        unclaimed_user: None,
        times: Default::default(),
    }
}

pub(super) fn credential(text: &str, strategy: Strategy) -> PutCredential {
    PutCredential {
        name: name(text),
        identity: name("orders"),
        target: name("db"),
        strategy,
        stores: Vec::new(),
        workloads: Vec::new(),
        shared: None,
        adopt: None,
        unrotated: None,
        settings: Default::default(),
    }
}

/// Every day at midnight, with an overlap of an hour and three attempts.
pub(super) fn schedule(text: &str, credential: &str) -> PutSchedule {
    PutSchedule {
        name: name(text),
        credential: name(credential),
        timing: Timing::Every { period: Span::days(1), phase: Span(0) },
        jitter: Span(0),
        misfire: MisfirePolicy::RunOnce,
        policy: RotationPolicy { overlap_max: Span::hours(1), max_attempts: 3, ..RotationPolicy::default() },
        settings: Default::default(),
        job_wait: Span(0),
    }
}

pub(super) fn consumer(text: &str, required: bool) -> PutConsumer {
    PutConsumer {
        name: name(text),
        owner: "edge team".into(),
        subscription: Subscription { all: true, ..Subscription::default() },
        required,
        instances: 0,
        channel: Channel::Feed,
        labels: Default::default(),
        silence: Default::default(),
        settings: Default::default(),
    }
}

pub(super) fn prepared_for(username: &str) -> StepOutcome {
    StepOutcome::Prepared { principal: username.to_owned(), sealed: sealed(2) }
}

/// Direct changes to the state, which would otherwise take many commands.
impl Machine {
    /// Appends events about version 1 of `orders-db`.
    pub(super) fn append_events(&mut self, count: u64) {
        for _ in 0..count {
            let subject = EventSubject::Version { credential: name("orders-db"), version: 1 };
            let ack_within = Span::days(30);
            self.state.append_event(
                EventKind::CredentialRestored,
                subject,
                ReasonCode::Unspecified,
                None,
                ack_within,
            );
        }
        self.state.write_counters();
    }

    /// Advances the revision as if `count` events had been appended and pruned.
    pub(super) fn skip_revisions(&mut self, count: u64) {
        self.state.counters.revision += count;
        self.state.write_counters();
    }
}

impl State {
    /// Removes an event from the history.
    pub(super) fn prune_event(&mut self, revision: u64) {
        self.write_with_timer(Timer::Event(revision), |state| state.feed.events.remove(&revision));
    }
}
