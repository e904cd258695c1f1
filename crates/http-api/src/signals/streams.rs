//! Creates, updates, verifies and deletes a receiver's stream.

use std::time::Duration;

use document::FieldError;
use model::{
    command::ChangeStream,
    name::ConsumerName,
    refusal::Code,
    resource::signals::{SignalsStream, StreamChange, StreamDelivery, StreamSettings, StreamStatus},
    sealed::associated,
};
use node::{
    auth::scope::TokenScope,
    error::CallError,
    service::{
        call::ApiCall,
        feed::{caller_consumer, signals::delivered_event_types},
    },
};
use secrecy::SecretString;
use tokio::time::timeout;
use workers::channel::set;

/// How long a request waits for the signing key to be created. Only a cluster's first receiver has to wait.
const SIGNING_KEY_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct StreamRequest {
    pub(crate) issuer: String,
    pub(crate) events: Vec<String>,
    pub(crate) description: String,
    /// `None` for poll delivery.
    pub(crate) push: Option<PushEndpoint>,
}

pub(crate) struct PushEndpoint {
    pub(crate) url: String,
    pub(crate) authorization: Option<SecretString>,
}

/// Returns the caller's consumer, and its stream if it has created one.
pub(crate) async fn caller_stream(
    call: &ApiCall,
) -> Result<(ConsumerName, Option<SignalsStream>), CallError> {
    let consumer = caller_consumer(&call.caller)?;
    call.record_object("consumer", consumer.as_str());
    let state = call.current_state().await?;
    let stream = state.consumers().get(&consumer).and_then(|row| row.channel.stream().cloned());
    Ok((consumer, stream))
}

/// Like [`caller_stream`], but the stream must have this id. Another consumer's stream is reported as unknown.
pub(crate) async fn find_stream(
    call: &ApiCall,
    id: &str,
) -> Result<(ConsumerName, SignalsStream), CallError> {
    let (consumer, stream) = caller_stream(call).await?;
    let unknown = || CallError::refused(Code::UnknownStream, format!("there is no stream `{id}`"));
    Ok((consumer, stream.filter(|stream| stream.id == id).ok_or_else(unknown)?))
}

pub(crate) async fn create_stream(
    call: &ApiCall,
    request: StreamRequest,
) -> Result<(ConsumerName, SignalsStream), CallError> {
    let (consumer, _) = caller_stream(call).await?;
    let id = format!("{:032x}", rand::random::<u128>());
    let stream = put_stream(call, &consumer, id, request).await?;
    Ok((consumer, stream))
}

pub(crate) async fn replace_stream(
    call: &ApiCall,
    id: &str,
    request: StreamRequest,
) -> Result<SignalsStream, CallError> {
    let (consumer, stream) = find_stream(call, id).await?;
    put_stream(call, &consumer, stream.id, request).await
}

pub(crate) async fn remove_stream(call: &ApiCall, id: &str) -> Result<(), CallError> {
    change_stream(call, id, StreamChange::Remove).await
}

pub(crate) async fn set_stream_status(
    call: &ApiCall,
    id: &str,
    status: StreamStatus,
    reason: String,
) -> Result<(), CallError> {
    change_stream(call, id, StreamChange::Status { status, reason }).await
}

/// Requests a verification event, which shows the receiver that its stream works.
pub(crate) async fn request_verification(
    call: &ApiCall,
    id: &str,
    state: Option<String>,
) -> Result<(), CallError> {
    let (_, stream) = find_stream(call, id).await?;
    // A disabled stream drops its events (SSF 1.0 section 8.1.2.1).
    if stream.status == StreamStatus::Disabled {
        return Ok(());
    }
    if stream.verifications.len() >= model::caps::MAX_PENDING_VERIFICATIONS {
        return Err(CallError::Overloaded("unacknowledged verifications for this stream"));
    }
    change_stream(call, id, StreamChange::Verify { state }).await
}

/// Returns the authorization header for push requests. The receiver may read this secret back, except with the scope
/// `ssf.read`.
pub(crate) fn push_authorization(
    call: &ApiCall,
    consumer: &ConsumerName,
    stream: &SignalsStream,
) -> Result<Option<SecretString>, CallError> {
    let StreamDelivery::Push { authorization: Some(sealed), .. } = &stream.settings.delivery else {
        return Ok(None);
    };
    if call.caller.scope == Some(TokenScope::Read) {
        return Ok(None);
    }
    let state = call.local_state();
    Ok(Some(call.context.keys.open(&state, sealed, &associated::stream(consumer))?))
}

async fn change_stream(call: &ApiCall, id: &str, change: StreamChange) -> Result<(), CallError> {
    let (consumer, stream) = find_stream(call, id).await?;
    call.propose(ChangeStream { consumer, stream: stream.id, change }).await.map(drop)
}

async fn put_stream(
    call: &ApiCall,
    consumer: &ConsumerName,
    id: String,
    request: StreamRequest,
) -> Result<SignalsStream, CallError> {
    if delivered_event_types(&request.events).is_empty() {
        let problem = "contains no supported event type; omit it to receive all types";
        return Err(FieldError::new("events_requested", problem).into());
    }
    let delivery = match request.push {
        None => StreamDelivery::Poll,
        Some(PushEndpoint { url, authorization }) => {
            let checked = call.context.limits.allowed_addresses.check_url(&url);
            checked.map_err(|error| FieldError::new("delivery.endpoint_url", error))?;
            let seal = |secret: SecretString| {
                set::sensitive_header(&secret)
                    .map_err(|error| FieldError::new("delivery.authorization_header", error))?;
                let sealed =
                    call.context.keys.seal(&call.local_state(), &secret, &associated::stream(consumer));
                sealed.map_err(CallError::from)
            };
            StreamDelivery::Push { url, authorization: authorization.map(seal).transpose()? }
        }
    };
    let settings = StreamSettings {
        issuer: request.issuer,
        events: request.events,
        description: request.description,
        delivery,
    };
    let change = StreamChange::Put(settings);
    call.propose(ChangeStream { consumer: consumer.clone(), stream: id.clone(), change }).await?;
    wait_for_signing_key(call).await?;
    let state = call.current_state().await?;
    let removed_error = || CallError::refused(Code::Conflict, "the stream was removed during this request");
    stream_in(&state, consumer, &id).cloned().ok_or_else(removed_error)
}

/// Waits until a signing key exists, so that a receiver that fetches the public keys next will find it.
async fn wait_for_signing_key(call: &ApiCall) -> Result<(), CallError> {
    let mut progress = call.context.consensus.watch();
    let created = async {
        loop {
            progress.borrow_and_update();
            if !call.local_state().signing_keys().is_empty() {
                return Ok(());
            }
            progress.changed().await.map_err(|_| CallError::ShuttingDown)?;
        }
    };
    timeout(SIGNING_KEY_TIMEOUT, created)
        .await
        .unwrap_or_else(|_| Err(node::keys::KeyError::NoSigningKey.into()))
}

/// Returns the consumer's stream if it has this id.
pub(super) fn stream_in<'a>(
    state: &'a model::State,
    consumer: &ConsumerName,
    id: &str,
) -> Option<&'a SignalsStream> {
    state.consumers().get(consumer)?.channel.stream().filter(|stream| stream.id == id)
}
