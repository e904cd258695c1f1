//! OpenID Shared Signals Framework 1.0 endpoints: discovery, stream management and polling.

mod answers;
mod leases;
mod poll;
mod streams;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use axum::{
    Extension, Router,
    extract::{Path, Request, State},
    http::{HeaderName, HeaderValue, StatusCode, header, request::Parts, uri::Authority},
    response::{IntoResponse as _, Response},
    routing::{get, post},
};
use model::{
    name::ConsumerName,
    resource::signals::{Delivery, Stream, StreamStatus},
};
use node::{
    auth::{permission::Action, scope::Scope},
    error::CallError,
    service::{
        call::Call,
        context::ServiceContext,
        feed::signals::{EventType, delivered},
    },
};
use secrecy::{ExposeSecret as _, SecretString};
use serde::{Deserialize, Serialize, Serializer, de::DeserializeOwned};
use serde_json::{Map, Value, json};
use tonic::metadata::MetadataMap;
use workers::channel::set::SetError;

use self::{
    answers::Answers,
    leases::Leases,
    streams::{Push, StreamRequest},
};
use crate::{
    KEYS,
    operation::{fields, json},
    problem::Problem,
};

const STREAMS: &str = "/v1/signals/streams";
const STATUS: &str = "/v1/signals/status";
const VERIFICATIONS: &str = "/v1/signals/verifications";
const PUSH: &str = "urn:ietf:rfc:8935";
const POLL: &str = "urn:ietf:rfc:8936";
const CHECKPOINT: HeaderName = HeaderName::from_static("revolve-checkpoint");

type Context = State<Arc<ServiceContext>>;
type Answer = Result<Response, Problem>;

pub fn routes(context: &Arc<ServiceContext>) -> Router {
    Router::new()
        .route("/.well-known/ssf-configuration", get(describe))
        .route(STREAMS, get(read).post(create).patch(update).put(replace).delete(remove))
        .route(&format!("{STREAMS}/{{id}}/events"), post(poll))
        .route(STATUS, get(status).post(set_status))
        .route(VERIFICATIONS, post(verify))
        .layer(Extension(Arc::<Leases>::default()))
        .with_state(Arc::clone(context))
}

async fn describe(State(context): Context, request: Request) -> Answer {
    let issuer = issuer(&context, &request.into_parts().0)?;
    let url = |path: &str| format!("{issuer}{path}");
    let metadata = json!({
        "spec_version": "1_0",
        "issuer": issuer,
        "jwks_uri": url(KEYS),
        "delivery_methods_supported": [PUSH, POLL],
        "configuration_endpoint": url(STREAMS),
        "status_endpoint": url(STATUS),
        "verification_endpoint": url(VERIFICATIONS),
        "authorization_schemes": [{ "spec_urn": "urn:ietf:rfc:6749" }],
        "default_subjects": "ALL",
    });
    Ok(json(StatusCode::OK, &metadata))
}

/// Returns the base URL under which the caller reached the cluster. A stream keeps this issuer, whichever node sends
/// its events. A node that serves plain text may be behind a TLS proxy on the same host.
pub fn issuer(context: &ServiceContext, parts: &Parts) -> Result<String, Problem> {
    let behind_tls = parts.headers.get("x-forwarded-proto").is_some_and(|scheme| scheme == "https");
    let scheme = if context.tls.speaks_plain_text() && !behind_tls { "http" } else { "https" };
    let host = parts.headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let authority = parts.uri.authority().cloned().or_else(|| host?.parse::<Authority>().ok());
    authority
        .filter(|authority| !authority.as_str().contains('@'))
        .map(|authority| format!("{scheme}://{authority}"))
        .ok_or_else(|| Problem::malformed("the `host` header is missing or invalid"))
}

pub(super) struct AuthorizedRequest {
    pub(super) call: Call,
    pub(super) issuer: String,
    pub(super) query: String,
    pub(super) body: Map<String, Value>,
}

