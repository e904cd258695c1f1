//! The steps of a break-glass grant, which create and remove a temporary user.

use model::{
    process::{
        attempt::{FailureClass, Liveness, ProbeResult, Step, StepOutcome, UnfinishedStep},
        grant::GrantObservation,
    },
    sealed::associated,
};
use provider_sdk::{Effect, Fault, Provider, RetireRequest, TEMPORARY_PREFIX, TemporaryUser};

use super::{
    StepTools, describe_closed_sessions, done, grant_comparison, grant_proof, no_such_step, retry_delay,
};
use crate::{
    crash::crash_point,
    task::{GrantContext, StepTask},
};

/// Failed attempts after which a rejected removal, or a failed comparison, is recorded instead of retried.
const RETRIES_AFTER_REJECTION: u32 = 2;
/// The same limit for a removal that fails with a retryable fault, such as a lock timeout.
const RETRIES_WHILE_LOCKED: u32 = 15;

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
            if let Some(baseline) = grant_comparison::record_baseline(grant, login, provider).await {
                return Ok(observed(baseline));
            }
            let temporary = TemporaryUser {
                login: login.clone(),
                role: grant.role.clone(),
                permissions: grant.permissions.clone(),
                valid_until: grant.valid_until,
            };
            let note = provider.temporary_users().install_user(&temporary).await?;
            crash_point!("grant.install.done");
            grant_proof::verify_installed(task, grant, tools, login, provider, note)
                .await
                .map_err(after_install)
        }
        Step::Probe => Ok(StepOutcome::Probed(ProbeResult {
            candidate: provider.probe(login).await.liveness(),
            current: Liveness::Absent,
            retry_after: retry_delay(task, tools, FailureClass::Unreachable),
        })),
        Step::Verify => grant_proof::verify(grant, login, provider, None).await,
        Step::Retire => provider.retire(&request).await.map(done),
        Step::Sever => disable_again_and_sever(task, grant, &request, provider).await,
        Step::ProveRefused => grant_proof::prove_refused(task, grant, tools, login, provider).await,
        Step::Remove => match provider.temporary_users().remove_user(&login.principal, &grant.role).await {
            Err(fault) if grant.may_keep_user && is_final(&fault, task.failures) => {
                Ok(observed(GrantObservation::UserKept { reason: fault.message }))
            }
            result => result.map(done),
        },
        Step::Prepare | Step::Publish | Step::Rollback | Step::Watch => Err(no_such_step(task.step, "grant")),
    }
}

/// While the step waits for a place, a replica that missed the retirement may have become the primary. A failure to disable
/// the login there must not keep sessions open. It is reported for as long as the step fails, and then the proof takes over.
async fn disable_again_and_sever(
    task: &StepTask,
    grant: &GrantContext,
    request: &RetireRequest<'_>,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let failure = if task.failures > 0 { provider.retire(request).await.err() } else { None };
    match (sever(task, grant, request, provider).await, failure) {
        (Err(fault), Some(failure)) => Err(fault
            .with_context(&format!("failed to disable the login again, so it may still work ({failure})"))),
        (outcome, _) => outcome,
    }
}

/// Closes sessions wherever possible. Fails if a place was unreachable, so that the step is retried. The comparison does not
/// wait for such a place, because a changed password must not stay in use while a replica is down.
async fn sever(
    task: &StepTask,
    grant: &GrantContext,
    request: &RetireRequest<'_>,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let closed = provider.sever(request).await?;
    let note = describe_closed_sessions(&closed);
    match grant_comparison::compare(grant, request.login, provider, closed.count).await {
        Ok(Some(observation)) => Ok(observed(observation)),
        _ if !closed.missed.is_empty() => Err(Fault::unreachable(note)),
        Ok(None) => Ok(done(note)),
        Err(fault) if task.failures < RETRIES_AFTER_REJECTION => Err(fault),
        Err(fault) => Ok(observed(grant_comparison::failure(&fault))),
    }
}

/// Whether another attempt to remove a user is pointless. An outage or a wrong administrative password is temporary.
const fn is_final(fault: &Fault, failures: u32) -> bool {
    match fault.class {
        FailureClass::Permanent => true,
        FailureClass::RejectedByTarget => failures >= RETRIES_AFTER_REJECTION,
        FailureClass::Retryable => failures >= RETRIES_WHILE_LOCKED,
        FailureClass::Unreachable | FailureClass::WrongCredential => false,
    }
}

fn observed(observation: GrantObservation) -> StepOutcome {
    StepOutcome::Unfinished(UnfinishedStep::Grant(Box::new(observation)))
}

fn prepare(task: &StepTask, grant: &GrantContext, tools: &dyn StepTools) -> Result<StepOutcome, Fault> {
    let principal = format!("{TEMPORARY_PREFIX}{}_{}", grant.id.number(), tools.random_suffix());
    let sealed =
        task.seal(&tools.generate_password(&task.target.secrets).into(), &associated::grant(grant.id))?;
    Ok(StepOutcome::Prepared { principal, sealed })
}

/// Marks the effect of a transient failure after the install as unknown, so that the next step probes the login.
fn after_install(mut fault: Fault) -> Fault {
    if matches!(fault.class, FailureClass::Retryable | FailureClass::Unreachable) {
        fault.effect = Effect::Unknown;
    }
    fault
}
