//! Issues, renews, ends and lists leases, which are temporary logins for workloads.

use std::{ops::Bound, time::Duration};

use api::v1;
use document::{FieldError, FromRequest};
use model::{
    State,
    access::token::Role,
    command::{EndLeases, EnterStep, IssueLease, RenewLease, RevealLease},
    features::leases::task::TaskLogin,
    level::Level,
    name::GrantId,
    note::Note,
    outcome::CommandEffect,
    process::grant::{Grant, GrantStage, Lease},
    refusal::Code,
    sealed::associated,
};
use secrecy::ExposeSecret as _;

use crate::{
    error::CallError,
    service::{
        admin::{page, secret::connection_params},
        call::ApiCall,
        expiry_warning::grant_warnings,
    },
};

/// How long a target may take to create a login or update its expiry. Clients wait ten seconds.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(9);

pub(crate) async fn issue_lease(
    call: &ApiCall,
    mut request: v1::IssueLeaseRequest,
) -> Result<v1::IssueLeaseResponse, CallError> {
    restrict_to_own_identity(call, &mut request.identity)?;
    if request.identity.is_empty() {
        return Err(
            FieldError::new("identity", "your token has no identity; name one with `--identity`").into()
        );
    }
    call.record_object("identity", &request.identity);
    let command = IssueLease::from_request(request)?;
    enter_named_step(call, &command).await?;
    issue_and_reveal_lease(call, command).await
}

/// Enters the step that a lease request names in its declared task, unless that step lacks the login or the login is
/// only available through a gate.
async fn enter_named_step(call: &ApiCall, command: &IssueLease) -> Result<(), CallError> {
    if command.step.is_empty() {
        return Ok(());
    }
    let state = call.current_state().await?;
    let Some((task, _)) = state.declared_task(&command.task) else { return Ok(()) };
    let login = TaskLogin { target: command.target.clone(), role: command.role.clone() };
    let has_login = task.steps.iter().any(|step| step.name == command.step && step.logins.contains(&login));
    let is_entered = task.current_step().is_some_and(|step| step.name == command.step);
    if task.identity == command.identity
        && has_login
        && !is_entered
        && !state.is_gated(&task.identity, &login)
    {
        call.propose(EnterStep { task: task.name.clone(), step: command.step.clone() }).await?;
    }
    Ok(())
}

/// Creates a login and returns it once it works.
pub(crate) async fn issue_and_reveal_lease(
    call: &ApiCall,
    command: IssueLease,
) -> Result<v1::IssueLeaseResponse, CallError> {
    let effect = call.propose_once(IssueLease { from: call.address.clone(), ..command }).await?;
    let CommandEffect::Requested(id) = effect else { return Err(CallError::unexpected_effect(&effect)) };
    let grant = match wait_until_active(call, id).await {
        Ok(grant) => grant,
        Err(error) if call.local_state().grants().get(&id).is_some_and(|grant| grant.ended.is_some()) => {
            return Err(error);
        }
        Err(error) => {
            // End the lease, because no caller would ever receive its secret.
            let reason = "its login was not ready in time".to_owned();
            let (task, step) = (String::new(), String::new());
            call.propose(EndLeases { id: Some(id), task, step, identity: None, reason }).await?;
            return Err(error);
        }
    };
    let sealed = grant.sealed.as_ref().ok_or_else(|| lease_ended_error(&grant))?;
    let state = call.local_state();
    let password = call.context.keys.open(&state, sealed, &associated::grant(id))?;
    // If this node dies before this commit, no caller receives the login and the leader ends the lease.
    // Below feature level 3, nodes do not record that a login was delivered.
    if state.level() >= Level::THIRD {
        call.propose(RevealLease { id }).await?;
    }
    Ok(v1::IssueLeaseResponse {
        id: id.to_string(),
        username: grant.principal.clone().unwrap_or_default(),
        password: password.expose_secret().to_owned(),
        expires_ms: grant.expires.map_or(0, |at| at.0),
        connection: connection_params(&state, &grant.target),
        target: grant.target.to_string(),
        warnings: grant_warnings(&state, &grant),
        role: grant.role,
    })
}

pub(crate) async fn renew_lease(
    call: &ApiCall,
    request: v1::RenewLeaseRequest,
) -> Result<v1::RenewLeaseResponse, CallError> {
    call.record_object("lease", &request.id);
    let command = RenewLease { from: call.address.clone(), ..RenewLease::from_request(request)? };
    check_lease_owner(call, command.id).await?;
    let id = command.id;
    call.propose(command).await?;
    let grant = wait_until_active(call, id).await?;
    Ok(v1::RenewLeaseResponse { expires_ms: grant.expires.map_or(0, |at| at.0) })
}

pub(crate) async fn end_leases(
    call: &ApiCall,
    mut request: v1::EndLeasesRequest,
) -> Result<v1::EndLeasesResponse, CallError> {
    if request.id.is_empty() && request.task.is_empty() && request.identity.is_empty() {
        return Err(FieldError::new("task", "select the leases by task, id or identity").into());
    }
    let state = call.current_state().await?;
    let declared = state.declared_task(&request.task);
    if let Some((task, _)) =
        declared.filter(|(_, declaration)| declaration.by.is_some() && declaration.by == call.caller.identity)
    {
        // The author of a task may cancel it.
        request.identity = task.identity.to_string();
    } else if call.caller.role == Role::Workload {
        restrict_to_own_identity(call, &mut request.identity)?;
    }
    call.record_object("task", &request.task);
    let command = EndLeases::from_request(request)?;
    if let Some(id) = command.id {
        call.record_object("lease", &id.to_string());
    }
    check_selection_matches(&state, &command)?;
    call.propose(command).await?;
    Ok(v1::EndLeasesResponse {})
}

