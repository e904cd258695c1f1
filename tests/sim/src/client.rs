//! Simulated clients: they send requests through any node and record the responses.

use std::sync::Arc;

use cluster::{
    ProposeError,
    sim::{SimNode, time},
};
use model::{
    State,
    command::{
        AbortRotation, ApproveGrant, Command, CreateRevocation, EndGrant, LiftRevocation, PauseSchedule,
        PutIdentity, RequestGrant, ResumeSchedule, RetryRotation, RevealGrant, ReviewGrant, TriggerSchedule,
        WaiveReceipt,
    },
    feed::event::{ReasonCode, RevocationSubject},
    name::CredentialName,
    process::{attempt::Job, grant::GrantStage, rotation::RotationStage},
    time::{Span, Time},
};

use crate::check::Checker;
use crate::member::any_node;
use crate::rng::SeededRng;
use crate::secrets::login;
use crate::setup;
use crate::trace::Trace;
use crate::world::World;

/// Opens sessions at the target, as the users of the credentials would.
fn log_in(world: &World, state: &State) {
    for (user, secret) in state.versions().values().filter_map(login) {
        world.target.open_session(&user, secret);
    }
}

/// A client with a unique name.
pub(crate) struct SimClient {
    pub(crate) number: u64,
    pub(crate) rng: SeededRng,
    pub(crate) checker: Checker,
    pub(crate) trace: Trace,
    pub(crate) requests_sent: u64,
}

impl SimClient {
    /// Sends random requests until faults end.
    pub(crate) async fn run(mut self, world: Arc<World>) {
        let mut node = None;
        while !world.have_faults_ended() {
            let pause = self.rng.millis(50..=1_500);
            time::sleep(pause).await;
            // Usually keep the same node, so that some requests reach a deposed leader.
            if self.rng.permille(300) || node.as_ref().is_none_or(SimNode::is_dead) {
                node = any_node(&world.members, &mut self.rng);
            }
            let Some(node) = &node else { continue };
            if self.rng.permille(350) {
                self.read(node).await;
            } else if self.rng.permille(100) {
                log_in(&world, &node.local_state());
            } else if let Some(command) = self.random_command(&node.local_state()) {
                self.propose(node, command).await;
            }
        }
    }

    /// Proposes a command under a unique actor name. Returns whether it succeeded.
    pub(crate) async fn propose(&mut self, node: &SimNode, command: Command) -> bool {
        self.requests_sent += 1;
        let actor = format!("client-{}-{}", self.number, self.requests_sent);
        let action = command.action();
        let response = node.propose(actor.as_str().into(), command).await;
        match &response {
            Ok(outcome) => self.checker.on_write_acknowledged(&actor, outcome),
            Err(ProposeError::Unknown) => {}
            Err(
                ProposeError::NoLeader
                | ProposeError::Unsupported(_)
                | ProposeError::TooLarge(_)
                | ProposeError::DiskFull
                | ProposeError::Stopped,
            ) => self.checker.on_write_not_proposed(&actor),
        }
        let summary = match &response {
            Ok(Ok(_)) => "done",
            Ok(Err(_)) => "refused",
            Err(ProposeError::Unknown) => "unknown",
            Err(_) => "not proposed",
        };
        self.trace.line(format_args!("{actor} at {} {action}: {summary}", node.id()));
        matches!(response, Ok(Ok(_)))
    }

    async fn read(&self, node: &SimNode) {
        let required_sequence = self.checker.last_acknowledged_sequence();
        if let Ok(state) = node.read().await {
            self.checker.check_read(required_sequence, &state);
        }
    }

    fn random_command(&mut self, state: &State) -> Option<Command> {
        match self.rng.number(0..=99) {
            0..=14 => Some(self.declare()),
            15..=29 => self.trigger(state),
            30..=36 => self.revoke(state),
            37..=42 => self.lift(state),
            43..=64 => self.grant(state),
            65..=74 => self.pause(state),
            75..=84 => self.abort_or_resume(state),
            85..=89 => self.waive(state),
            _ if state.credentials().values().any(|row| state.has_key_ring(row)) => {
                self.abort_or_resume(state)
            }
            _ => self.declare_more(state),
        }
    }

    fn declare(&mut self) -> Command {
        let name = format!("identity-{}", self.rng.number(0..=5)).parse();
        PutIdentity {
            name: name.expect("a name is made of letters and digits"),
            owner: "team".into(),
            purpose: format!("purpose {}", self.rng.number(0..=1_000)),
            workload: "api".into(),
            environment: "test".into(),
            review_by: Time::MAX,
            authentication: None,
            autonomy: model::resource::identity::Autonomy::default(),
            hours: None,
            keys_from: None,
            declared_tasks: None,
            api_access: None,
        }
        .into()
    }