impl AuthorizedRequest {
    /// Authorizes the caller before parsing anything, so that unauthenticated callers learn nothing.
    pub(super) async fn new(
        context: &Arc<ServiceContext>,
        request: Request,
        action: Action,
    ) -> Result<Self, Problem> {
        let (parts, body) = request.into_parts();
        let metadata = MetadataMap::from_headers(parts.headers.clone());
        let caller = tonic::Request::from_parts(metadata, parts.extensions.clone(), ());
        let call = context.authorize(&caller, action).await?;
        let query = parts.uri.query().unwrap_or_default().to_owned();
        Ok(Self { call, issuer: issuer(context, &parts)?, query, body: fields(body).await? })
    }

    /// Like [`Self::new`], but the scope `ssf.read` is sufficient.
    async fn for_reading(
        context: &Arc<ServiceContext>,
        mut request: Request,
        action: Action,
    ) -> Result<Self, Problem> {
        request.extensions_mut().insert(Scope::Read);
        Self::new(context, request, action).await
    }

    /// Deserializes the body. Unknown fields are ignored, because receivers may send additional ones.
    fn read<T: DeserializeOwned>(&mut self) -> Result<T, Problem> {
        let fields = Value::Object(std::mem::take(&mut self.body));
        serde_json::from_value(fields).map_err(|error| Problem::malformed(error.to_string()))
    }

    fn stream_id(&self) -> Result<Option<String>, Problem> {
        #[derive(Deserialize)]
        struct Query {
            stream_id: Option<String>,
        }
        let query: Query =
            serde_urlencoded::from_str(&self.query).map_err(|error| Problem::malformed(error.to_string()))?;
        Ok(query.stream_id)
    }

    fn named(&self) -> Result<String, Problem> {
        self.stream_id()?.ok_or_else(|| Problem::malformed("`stream_id` is missing"))
    }

    pub(super) fn checked<T>(&self, result: Result<T, CallError>) -> Result<T, Problem> {
        result.map_err(|error| self.call.refuse(&error).into())
    }

    fn show(&self, status: StatusCode, consumer: &ConsumerName, stream: &Stream) -> Answer {
        let configuration = self.checked(Configuration::of(&self.call, consumer, stream))?;
        Ok(json(status, &configuration))
    }
}

/// The configuration of a stream, in both responses and requests.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Configuration {
    #[serde(skip_serializing_if = "Option::is_none")]
    stream_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    iss: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    aud: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    events_supported: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    events_delivered: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    events_requested: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delivery: Option<Way>,
    #[serde(skip_serializing_if = "Option::is_none")]
    description: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Way {
    method: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    endpoint_url: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    authorization_header: Option<String>,
}

impl Configuration {
    fn of(call: &Call, consumer: &ConsumerName, stream: &Stream) -> Result<Self, CallError> {
        let settings = &stream.settings;
        let uris = |kinds: &[EventType]| kinds.iter().map(|kind| kind.uri()).collect::<Vec<_>>().into();
        let secret = streams::authorization(call, consumer, stream)?;
        let delivery = match &settings.delivery {
            Delivery::Push { url, .. } => Way {
                method: PUSH.to_owned(),
                endpoint_url: Some(url.clone()),
                authorization_header: secret.map(|secret| secret.expose_secret().to_owned()),
            },
            Delivery::Poll => Way {
                method: POLL.to_owned(),
                endpoint_url: Some(format!("{}{STREAMS}/{}/events", settings.issuer, stream.id)),
                authorization_header: None,
            },
        };
        Ok(Self {
            stream_id: Some(stream.id.clone()),
            iss: Some(settings.issuer.clone().into()),
            aud: Some(consumer.as_str().into()),
            events_supported: Some(uris(&EventType::ALL)),
            events_delivered: Some(uris(&delivered(&settings.events))),
            events_requested: Some(settings.events.clone()).filter(|events| !events.is_empty()),
            delivery: Some(delivery),
            description: Some(settings.description.clone()).filter(|text| !text.is_empty()),
        })
    }