/// Refuses a selection that matches no lease, so that a caller with a typo does not believe that leases have ended.
fn check_selection_matches(state: &State, command: &EndLeases) -> Result<(), CallError> {
    let EndLeases { id, task, step, identity, .. } = command;
    let is_selected = |lease: &Lease| {
        (task.is_empty() || *task == lease.task)
            && (step.is_empty() || *step == lease.step)
            && identity.as_ref().is_none_or(|name| *name == lease.identity)
    };
    let stored_task = task.parse().ok().and_then(|name| state.tasks().get(&name));
    let matches_task =
        stored_task.is_some_and(|task| identity.as_ref().is_none_or(|name| *name == task.identity));
    let is_known = match id {
        Some(id) => state.grants().get(id).and_then(|grant| grant.lease.as_ref()).is_some_and(is_selected),
        None => matches_task || state.has_matching_caller(command) || state.has_lease_matching(is_selected),
    };
    if is_known {
        return Ok(());
    }
    let id = id.map(|id| id.to_string()).unwrap_or_default();
    let selectors = [
        ("id", id.as_str()),
        ("task", task.as_str()),
        ("step", step),
        ("identity", identity.as_ref().map_or("", |name| name.as_str())),
    ];
    let selectors: Vec<String> = selectors
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(field, value)| format!("{field} `{value}`"))
        .collect();
    Err(CallError::refused(Code::UnknownLease, format!("found no lease of {}", selectors.join(" and "))))
}

pub(crate) async fn list_leases(
    call: &ApiCall,
    request: v1::ListLeasesRequest,
) -> Result<v1::ListLeasesResponse, CallError> {
    let state = call.current_state().await?;
    let before = match request.page_token.as_str() {
        "" => Bound::Unbounded,
        id => Bound::Excluded(document::parse::<GrantId>("page_token", id)?),
    };
    let leases = state.grants().range((Bound::Included(GrantId::FIRST_LEASE), before)).rev();
    let selected = leases.filter(|(_, grant)| !request.open_only || !grant.stage.is_terminal());
    let rows = selected.filter_map(|(id, grant)| Some((*id, document::lease::to_wire(grant)?)));
    let page = page::paginate(
        rows,
        if request.limit == 0 { page::DEFAULT_NEWEST_FIRST_ROWS } else { request.limit },
    );
    Ok(v1::ListLeasesResponse { leases: page.rows, next_page_token: page.next_token })
}

/// A workload may act only for its own identity, which is also the default.
pub(crate) fn restrict_to_own_identity(call: &ApiCall, identity: &mut String) -> Result<(), CallError> {
    let Some(caller_identity) = &call.caller.identity else { return Ok(()) };
    if identity.is_empty() {
        caller_identity.as_str().clone_into(identity);
    }
    if identity == caller_identity.as_str() {
        return Ok(());
    }
    let message = format!("the token is for identity `{caller_identity}`, not for `{identity}`");
    Err(CallError::refused(Code::PermissionDenied, message))
}

/// Refuses a workload's access to another identity's lease.
async fn check_lease_owner(call: &ApiCall, id: GrantId) -> Result<(), CallError> {
    let Some(caller_identity) = &call.caller.identity else { return Ok(()) };
    let state = call.current_state().await?;
    let is_own = |grant: &Grant| grant.lease.as_ref().is_some_and(|lease| lease.identity == *caller_identity);
    if state.grants().get(&id).is_some_and(is_own) {
        return Ok(());
    }
    Err(CallError::refused(Code::UnknownLease, format!("identity `{caller_identity}` has no lease {id}")))
}

/// Waits until the lease's current terms are in effect at the target.
pub(crate) async fn wait_until_active(call: &ApiCall, id: GrantId) -> Result<Grant, CallError> {
    let consensus = &call.context.consensus;
    let mut progress = consensus.watch();
    let waiting = async {
        loop {
            progress.borrow_and_update();
            let state = consensus.local();
            match state.grants().get(&id) {
                Some(grant) if grant.stage == GrantStage::Active => return Ok(grant.clone()),
                Some(grant) if grant.ended.is_some() => return Err(lease_ended_error(grant)),
                Some(_) | None => {}
            }
            progress.changed().await.map_err(|_| CallError::ShuttingDown)?;
        }
    };
    let timed_out =
        || CallError::refused(Code::TargetUnready, format!("the target did not activate {id} in time"));
    tokio::time::timeout(ACTIVATION_TIMEOUT, waiting).await.unwrap_or_else(|_| Err(timed_out()))
}

fn lease_ended_error(grant: &Grant) -> CallError {
    let reason =
        grant.notes.first().map_or_else(|| "it was ended during this request".to_owned(), Note::describe);
    CallError::refused(Code::WrongStage, format!("{} has no login: {reason}", grant.id))
}
