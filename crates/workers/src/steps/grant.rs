//! The steps of a break-glass grant, which create and remove a temporary user.

use model::{
    process::attempt::{FailureClass, Liveness, ProbeResult, Step, StepOutcome},
    process::grant::Grant,
    sealed::associated,
};
use provider_sdk::{Effect, Fault, Login, Probe, Provider, RetireRequest, TEMPORARY_PREFIX, TemporaryUser};

use super::{StepTools, describe_closed_sessions, done, join_notes, no_such_step, retry_delay};
use crate::{
    crash::crash_point,
    task::{GrantContext, StepTask},
};

pub(super) async fn step(
    task: &StepTask,
    grant: &GrantContext,
    tools: &dyn StepTools,
) -> Result<StepOutcome, Fault> {
    if task.step == Step::Prepare {
        return prepare(task, grant, tools);
    }
    let Some(login) = &grant.login else {
        return match task.step {
            Step::Retire | Step::Sever | Step::ProveRefused | Step::Remove => {
                Ok(done("it ended before a temporary user was made"))
            }
            Step::Prepare
            | Step::Install
            | Step::Probe
            | Step::Verify
            | Step::Publish
            | Step::Rollback
            | Step::Watch => Err(Fault::permanent("there is no temporary user")),
        };
    };
    let provider = tools.provider(&task.target, task.access.as_ref())?;
    let provider = provider.as_ref();
    let request = RetireRequest { login, survivor: None };
    match task.step {
        Step::Install => {
            if grant.is_confined {
                provider_sdk::preflight::fail_if_blocking(
                    super::check::check_role_scope(provider, &grant.role).await?.as_slice(),
                )?;
            }
            let temporary = TemporaryUser {
                login: login.clone(),
                role: grant.role.clone(),
                permissions: grant.permissions.clone(),
                valid_until: grant.valid_until,
            };
            let note = provider.temporary_users().install_user(&temporary).await?;
            crash_point!("grant.install.done");
            provider.verify(login).await.map_err(after_install)?;
            Ok(done(note))
        }
        Step::Probe => Ok(StepOutcome::Probed(ProbeResult {
            candidate: provider.probe(login).await.liveness(),
            current: Liveness::Absent,
            retry_after: retry_delay(task, tools, FailureClass::Unreachable),
        })),
        Step::Verify => provider.verify(login).await.map(|verified| done(verified.note)),
        Step::Retire => provider.retire(&request).await.map(done),
        Step::Sever => sever(&request, provider).await,
        Step::ProveRefused => prove_refused(task, grant, tools, login, provider).await,
        Step::Remove => provider.temporary_users().remove_user(&login.principal, &grant.role).await.map(done),
        Step::Prepare | Step::Publish | Step::Rollback | Step::Watch => Err(no_such_step(task.step, "grant")),
    }
}

/// Closes sessions wherever possible. Fails if a place was unreachable, so that the step is retried.
async fn sever(request: &RetireRequest<'_>, provider: &dyn Provider) -> Result<StepOutcome, Fault> {
    let closed = provider.sever(request).await?;
    if closed.missed.is_empty() {
        Ok(done(describe_closed_sessions(&closed)))
    } else {
        Err(Fault::unreachable(describe_closed_sessions(&closed)))
    }
}

/// Requires a response from every place. Nothing else waits for a grant to end, so it can keep retrying.
async fn prove_refused(
    task: &StepTask,
    grant: &GrantContext,
    tools: &dyn StepTools,
    login: &Login,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let name = &login.principal;
    let mut notes = Vec::new();
    let probes = provider.probe_everywhere(login).await;
    for (place, probe) in probes.clone() {
        let place_suffix = if place.is_empty() { place } else { format!(" at {place}") };
        let message = match probe {
            Probe::Refused(reason) | Probe::Untestable(reason) => {
                notes.push(format!("`{name}`{place_suffix}: {reason}"));
                continue;
            }
            Probe::Unknown(fault) => return Err(fault),
            Probe::Live => format!("`{name}` still logs in{place_suffix}"),
            Probe::Admitted(reason) => {
                format!("the password of `{name}` is still accepted{place_suffix}: {reason}")
            }
        };
        let retry_after = retry_delay(task, tools, FailureClass::Retryable);
        return Ok(StepOutcome::StillLive { message, retry_after });
    }
    let is_tested = probes.iter().all(|(_, probe)| matches!(probe, Probe::Refused(_)));
    let note = format!("{}{}", if is_tested { "" } else { Grant::UNTESTED_PREFIX }, join_notes(notes));
    if grant.id.is_lease() {
        return Ok(super::ended_lease::refusal_outcome(note, probes, login, provider).await);
    }
    Ok(done(note))
}

fn prepare(task: &StepTask, grant: &GrantContext, tools: &dyn StepTools) -> Result<StepOutcome, Fault> {
    let principal = format!("{TEMPORARY_PREFIX}{}_{}", grant.id.number(), tools.random_suffix());
    let sealed =
        task.seal(&tools.generate_password(&task.target.secrets).into(), &associated::grant(grant.id))?;
    Ok(StepOutcome::Prepared { principal, sealed })
}

/// Handles a failure after the login was installed. If a retry may help, a probe has to decide.
fn after_install(mut fault: Fault) -> Fault {
    if matches!(fault.class, FailureClass::Retryable | FailureClass::Unreachable) {
        fault.effect = Effect::Unknown;
    }
    fault
}
