//! Tests each adopted value at its target. One that fails to log in is refused.

use std::{sync::Arc, time::Duration};

use api::note::NoteCode;
use futures::{
    StreamExt as _,
    future::{BoxFuture, ready},
    stream,
};
use model::{
    State,
    command::{Command, PutCredential},
    level::Level,
    process::attempt::Liveness,
    refusal::Code,
    resource::{
        credential::KeyTimes,
        target::{SecretPolicy, Target},
    },
    sealed::{Ciphertext, associated},
};
use provider_sdk::{Fault, KeyRights, Login, Material, Password, ValueOrigin, target::find_target_kind};
use tokio::time::{Instant, timeout_at};
use workers::task::LoginProbeRequest;

use super::{
    PlannedChange,
    notes::ChangeNotes,
    target_checks::{MAX_CONCURRENT_CHECKS, NotesByCommand, TIMEOUT},
};
use crate::{error::CallError, service::call::ApiCall, task::access};

/// Finding an adopted key at a web service takes a sign-in and several requests. Clients wait for ten seconds.
const KEY_ADOPTION_TIMEOUT: Duration = Duration::from_secs(6);
/// Serves as both the id and the account of a key that does not exist.
const UNKNOWN_KEY: &str = "revolve-no-such-key";

/// Tests the adopted passwords. If a credential has two users, corrects the username to the one that logs in.
pub(super) async fn try_adopted_passwords(
    call: &ApiCall,
    state: &State,
    planned: &mut [(PlannedChange, Command)],
) -> Result<NotesByCommand, CallError> {
    let deadline = Instant::now() + TIMEOUT;
    let (call, all_planned): (&ApiCall, &[_]) = (call, planned);
    let attempts = all_planned.iter().map(|(_, command)| -> BoxFuture<'_, Option<LoginResult>> {
        if let Command::PutCredential(put) = command
            && put.adopt.is_some()
        {
            return Box::pin(
                async move { Some(try_password(call, state, all_planned, put, deadline).await) },
            );
        }
        Box::pin(ready(None))
    });
    let attempts: Vec<_> = attempts.collect();
    let login_results: Vec<_> = stream::iter(attempts).buffered(MAX_CONCURRENT_CHECKS).collect().await;
    let mut notes = vec![ChangeNotes::default(); planned.len()];
    for (((change, command), login_result), notes) in planned.iter_mut().zip(login_results).zip(&mut notes) {
        match login_result {
            None => {}
            Some(LoginResult::Accepted { username, times, rights, is_assumed }) => {
                if let Command::PutCredential(PutCredential { adopt: Some(adopt), .. }) = command {
                    adopt.username.clone_from(&username);
                    (adopt.times, adopt.rights) = (times, rights.clone().unwrap_or_default());
                }
                notes.extend(is_assumed.then(|| assumed_key_warning(&username)));
                change.verified_username = Some(username);
                notes.extend(rights.err().map(|fault| fault.message));
            }
            Some(LoginResult::AcceptedWithoutProof(username)) => {
                if let Command::PutCredential(PutCredential { adopt: Some(adopt), .. }) = command {
                    adopt.username.clone_from(&username);
                }
                (change.verified_username, change.may_accept_any_password) = (Some(username), true);
            }
            Some(LoginResult::Refused(reason)) => {
                call.record_object(change.kind.as_str(), &change.name);
                let problem = format!(
                    "credential `{}`: `adoptPassword` is not the password in use; the target reports: {reason}",
                    change.name
                );
                return Err(CallError::refused(Code::InvalidRequest, problem));
            }
            Some(LoginResult::Unmatched(reason)) => {
                call.record_object(change.kind.as_str(), &change.name);
                let problem = format!(
                    "credential `{}`: `adoptPassword` cannot be matched to its id at the target, so it could never be \
                     revoked: {reason}",
                    change.name
                );
                return Err(CallError::refused(Code::InvalidRequest, problem));
            }
            Some(LoginResult::Unknown(reason)) => {
                // Clients of release 0.4 recognize this note by its start.
                notes.add(NoteCode::UntestedValue, format!("the adopted password was not tested: {reason}"));
            }
        }
    }
    Ok(notes)
}

fn assumed_key_warning(id: &str) -> String {
    format!(
        "the target does not confirm that the adopted value is the key `{id}`, the account's only one; check that \
         now, because the first rotation deletes that key"
    )
}

enum LoginResult {
    Accepted {
        /// The user or key id that logged in.
        username: String,
        /// The times and rights are known only if the target issues the values.
        times: KeyTimes,
        rights: Result<Option<KeyRights>, Fault>,
        /// Neither the target nor the test login shows that the value has this id.
        is_assumed: bool,
    },
    /// The target did not refuse a wrong password either, so the caller need not know the real one.
    AcceptedWithoutProof(String),
    /// The target refused the password for each of the credential's users.
    Refused(String),
    /// The target issues the values, and the id of this one was not found.
    Unmatched(String),
    Unknown(String),
}

