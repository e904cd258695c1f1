//! Lets a workload in at a gate. Its commands are proposed with a token of its own, which the gate never sees.

use std::{collections::BTreeSet, net::IpAddr};

use api::{FieldError, v1};
use model::{
    State,
    access::token::EXCHANGED,
    caps,
    command::{AdmitCaller, EnterStep, IssueLease},
    name::{ConsumerName, IdentityName},
    process::task::{Task, TaskLogin},
    refusal::Code,
    time::Span,
};

use super::{own_gate, review::gate_identity};
use crate::{
    auth::workload::at_gate::{self, Proof, Proven},
    error::CallError,
    service::{admin::lease::lend, call::Call, policy_evaluator::proof_word},
};

/// Most logins that a refusal names.
const NAMED: usize = 5;

/// What a gate asks for, checked.
struct Wanted {
    gate: ConsumerName,
    listener: String,
    task: String,
    login: Option<TaskLogin>,
    address: IpAddr,
    /// Never empty.
    identities: Vec<String>,
}

pub(super) async fn admit(call: &Call, request: v1::AdmitRequest) -> Result<v1::AdmitResponse, CallError> {
    let state = call.current_state().await?;
    let wanted = Wanted::read(&state, own_gate(call, &state)?, &request)?;
    call.note_object("consumer", wanted.gate.as_str());
    if wanted.login.is_some() {
        check_unsuspended(&state, &wanted.gate)?;
    }
    let proof = Proof::read(request.token, request.certificates)?;
    let proven = at_gate::prove(call, &state, &proof, &wanted.identities, wanted.address).await?;
    let workload = call.in_place_of(proven.caller.clone(), wanted.address.to_string());
    let lent = let_in(&workload, &wanted, &proven.identity).await.map_err(of_the_caller)?;
    Ok(response(call, &wanted, proven, lent))
}

impl Wanted {
    fn read(state: &State, gate: ConsumerName, request: &v1::AdmitRequest) -> Result<Self, CallError> {
        check_name("task", &request.task, caps::GATE_TASK_BYTES)?;
        check_name("listener", &request.listener, caps::NAME_BYTES)?;
        if request.identities.len() > caps::LIST {
            return Err(FieldError::new("identities", format!("name {} at most", caps::LIST)).into());
        }
        let address: IpAddr =
            request.address.parse().map_err(|_| FieldError::new("address", "is no IP address"))?;
        let (login, identities) = if request.target.is_empty() && request.role.is_empty() {
            (None, request.identities.clone())
        } else {
            check_name("role", &request.role, caps::TEXT_BYTES)?;
            let login =
                TaskLogin { target: api::parse("target", &request.target)?, role: request.role.clone() };
            let identities = entrusted(state, &gate, &login, &request.identities)?;
            (Some(login), identities)
        };
        if identities.is_empty() {
            return Err(FieldError::new("identities", "name those that the listener takes").into());
        }
        let (listener, task) = (request.listener.clone(), request.task.clone());
        Ok(Self { gate, listener, task, login, address: address.to_canonical(), identities })
    }
}

pub(super) fn check_name(field: &str, name: &str, bytes: usize) -> Result<(), FieldError> {
    if name.trim().is_empty() || name.len() > bytes || name.contains(char::is_control) {
        return Err(FieldError::new(field, format!("use 1 to {bytes} bytes of printable characters")));
    }
    api::check_no_token(field, name)
}

/// The identities to which templates lend the login through this gate. No other proof is looked at, because a certificate
/// is public, and only the gate has seen that the caller holds its key.
fn entrusted(
    state: &State,
    gate: &ConsumerName,
    login: &TaskLogin,
    among: &[String],
) -> Result<Vec<String>, CallError> {
    let TaskLogin { target, role } = login;
    let templates = state.templates().values();
    let own = templates.filter(|row| row.target == *target && row.role == *role && row.gates.contains(gate));
    let names = own.flat_map(|row| &row.identities).map(ToString::to_string);
    let names: Vec<String> = names.filter(|name| among.is_empty() || among.contains(name)).collect();
    if names.is_empty() {
        let whom = if among.is_empty() { "" } else { " to an identity of this listener" };
        let message = format!(
            "no template lends `{target}/{role}`{whom} with `gates: [{gate}]`; {}",
            lent_to(state, gate)
        );
        return Err(CallError::refused(Code::NotLeased, message));
    }
    Ok(names)
}

