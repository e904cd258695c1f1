//! Calls with which a consumer registers a running job, so that rotations wait for it.

use std::ops::Bound;

use api::v1;
use document::consumer_job;
use model::{
    command::{EndJob, RenewJob, StartJob},
    name::{ConsumerName, CredentialName, JobName},
    refusal::Code,
    time::Span,
};

use super::page;
use crate::{error::CallError, service::call::ApiCall};

pub(super) async fn start_job(
    call: &ApiCall,
    request: v1::StartJobRequest,
) -> Result<v1::StartJobResponse, CallError> {
    let (credential, name) = parse_job_key(call, &request.credential, &request.name)?;
    let command = StartJob {
        credential: credential.clone(),
        name: name.clone(),
        consumer: caller_consumer(call)?,
        version: Some(request.version).filter(|number| *number > 0),
        ttl: Span(request.ttl_ms),
    };
    call.propose(command).await?;
    Ok(v1::StartJobResponse { job: Some(committed_job(call, credential, &name)?) })
}

pub(super) async fn renew_job(
    call: &ApiCall,
    request: v1::RenewJobRequest,
) -> Result<v1::RenewJobResponse, CallError> {
    let (credential, name) = parse_job_key(call, &request.credential, &request.name)?;
    let consumer = caller_consumer(call)?;
    call.propose(RenewJob { credential: credential.clone(), name: name.clone(), consumer }).await?;
    Ok(v1::RenewJobResponse { job: Some(committed_job(call, credential, &name)?) })
}

pub(super) async fn end_job(
    call: &ApiCall,
    request: v1::EndJobRequest,
) -> Result<v1::EndJobResponse, CallError> {
    let (credential, name) = parse_job_key(call, &request.credential, &request.name)?;
    let consumer = call.caller.consumer.clone();
    call.propose(EndJob { credential, name, consumer, reason: request.reason }).await?;
    Ok(v1::EndJobResponse {})
}

/// A consumer sees only its own jobs.
pub(super) async fn list_jobs(
    call: &ApiCall,
    request: v1::ListJobsRequest,
) -> Result<v1::ListJobsResponse, CallError> {
    let credential: Option<CredentialName> = match request.credential.as_str() {
        "" => None,
        name => Some(document::parse("credential", name)?),
    };
    let after = match request.page_token.as_str() {
        "" => Bound::Unbounded,
        token => {
            let (credential, name) = token.split_once('/').unwrap_or_default();
            Bound::Excluded((document::parse::<CredentialName>("page_token", credential)?, name.to_owned()))
        }
    };
    let state = call.current_state().await?;
    let rows = state.consumer_jobs().range((after, Bound::Unbounded)).map(|(_, job)| job);
    let rows = rows
        .filter(|job| credential.as_ref().is_none_or(|name| *name == job.credential))
        .filter(|job| {
            call.caller.consumer.as_ref().is_none_or(|consumer_name| *consumer_name == job.consumer)
        })
        .map(|job| (format!("{}/{}", job.credential, job.name), consumer_job::to_wire(&state, job)));
    let page = page::paginate(rows, request.limit);
    Ok(v1::ListJobsResponse { jobs: page.rows, next_page_token: page.next_token })
}

fn parse_job_key(
    call: &ApiCall,
    credential: &str,
    name: &str,
) -> Result<(CredentialName, JobName), CallError> {
    call.record_object("job", &format!("{credential}/{name}"));
    Ok((document::parse("credential", credential)?, document::parse("name", name)?))
}

fn caller_consumer(call: &ApiCall) -> Result<ConsumerName, CallError> {
    let not_a_consumer =
        || CallError::refused(Code::PermissionDenied, "the token does not belong to a consumer");
    call.caller.consumer.clone().ok_or_else(not_a_consumer)
}

fn committed_job(
    call: &ApiCall,
    credential: CredentialName,
    name: &JobName,
) -> Result<v1::ConsumerJob, CallError> {
    let state = call.local_state();
    let job = state.consumer_jobs().get(&(credential, name.to_string()));
    let ended = || CallError::refused(Code::UnknownJob, format!("job `{name}` has already ended"));
    job.map(|job| consumer_job::to_wire(&state, job)).ok_or_else(ended)
}