    /// Rejects changes to the fields that the transmitter controls. The order within lists does not matter.
    fn check_against(&self, current: &Self) -> Result<(), Problem> {
        let read_only = [
            ("iss", &self.iss, &current.iss),
            ("aud", &self.aud, &current.aud),
            ("events_supported", &self.events_supported, &current.events_supported),
            ("events_delivered", &self.events_delivered, &current.events_delivered),
        ];
        for (member, requested, current) in read_only {
            if requested
                .as_ref()
                .is_some_and(|requested| texts(requested) != current.as_ref().map(texts).unwrap_or_default())
            {
                return Err(Problem::malformed(format!("`{member}` is read-only")));
            }
        }
        Ok(())
    }

    fn wanted(self, issuer: String) -> Result<StreamRequest, Problem> {
        let push = match self.delivery {
            None => None,
            Some(delivery) if delivery.method == POLL => None,
            Some(delivery) if delivery.method == PUSH => {
                let url = delivery.endpoint_url.filter(|url| !url.is_empty());
                let url = url.ok_or_else(|| Problem::malformed("`delivery.endpoint_url` is missing"))?;
                Some(Push { url, authorization: delivery.authorization_header.map(SecretString::from) })
            }
            Some(delivery) => {
                let detail =
                    format!("`{}` is not a delivery method; use `{PUSH}` or `{POLL}`", delivery.method);
                return Err(Problem::malformed(detail));
            }
        };
        let events = self.events_requested.unwrap_or_default();
        Ok(StreamRequest { issuer, events, description: self.description.unwrap_or_default(), push })
    }
}

/// Returns the strings in a value that is either one string or a list of strings.
fn texts(value: &Value) -> BTreeSet<&str> {
    let one = value.as_str();
    value.as_array().into_iter().flatten().filter_map(Value::as_str).chain(one).collect()
}

async fn read(State(context): Context, request: Request) -> Answer {
    let request = AuthorizedRequest::for_reading(&context, request, Action::ManageStream).await?;
    if let Some(id) = request.stream_id()? {
        let (consumer, stream) = request.checked(streams::find(&request.call, &id).await)?;
        return request.show(StatusCode::OK, &consumer, &stream);
    }
    let (consumer, stream) = request.checked(streams::stream_of(&request.call).await)?;
    let configuration = stream.map(|stream| Configuration::of(&request.call, &consumer, &stream)).transpose();
    let configuration: Vec<Configuration> = request.checked(configuration)?.into_iter().collect();
    Ok(json(StatusCode::OK, &configuration))
}

async fn create(State(context): Context, request: Request) -> Answer {
    let mut request = AuthorizedRequest::new(&context, request, Action::ManageStream).await?;
    let stream_request = request.read::<Configuration>()?.wanted(request.issuer.clone())?;
    let (consumer, stream) = request.checked(streams::create(&request.call, stream_request).await)?;
    request.show(StatusCode::CREATED, &consumer, &stream)
}

async fn update(State(context): Context, request: Request) -> Answer {
    change(&context, request, |requested, current| Configuration {
        events_requested: requested.events_requested.or(current.events_requested),
        delivery: requested.delivery.or(current.delivery),
        description: requested.description.or(current.description),
        ..Configuration::default()
    })
    .await
}

async fn replace(State(context): Context, request: Request) -> Answer {
    change(&context, request, |requested, _| requested).await
}

async fn change(
    context: &Arc<ServiceContext>,
    request: Request,
    merge: impl FnOnce(Configuration, Configuration) -> Configuration + Send,
) -> Answer {
    let mut request = AuthorizedRequest::new(context, request, Action::ManageStream).await?;
    let requested: Configuration = request.read()?;
    let id = requested.stream_id.clone().ok_or_else(|| Problem::malformed("`stream_id` is missing"))?;
    let (consumer, stream) = request.checked(streams::find(&request.call, &id).await)?;
    let current = request.checked(Configuration::of(&request.call, &consumer, &stream))?;
    requested.check_against(&current)?;
    let stream_request = merge(requested, current).wanted(stream.settings.issuer)?;
    let stream = request.checked(streams::replace(&request.call, &id, stream_request).await)?;
    request.show(StatusCode::OK, &consumer, &stream)
}

