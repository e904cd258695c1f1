//! Adapts a service call to HTTP: parses the request and serializes the response.

use std::{any::TypeId, sync::Arc};

use api::{ask::Ask, endpoint::Endpoint, resource::Kind};
use axum::{
    body::{Body, to_bytes},
    extract::{RawPathParams, Request as HttpRequest},
    http::{Extensions, HeaderMap, HeaderValue, Method, StatusCode, header},
    response::{IntoResponse as _, Response},
};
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

use crate::problem::Problem;

pub(super) type Run =
    Arc<dyn Fn(Arc<ServiceContext>, RawRequest) -> BoxFuture<'static, Response> + Send + Sync>;
pub(super) type Describe = fn(&mut SchemaGenerator) -> Schema;

pub(super) struct Operation {
    pub(super) endpoint: Endpoint,
    /// The schema of the parameters, and of the body if there is one.
    pub(super) asks: Describe,
    pub(super) answers: Answers,
    pub(super) run: Run,
}

pub(super) enum Answers {
    Nothing,
    Document(Describe),
    Resource(Kind),
    Page(Kind),
    File,
}

impl Operation {
    /// Creates an operation that parses the request, passes it to `call` on the admin service, and converts the reply
    /// with `to_document`.
    pub(super) fn new<Input, Document, Message, Reply, CallFuture>(
        endpoint: Endpoint,
        call: impl Fn(admin::Service, Request<Message>) -> CallFuture + Clone + Send + Sync + 'static,
        to_document: impl Fn(Reply) -> Document + Clone + Send + Sync + 'static,
    ) -> Self
    where
        Input: Ask<Message> + DeserializeOwned + JsonSchema + Send,
        Document: Serialize + JsonSchema + 'static,
        Message: Default + Send,
        CallFuture: Future<Output = Result<tonic::Response<Reply>, Status>> + Send,
    {
        let run = move |context: Arc<ServiceContext>, raw: RawRequest| -> BoxFuture<'static, Response> {
            let (call, to_document) = (call.clone(), to_document.clone());
            Box::pin(async move {
                let result = async {
                    let request = raw.request::<Input, Message>().await?;
                    Ok::<_, Problem>(call(admin::Service::new(context), request).await?.into_inner())
                };
                match result.await {
                    Ok(reply) => respond(&to_document(reply)),
                    Err(problem) => problem.into_response(),
                }
            })
        };
        let is_empty_response = TypeId::of::<Document>() == TypeId::of::<()>();
        Self {
            endpoint,
            asks: Input::json_schema,
            answers: match is_empty_response {
                true => Answers::Nothing,
                false => Answers::Document(SchemaGenerator::subschema_for::<Document>),
            },
            run: Arc::new(run),
        }
    }

    /// Overrides the response schema with one that is narrower than the response type.
    pub(super) fn answering(self, answers: Answers) -> Self {
        Self { answers, ..self }
    }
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

    /// Builds the service request. An unauthenticated body is not read, because the service refuses the call.
    pub(super) async fn request<Input, Message>(mut self) -> Result<Request<Message>, Problem>
    where
        Input: Ask<Message> + DeserializeOwned,
        Message: Default,
    {
        if AUTHENTICATED.try_with(Result::is_err).unwrap_or_default() {
            return Ok(self.with(Message::default()));
        }
        let message = self.read::<Input>().await?.into_message();
        let message = message.map_err(|error| Problem::malformed(error.to_string()))?;
        Ok(self.with(message))
    }

    pub(super) fn with<Message>(self, message: Message) -> Request<Message> {
        Request::from_parts(MetadataMap::from_headers(self.headers), self.extensions, message)
    }

    /// Parses the path parameters together with the query or the body.
    pub(super) async fn read<Input: DeserializeOwned>(&mut self) -> Result<Input, Problem> {
        let Some(body) = self.body.take() else {
            let path = serde_urlencoded::to_string(&self.params).unwrap_or_default();
            let all = [path.as_str(), &self.query].into_iter().filter(|part| !part.is_empty());
            let all = all.collect::<Vec<_>>().join("&");
            return serde_urlencoded::from_str(&all).map_err(|error| Problem::malformed(error.to_string()));
        };
        if !self.query.is_empty() {
            return Err(Problem::malformed("this call takes its parameters in the body, not in the query"));
        }
        let mut fields = fields(body).await?;
        for (name, value) in &self.params {
            if fields.insert(name.clone(), value.as_str().into()).is_some() {
                return Err(Problem::malformed(format!("`{name}` is already in the path")));
            }
        }
        serde_path_to_error::deserialize(Value::Object(fields))
            .map_err(|error| Problem::malformed(error.to_string()))
    }
}

/// Parses a JSON object; an empty body has no fields. Ignores the content type, because `curl -d` sends the wrong one.
pub(super) async fn fields(body: Body) -> Result<Map<String, Value>, Problem> {
    let body = to_bytes(body, api::REQUEST_BYTES).await.map_err(|error| unread(&error))?;
    if body.is_empty() {
        return Ok(Map::new());
    }
    let text = node::files::text::decode(body.into())
        .map_err(|error| Problem::malformed(format!("the body is not a JSON object: {error}")))?;
    let mut json = serde_json::Deserializer::from_str(&text);
    let parsed = json.deserialize_map(UniqueFields).and_then(|fields| json.end().map(|()| fields));
    parsed.map_err(|error| Problem::malformed(format!("the body is not a JSON object: {error}")))
}

/// Refuses duplicate fields: a gateway may have checked only the first.
struct UniqueFields;

impl<'de> Visitor<'de> for UniqueFields {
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

fn unread(error: &axum::Error) -> Problem {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    if causes.into_iter().any(|cause| cause.is::<http_body_util::LengthLimitError>()) {
        return body_too_long();
    }
    incomplete_body(&error.to_string())
}

pub(super) fn body_too_long() -> Problem {
    let detail = format!("the body is larger than {} MiB", api::REQUEST_BYTES >> 20);
    Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_long", detail, "split it into smaller requests")
}

pub(super) fn incomplete_body(cause: &str) -> Problem {
    let detail = format!("the body is incomplete: {cause}");
    Problem::new(StatusCode::REQUEST_TIMEOUT, "incomplete_request", detail, "send it again")
}

/// Responds with a JSON document, or with 204 if it serializes to null.
pub(super) fn respond(document: &impl Serialize) -> Response {
    match serde_json::to_value(document) {
        Ok(Value::Null) => StatusCode::NO_CONTENT.into_response(),
        Ok(document) => json(StatusCode::OK, &document),
        Err(error) => unwritable(&error),
    }
}

pub fn json(status: StatusCode, document: &impl Serialize) -> Response {
    match serde_json::to_vec(document) {
        Ok(text) => {
            let headers = [
                (header::CONTENT_TYPE, HeaderValue::from_static("application/json")),
                (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
            ];
            (status, headers, text).into_response()
        }
        Err(error) => unwritable(&error),
    }
}

fn unwritable(error: &serde_json::Error) -> Response {
    tracing::error!(%error, "failed to serialize a response");
    StatusCode::INTERNAL_SERVER_ERROR.into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_body_may_have_a_byte_order_mark_and_no_field_twice() {
        assert_eq!(fields("\u{feff}{\"a\": 1}".into()).await.ok().unwrap()["a"], 1);
        for bad in [r#"{"role": "auditor", "role": "admin"}"#, "{} {}", "[]"] {
            assert!(fields(bad.into()).await.is_err(), "{bad}");
        }
    }
}
