//! Adapts a service call to HTTP: parses the request and serializes the response.

use std::{any::TypeId, sync::Arc};

use axum::{
    body::{Body, to_bytes},
    extract::{RawPathParams, Request as HttpRequest},
    http::{Extensions, HeaderMap, Method, StatusCode},
    response::{IntoResponse as _, Response},
};
use document::{ask::Ask, endpoint::Endpoint, kind::Kind};
use futures::future::BoxFuture;
use node::{
    auth::authenticator::AUTHENTICATED,
    service::{admin, context::ServiceContext},
};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{
    Deserializer as _, Serialize,
    de::{self, DeserializeOwned, MapAccess, Visitor},
};
use serde_json::{Map, Value};
use tonic::{Request, Status, metadata::MetadataMap};

use crate::{problem::ProblemResponse, remaining_access, response::document_response};

pub(super) type OperationHandler =
    Arc<dyn Fn(Arc<ServiceContext>, RawRequest) -> BoxFuture<'static, Response> + Send + Sync>;
pub(super) type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

pub(super) struct HttpOperation {
    pub(super) endpoint: Endpoint,
    /// The schema of the parameters, and of the body if there is one.
    pub(super) request_schema: SchemaFn,
    pub(super) response_kind: ResponseKind,
    pub(super) handler: OperationHandler,
}

pub(super) enum ResponseKind {
    NoContent,
    Document(SchemaFn),
    Resource(Kind),
    Page(Kind),
    File,
}

impl HttpOperation {
    /// Creates an operation that parses the request, passes it to `call` on the admin service, and converts the reply
    /// with `to_document`.
    pub(super) fn new<Input, Document, Message, Reply, CallFuture>(
        endpoint: Endpoint,
        call: impl Fn(admin::AdminHandler, Request<Message>) -> CallFuture + Clone + Send + Sync + 'static,
        to_document: impl Fn(Reply) -> Document + Clone + Send + Sync + 'static,
    ) -> Self
    where
        Input: Ask<Message> + DeserializeOwned + JsonSchema + Send,
        Document: Serialize + JsonSchema + 'static,
        Message: Default + Send,
        CallFuture: Future<Output = Result<tonic::Response<Reply>, Status>> + Send + 'static,
    {
        let run = move |context: Arc<ServiceContext>, raw: RawRequest| {
            let (call, to_document) = (call.clone(), to_document.clone());
            respond(
                raw,
                Box::new(move |read| {
                    let request = read.into_service_request::<Input, Message>()?;
                    let reply = call(admin::AdminHandler::new(Arc::clone(&context)), request);
                    Ok(Box::pin(async move {
                        let reply = reply.await?.into_inner();
                        let mut document = to_document(reply);
                        remaining_access::add_to_document(&context, &mut document);
                        Ok(document_response(&document))
                    }))
                }),
            )
        };
        let is_empty_response = TypeId::of::<Document>() == TypeId::of::<()>();
        Self {
            endpoint,
            request_schema: Input::json_schema,
            response_kind: match is_empty_response {
                true => ResponseKind::NoContent,
                false => ResponseKind::Document(SchemaGenerator::subschema_for::<Document>),
            },
            handler: Arc::new(run),
        }
    }

    /// Overrides the response schema with one that is narrower than the response type.
    pub(super) fn with_response_kind(self, response_kind: ResponseKind) -> Self {
        Self { response_kind, ..self }
    }
}

type StartedCall = BoxFuture<'static, Result<Response, Status>>;
type StartCall = Box<dyn FnOnce(ReadRequest) -> Result<StartedCall, ProblemResponse> + Send>;

/// The part of an operation that does not depend on its types, and is therefore compiled only once.
fn respond(raw: RawRequest, start: StartCall) -> BoxFuture<'static, Response> {
    Box::pin(async move {
        let response = async { Ok::<_, ProblemResponse>(start(raw.read().await?)?.await?) };
        response.await.unwrap_or_else(ProblemResponse::into_response)
    })
}

/// An HTTP request whose parameters and body have not been parsed yet.
pub(super) struct RawRequest {
    params: Vec<(String, String)>,
    query: String,
    pub(super) headers: HeaderMap,
    extensions: Extensions,
    body: Option<Body>,
}

impl RawRequest {
    pub(super) fn new(path: &RawPathParams, request: HttpRequest) -> Self {
        let params = path.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let (parts, body) = request.into_parts();
        let body = (parts.method == Method::POST).then_some(body);
        let query = parts.uri.query().unwrap_or_default().to_owned();
        Self { params, query, headers: parts.headers, extensions: parts.extensions, body }
    }

    pub(super) async fn into_service_request<Input, Message>(
        self,
    ) -> Result<Request<Message>, ProblemResponse>
    where
        Input: Ask<Message> + DeserializeOwned,
        Message: Default,
    {
        self.read().await?.into_service_request::<Input, Message>()
    }

    /// An unauthenticated body is not read, because the service refuses the call.
    async fn read(mut self) -> Result<ReadRequest, ProblemResponse> {
        let is_refused = AUTHENTICATED.try_with(Result::is_err).unwrap_or_default();
        let parameters = if is_refused { Parameters::Unread } else { self.read_parameters().await? };
        Ok(ReadRequest(Request::from_parts(
            MetadataMap::from_headers(self.headers),
            self.extensions,
            parameters,
        )))
    }