    /// Declares a new credential or changes a schedule.
    fn declare_more(&mut self, state: &State) -> Option<Command> {
        let number = self.rng.number(0..=5);
        let name = setup::credential_name(number);
        if !state.credentials().contains(&name) {
            return Some(setup::credential(number, None).into());
        }
        Some(setup::schedule(number, &mut self.rng).into())
    }

    fn trigger(&mut self, state: &State) -> Option<Command> {
        let names: Vec<_> = state.schedules().values().map(|row| row.name.clone()).collect();
        Some(TriggerSchedule { name: self.rng.one_of(&names)?.clone() }.into())
    }

    fn revoke(&mut self, state: &State) -> Option<Command> {
        let names: Vec<CredentialName> = state.credentials().values().map(|row| row.name.clone()).collect();
        let name = self.rng.one_of(&names)?.clone();
        let current = state.credentials().get(&name).and_then(|row| row.current);
        let subject = match current {
            Some(number) if self.rng.permille(500) => RevocationSubject::Version(name, number),
            Some(_) | None => RevocationSubject::Credential(name),
        };
        let codes = [ReasonCode::KeyCompromise, ReasonCode::CessationOfOperation, ReasonCode::Hold];
        let code = *self.rng.one_of(&codes)?;
        let reason = "found in a public place".into();
        Some(CreateRevocation { subject, code, reason, ack_within: Span::seconds(20) }.into())
    }

    fn lift(&mut self, state: &State) -> Option<Command> {
        let holds: Vec<_> = state
            .revocations()
            .values()
            .filter(|row| row.code == ReasonCode::Hold && row.lifted.is_none())
            .map(|row| row.id)
            .collect();
        Some(LiftRevocation { id: *self.rng.one_of(&holds)?, reason: "found again".into() }.into())
    }

    fn grant(&mut self, state: &State) -> Option<Command> {
        let open: Vec<_> = state.grants().values().filter(|row| !row.stage.is_terminal()).collect();
        let chosen = self.rng.one_of(&open).map(|row| (row.id, row.stage));
        match chosen {
            Some((id, GrantStage::Requested)) => Some(ApproveGrant { id }.into()),
            Some((id, GrantStage::AwaitingReview)) => {
                Some(ReviewGrant { id, note: "as it should be".into() }.into())
            }
            Some((id, GrantStage::Active)) if self.rng.permille(300) => {
                Some(EndGrant { id, reason: "done early".into() }.into())
            }
            Some((id, GrantStage::Active)) => Some(RevealGrant { id }.into()),
            _ => Some(
                RequestGrant {
                    target: setup::target_name(),
                    role: setup::ROLE.into(),
                    duration: Span::seconds(self.rng.number(2..=20)),
                    ticket: "T-1".into(),
                    reason: "an incident".into(),
                    starts: None,
                    without_approver: false,
                }
                .into(),
            ),
        }
    }

    fn pause(&mut self, state: &State) -> Option<Command> {
        let rows: Vec<_> =
            state.schedules().values().map(|row| (row.name.clone(), row.paused.is_some())).collect();
        let (name, paused) = self.rng.one_of(&rows)?.clone();
        if paused {
            return Some(ResumeSchedule { name }.into());
        }
        self.rng.permille(300).then(|| PauseSchedule { name, reason: "a freeze".into(), until: None }.into())
    }

    /// Aborts a rotation, or resumes a quarantined one.
    fn abort_or_resume(&mut self, state: &State) -> Option<Command> {
        let open: Vec<_> = state
            .open_jobs()
            .filter_map(|job| match job {
                Job::Rotation(id) => state.rotations().get(&id),
                Job::Grant(_) => None,
            })
            .map(|row| (row.id, row.stage))
            .collect();
        match self.rng.one_of(&open)? {
            (id, RotationStage::Quarantined) => Some(RetryRotation { id: *id }.into()),
            (id, _) if self.rng.permille(400) => {
                Some(AbortRotation { id: *id, reason: "not now".into() }.into())
            }
            _ => None,
        }
    }

    fn waive(&mut self, state: &State) -> Option<Command> {
        let rows: Vec<_> = state.consumers().values().collect();
        let row = self.rng.one_of(&rows)?;
        let revision = state.outstanding_events(row).next()?.revision;
        Some(
            WaiveReceipt {
                consumer: row.name.clone(),
                revision,
                reason: "known to be away".into(),
                lasts: Span(0),
            }
            .into(),
        )
    }
}