async fn remove(State(context): Context, request: Request) -> Answer {
    let request = AuthorizedRequest::new(&context, request, Action::ManageStream).await?;
    let id = request.named()?;
    request.checked(streams::remove(&request.call, &id).await)?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

#[derive(Serialize, Deserialize)]
struct Status {
    stream_id: String,
    status: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

impl From<Stream> for Status {
    fn from(stream: Stream) -> Self {
        let reason = Some(stream.reason).filter(|reason| !reason.is_empty());
        Self { stream_id: stream.id, status: stream.status.as_str().to_owned(), reason }
    }
}

async fn status(State(context): Context, request: Request) -> Answer {
    let request = AuthorizedRequest::for_reading(&context, request, Action::ManageStream).await?;
    let id = request.named()?;
    let (_, stream) = request.checked(streams::find(&request.call, &id).await)?;
    Ok(json(StatusCode::OK, &Status::from(stream)))
}

async fn set_status(State(context): Context, request: Request) -> Answer {
    let mut request = AuthorizedRequest::new(&context, request, Action::ManageStream).await?;
    let body: Status = request.read()?;
    let status = StreamStatus::ALL.into_iter().find(|status| status.as_str() == body.status);
    let unknown = || Problem::malformed("`status` must be one of enabled, paused, disabled");
    let (id, status) = (body.stream_id, status.ok_or_else(unknown)?);
    let reason = body.reason.unwrap_or_default();
    request.checked(streams::set_status(&request.call, &id, status, reason).await)?;
    let (_, stream) = request.checked(streams::find(&request.call, &id).await)?;
    Ok(json(StatusCode::OK, &Status::from(stream)))
}

#[derive(Deserialize)]
struct Verify {
    stream_id: String,
    state: Option<String>,
}

async fn verify(State(context): Context, request: Request) -> Answer {
    let mut request = AuthorizedRequest::new(&context, request, Action::ManageStream).await?;
    let Verify { stream_id, state } = request.read()?;
    request.checked(streams::verify(&request.call, &stream_id, state).await)?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// RFC 8936 section 2.2.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[derive(Default)]
struct PollBody {
    max_events: Option<usize>,
    return_immediately: bool,
    ack: Vec<String>,
    set_errs: BTreeMap<String, SetError>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PollResponse {
    #[serde(serialize_with = "in_order")]
    sets: Vec<(String, String)>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    more_available: bool,
}

/// Serializes the sets as an object whose members are in event order.
fn in_order<S: Serializer>(sets: &[(String, String)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(sets.iter().map(|(id, token)| (id, token)))
}

async fn poll(
    State(context): Context,
    Extension(leases): Extension<Arc<Leases>>,
    Path(id): Path<String>,
    request: Request,
) -> Answer {
    let mut request = AuthorizedRequest::for_reading(&context, request, Action::WatchOwnFeed).await?;
    let PollBody { max_events, return_immediately, ack, set_errs } = request.read()?;
    let answers = Answers { most: max_events, at_once: return_immediately, taken: ack, refused: set_errs };
    let call = request.call.without_slot();
    let fetched = poll::poll(&call, &leases, &id, answers).await.map_err(|error| call.refuse(&error))?;
    let polled = PollResponse { sets: fetched.tokens, more_available: fetched.has_more };
    let mut response = json(StatusCode::OK, &polled);
    if let Ok(checkpoint) = HeaderValue::try_from(fetched.checkpoint) {
        response.headers_mut().insert(CHECKPOINT, checkpoint);
    }
    Ok(response)
}

#[cfg(test)]
mod conformance;
#[cfg(test)]
mod tests;
