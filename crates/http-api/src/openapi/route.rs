//! A builder for the OpenAPI description of one method on one path.

use axum::http::StatusCode;
use serde_json::{Map, Value, json};

use super::{refusals::RefusalSet, schemas::schema_ref};

pub(super) const JSON: &str = "application/json";

pub(super) struct OpenApiRoute {
    method: String,
    path: String,
    definition: Value,
}

impl OpenApiRoute {
    /// `name` is a verb and a noun, such as `release_credential`.
    pub(super) fn new(method: &str, path: &str, name: &str, summary: &str) -> Self {
        let definition = json!({ "operationId": camel_case(name), "summary": summary, "parameters": [] });
        Self { method: method.to_lowercase(), path: path.to_owned(), definition }
    }

    pub(super) fn with_field(mut self, field: &str, value: Value) -> Self {
        self.definition[field] = value;
        self
    }

    pub(super) fn without_token(self) -> Self {
        self.with_field("security", json!([]))
    }

    /// `location` is `path`, `query` or `header`.
    pub(super) fn parameter(mut self, location: &str, name: &str, required: bool, schema: Value) -> Self {
        let parameters =
            self.definition["parameters"].as_array_mut().expect("`parameters` is initialized as an array");
        parameters.push(json!({ "name": name, "in": location, "required": required, "schema": schema }));
        self
    }

    pub(super) fn body(self, media_type: &str, required: bool, schema: Value) -> Self {
        self.with_field(
            "requestBody",
            json!({ "required": required, "content": { media_type: { "schema": schema } } }),
        )
    }

    /// Adds a response. A status may have several media types; client generators use the first.
    pub(super) fn with_response(self, status: StatusCode, media_type: &str, schema: Value) -> Self {
        let mut route = self.with_empty_response(status);
        route.response_mut(status)["content"][media_type] = json!({ "schema": schema });
        route
    }

    pub(super) fn with_empty_response(mut self, status: StatusCode) -> Self {
        self.response_mut(status)["description"] = reason_phrase(status).into();
        self
    }

    /// Adds a header to the 200 response.
    pub(super) fn with_response_header(mut self, name: &str, description: &str) -> Self {
        self.response_mut(StatusCode::OK)["headers"][name] = json!({ "schema": string_schema(description) });
        self
    }

    pub(super) fn with_etag(self) -> Self {
        self.parameter(
            "header",
            "If-None-Match",
            false,
            string_schema("The `ETag` of the copy that the caller has"),
        )
        .with_response_header("ETag", "Changes with the content")
        .with_empty_response(StatusCode::NOT_MODIFIED)
    }

    /// Adds the errors as problem documents, with the possible codes for each status.
    pub(super) fn with_refusals(mut self, refusals: RefusalSet) -> Self {
        let shared = RefusalSet::shared().by_status();
        for (status, codes) in self.add_body_errors(refusals).by_status() {
            *self.response_mut(status) = if shared.get(&status) == Some(&codes) {
                json!({ "$ref": format!("#/components/responses/{}", shared_name(status)) })
            } else {
                problem_response(status, &codes)
            };
        }
        self
    }

    /// Adds the statuses of the errors, for a standard that defines its own error format.
    pub(super) fn with_refusals_as(self, refusals: RefusalSet, media_type: &str, schema: &Value) -> Self {
        let statuses = self.add_body_errors(refusals).by_status().into_keys();
        statuses.fold(self, |route, status| route.with_response(status, media_type, schema.clone()))
    }

    pub(super) fn add_to(self, paths: &mut Map<String, Value>) {
        paths.entry(self.path).or_insert_with(|| json!({}))[self.method] = self.definition;
    }

    fn add_body_errors(&self, refusals: RefusalSet) -> RefusalSet {
        if matches!(self.method.as_str(), "get" | "delete") { refusals } else { refusals.with_body_errors() }
    }

    fn response_mut(&mut self, status: StatusCode) -> &mut Value {
        &mut self.definition["responses"][status.as_str()]
    }
}

/// Returns the error responses that most routes refer to.
pub(super) fn shared_responses() -> Map<String, Value> {
    let shared = RefusalSet::shared().by_status().into_iter();
    shared.map(|(status, codes)| (shared_name(status), problem_response(status, &codes))).collect()
}

pub(super) fn string_schema(description: &str) -> Value {
    json!({ "type": "string", "description": description })
}

/// Describes a problem response. The codes are listed next to the `$ref`, so that validators check both, while client
/// generators keep a single type that also accepts future codes.
fn problem_response(status: StatusCode, codes: &[String]) -> Value {
    let mut schema = schema_ref("Problem");
    schema["properties"] = json!({ "code": { "enum": codes } });
    let mut response = json!({
        "description": format!("{}: `{}`", reason_phrase(status), codes.join("`, `")),
        "content": { "application/problem+json": { "schema": schema } },
    });
    if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
        response["headers"]["Retry-After"] =
            json!({ "description": "Seconds", "schema": { "type": "integer" } });
    }
    response
}

fn shared_name(status: StatusCode) -> String {
    reason_phrase(status).replace(' ', "")
}

fn reason_phrase(status: StatusCode) -> &'static str {
    status.canonical_reason().unwrap_or_default()
}

fn camel_case(name: &str) -> String {
    let mut words = name.split(['_', '-']);
    let mut id = words.next().unwrap_or_default().to_owned();
    for word in words {
        let mut letters = word.chars();
        id.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        id.push_str(letters.as_str());
    }
    id
}