/// Names some of the logins that templates lend through the gate.
fn lent_to(state: &State, gate: &ConsumerName) -> String {
    let own = state.templates().values().filter(|row| row.gates.contains(gate));
    let logins: BTreeSet<String> = own.map(|row| format!("`{}/{}`", row.target, row.role)).collect();
    if logins.is_empty() {
        return "this gate is lent no login".to_owned();
    }
    let more = if logins.len() > NAMED { " and more" } else { "" };
    let named: Vec<String> = logins.into_iter().take(NAMED).collect();
    format!("this gate is lent {}{more}", named.join(", "))
}

fn check_unsuspended(state: &State, gate: &ConsumerName) -> Result<(), CallError> {
    let Some(event) = state.consumers().get(gate).and_then(|row| state.suspended_for(row, state.now()))
    else {
        return Ok(());
    };
    let message = format!(
        "gate `{gate}` has not enforced revision {} in time, and is given no lease until it has",
        event.revision
    );
    Err(CallError::refused(Code::ConsumerSuspended, message))
}

/// Returns the lease, if one is wanted.
async fn let_in(
    workload: &Call,
    wanted: &Wanted,
    identity: &IdentityName,
) -> Result<Option<v1::IssueLeaseResponse>, CallError> {
    let (gate, identity, task) = (wanted.gate.clone(), identity.clone(), wanted.task.clone());
    let from = workload.address.clone();
    let Some(login) = &wanted.login else {
        workload
            .propose(AdmitCaller { gate, listener: wanted.listener.clone(), identity, task, from })
            .await?;
        return Ok(None);
    };
    if let Some(first) = first_step(&workload.local_state(), &identity, &task, login) {
        workload.propose(first).await?;
    }
    let TaskLogin { target, role } = login.clone();
    let lease = IssueLease {
        identity,
        target,
        role,
        task,
        step: String::new(),
        ttl: Span(0),
        from,
        gate: Some(gate),
    };
    lend(workload, lease).await.map(Some)
}

/// A workload that knows only its gate cannot enter a step, so the first one is entered for it.
fn first_step(state: &State, identity: &IdentityName, task: &str, login: &TaskLogin) -> Option<EnterStep> {
    let task = with_steps(state, task).filter(|task| task.identity == *identity && task.entered == 0)?;
    let step = task.steps.first().filter(|step| step.logins.contains(login))?;
    Some(EnterStep { task: task.name.clone(), step: step.name.clone() })
}

fn with_steps<'a>(state: &'a State, task: &str) -> Option<&'a Task> {
    state.tasks().get(&task.parse().ok()?)
}

/// A gate must not take its caller's dead token for its own.
fn of_the_caller(error: CallError) -> CallError {
    if let CallError::Refused(refusal) = &error
        && refusal.code == Code::TokenDead
    {
        return CallError::refused(Code::InvalidProof, refusal.message.clone());
    }
    error
}

fn response(
    call: &Call,
    wanted: &Wanted,
    proven: Proven,
    lent: Option<v1::IssueLeaseResponse>,
) -> v1::AdmitResponse {
    let state = call.local_state();
    let task = with_steps(&state, &wanted.task);
    let lent = lent.unwrap_or_default();
    let target = wanted.login.as_ref().and_then(|login| state.targets().get(&login.target));
    let root = state.declared_root(&proven.identity, &wanted.task);
    let used = state.limit_use(&proven.identity, &wanted.task, call.now());
    let (identity, limited_task, started) = state.limit_key(&proven.identity, &wanted.task);
    v1::AdmitResponse {
        session: Some(v1::GateSession {
            id: 0,
            identity: proven.identity.to_string(),
            task: wanted.task.clone(),
            lease: lent.id,
            token: proven.token,
            certificate: proven.serial,
            admitted_ms: state.now().0,
        }),
        identity: Some(gate_identity(&state, &proven.identity)),
        step: root.or(task).map(Task::step_name).unwrap_or_default().to_owned(),
        root_task: root.map(|root| root.name.to_string()).unwrap_or_default(),
        on_behalf_of: task.map(|task| task.on_behalf_of.clone()).unwrap_or_default(),
        proof: proof_word(proven.caller.token.as_str().starts_with(EXCHANGED)).to_owned(),
        username: lent.username,
        password: lent.password,
        connection: target.map(crate::service::admin::secret::address_for_gate).unwrap_or_default(),
        expires_ms: lent.expires_ms,
        provider: target.map(|row| row.provider.clone()).unwrap_or_default(),
        limit_key: format!("{identity}/{}/{limited_task}", started.0),
        used_rows: used.rows,
        used_bytes: used.bytes,
        used_requests: used.requests,
        proof_expires_ms: proven.expires.map_or(0, |at| at.0),
    }
}