async fn try_password(
    call: &ApiCall,
    state: &State,
    planned: &[(PlannedChange, Command)],
    put: &PutCredential,
    deadline: Instant,
) -> LoginResult {
    let open =
        |sealed: &Ciphertext, associated_data: &[u8]| call.context.keys.open(state, sealed, associated_data);
    let (Some(target), Some(adopt)) = (planned_target(state, planned, put), &put.adopt) else {
        return LoginResult::Unknown("there is no such target".to_owned());
    };
    let password = match open(&adopt.sealed, &associated::version(&put.name, adopt.version)) {
        Ok(password) => Material::from_text(password),
        Err(error) => return LoginResult::Unknown(error.to_string()),
    };
    let access = access::target_access(state, &*call.context.keys, &target).ok().flatten();
    let is_issued = !target.is_manual()
        && find_target_kind(&target.provider)
            .is_ok_and(|kind| kind.capabilities(&target).origin == ValueOrigin::Issued);
    let mut principals: Vec<String> = put.strategy.usernames().into_iter().map(str::to_owned).collect();
    let (mut times, mut is_assumed) = (KeyTimes::default(), false);
    let deadline = if is_issued { deadline + KEY_ADOPTION_TIMEOUT - TIMEOUT } else { deadline };
    if is_issued {
        let login = Login::new(&adopt.username, password.clone());
        let probe_request = LoginProbeRequest { target: target.clone(), access: access.clone(), login };
        let (tools, strategy) = (Arc::clone(&call.context.tools), put.strategy.clone());
        let found =
            workers::steps::find_adopted_key(probe_request, strategy, tools, KEY_ADOPTION_TIMEOUT).await;
        is_assumed = found.as_ref().is_ok_and(|it| it.is_assumed);
        match found.map(|it| it.key) {
            // Storing the times, or an id that differs from the username, needs feature level 4.
            Ok(key) if state.level() >= Level::FOURTH => (times, principals) = (key.times(), vec![key.id]),
            Ok(key) if key.id == adopt.username => principals = vec![key.id],
            Ok(_) => {
                let reason = "matching is not supported until all nodes run the new version";
                return LoginResult::Unmatched(reason.to_owned());
            }
            Err(error) => return LoginResult::Unmatched(error.to_string()),
        }
    }
    let mut refusals = Vec::new();
    for username in principals {
        let login = Login::new(&username, password.clone());
        let probe_request = LoginProbeRequest { target: target.clone(), access: access.clone(), login };
        let tools = Arc::clone(&call.context.tools);
        let probe =
            timeout_at(deadline, workers::try_login(probe_request.clone(), Arc::clone(&tools), TIMEOUT))
                .await;
        match probe.unwrap_or_else(|_| (Liveness::Unknown, "the target did not respond in time".to_owned())) {
            (Liveness::Live, _) if is_issued && state.keeps_evidence() => {
                let remaining = deadline.saturating_duration_since(Instant::now());
                let rights = workers::steps::read_rights(probe_request.clone(), tools, remaining).await;
                // A login confirms the id only if it fails under another one.
                let misnamed =
                    LoginProbeRequest { login: Login::new(UNKNOWN_KEY, password), ..probe_request };
                let is_assumed = is_assumed && !is_refused(call, misnamed, deadline).await;
                return LoginResult::Accepted { username, times, rights, is_assumed };
            }
            (Liveness::Live, _) => {
                let needs_proof = !is_issued && call.is_limited(state);
                if needs_proof && !refuses_wrong_password(call, probe_request, deadline).await {
                    return LoginResult::AcceptedWithoutProof(username);
                }
                return LoginResult::Accepted { username, times, rights: Ok(None), is_assumed };
            }
            (Liveness::Refused | Liveness::Absent, reason) => refusals.push(reason),
            (Liveness::Unknown, reason) if is_issued => return LoginResult::Unmatched(reason),
            (Liveness::Unknown, reason) => return LoginResult::Unknown(reason),
        }
    }
    LoginResult::Refused(refusals.join("; "))
}

async fn refuses_wrong_password(call: &ApiCall, mut request: LoginProbeRequest, deadline: Instant) -> bool {
    let wrong = request.login.material.with_all_replaced(&Password::generate(&SecretPolicy::default()));
    request.login = Login::new(&request.login.principal, wrong);
    is_refused(call, request, deadline).await
}

async fn is_refused(call: &ApiCall, request: LoginProbeRequest, deadline: Instant) -> bool {
    let probe = workers::try_login(request, Arc::clone(&call.context.tools), TIMEOUT);
    matches!(timeout_at(deadline, probe).await, Ok((Liveness::Refused, _)))
}

/// The target as it will be after the request.
fn planned_target(
    state: &State,
    planned: &[(PlannedChange, Command)],
    put: &PutCredential,
) -> Option<Target> {
    let declared = planned.iter().find_map(|(_, command)| {
        if let Command::PutTarget(target) = command { Some(target) } else { None }
            .filter(|target| target.name == put.target)
    });
    let existing = state.targets().get(&put.target);
    match declared {
        None => existing.cloned(),
        Some(put) => Some(Target {
            admin: put.admin.clone().or_else(|| existing.and_then(|existing| existing.admin.clone())),
            ..put.clone()
        }),
    }
}