    /// Combines the path parameters with the query or the body.
    async fn read_parameters(&mut self) -> Result<Parameters, ProblemResponse> {
        let Some(body) = self.body.take() else {
            let path = serde_urlencoded::to_string(&self.params).unwrap_or_default();
            let query = [path.as_str(), &self.query].into_iter().filter(|part| !part.is_empty());
            return Ok(Parameters::Query(query.collect::<Vec<_>>().join("&")));
        };
        if !self.query.is_empty() {
            return Err(ProblemResponse::malformed(
                "this call takes its parameters in the body, not in the query",
            ));
        }
        let mut fields = read_json_object(body).await?;
        for (name, value) in &self.params {
            if fields.insert(name.clone(), value.as_str().into()).is_some() {
                return Err(ProblemResponse::malformed(format!("`{name}` is already in the path")));
            }
        }
        Ok(Parameters::Body(Value::Object(fields)))
    }
}

enum Parameters {
    Unread,
    Query(String),
    Body(Value),
}

/// A request whose body has arrived.
struct ReadRequest(Request<Parameters>);

impl ReadRequest {
    fn into_service_request<Input, Message>(self) -> Result<Request<Message>, ProblemResponse>
    where
        Input: Ask<Message> + DeserializeOwned,
        Message: Default,
    {
        let (metadata, extensions, parameters) = self.0.into_parts();
        let convert = |input: Input| input.into_message().map_err(malformed);
        let message = match parameters {
            Parameters::Unread => Message::default(),
            Parameters::Query(query) => convert(parse_query(&query).map_err(malformed)?)?,
            Parameters::Body(body) => convert(serde_path_to_error::deserialize(body).map_err(malformed)?)?,
        };
        Ok(Request::from_parts(metadata, extensions, message))
    }
}

/// An error names the parameter.
pub(super) fn parse_query<T: DeserializeOwned>(
    query: &str,
) -> Result<T, serde_path_to_error::Error<serde_urlencoded::de::Error>> {
    let pairs = url::form_urlencoded::parse(query.as_bytes());
    serde_path_to_error::deserialize(serde_urlencoded::Deserializer::new(pairs))
}

/// Not inlined, so that each operation does not compile its own copy.
#[inline(never)]
fn malformed(error: impl ToString) -> ProblemResponse {
    ProblemResponse::malformed(error.to_string())
}

/// Parses a JSON object; an empty body has no fields. Ignores the content type, because `curl -d` sends the wrong one.
pub(super) async fn read_json_object(body: Body) -> Result<Map<String, Value>, ProblemResponse> {
    let body = to_bytes(body, api::REQUEST_BYTES).await.map_err(|error| body_read_problem(&error))?;
    if body.is_empty() {
        return Ok(Map::new());
    }
    let text = node::files::text::decode(body.into())
        .map_err(|error| ProblemResponse::malformed(format!("the body is not a JSON object: {error}")))?;
    let mut json = serde_json::Deserializer::from_str(&text);
    let parsed = json.deserialize_map(UniqueFieldsVisitor).and_then(|fields| json.end().map(|()| fields));
    parsed.map_err(|error| ProblemResponse::malformed(format!("the body is not a JSON object: {error}")))
}

/// Refuses duplicate fields: a gateway may have checked only the first.
struct UniqueFieldsVisitor;

impl<'de> Visitor<'de> for UniqueFieldsVisitor {
    type Value = Map<String, Value>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = Map::new();
        while let Some((name, value)) = map.next_entry::<String, Value>()? {
            if fields.contains_key(&name) {
                return Err(de::Error::custom(format!("`{name}` appears twice")));
            }
            fields.insert(name, value);
        }
        Ok(fields)
    }
}

fn body_read_problem(error: &axum::Error) -> ProblemResponse {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    if causes.into_iter().any(|cause| cause.is::<http_body_util::LengthLimitError>()) {
        return body_too_long();
    }
    incomplete_body(&error.to_string())
}

pub(super) fn body_too_long() -> ProblemResponse {
    let detail = format!("the body is larger than {} MiB", api::REQUEST_BYTES >> 20);
    ProblemResponse::new(StatusCode::PAYLOAD_TOO_LARGE, "too_long", detail, "split it into smaller requests")
}

pub(super) fn incomplete_body(cause: &str) -> ProblemResponse {
    let detail = format!("the body is incomplete: {cause}");
    ProblemResponse::new(StatusCode::REQUEST_TIMEOUT, "incomplete_request", detail, "send it again")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_byte_order_mark_is_accepted_and_duplicate_fields_are_rejected() {
        assert_eq!(read_json_object("\u{feff}{\"a\": 1}".into()).await.ok().unwrap()["a"], 1);
        for bad in [r#"{"role": "auditor", "role": "admin"}"#, "{} {}", "[]"] {
            assert!(read_json_object(bad.into()).await.is_err(), "{bad}");
        }
    }
}
