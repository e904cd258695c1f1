//! Checks the OpenAPI document for consistency, against the router, and against a node's responses.

mod validate;

use std::collections::BTreeSet;

use axum::{body::to_bytes, http::StatusCode, response::Response};
use model::refusal::Code;
use validate::{resolve, validate};

use super::*;
use crate::{monitoring, tests::TestApi};

const METHODS: [&str; 5] = ["GET", "POST", "PUT", "PATCH", "DELETE"];

#[test]
fn every_default_is_allowed_by_its_own_schema() {
    for root in [description(), document::schema().to_value()] {
        let schemas: Vec<_> =
            nested_values(&root).into_iter().filter(|part| part.get("default").is_some()).collect();
        assert!(!schemas.is_empty());
        for schema in schemas {
            assert_eq!(validate(&root, schema, &schema["default"]), Ok(()), "{schema}");
        }
    }
    let invalid_schemas = [json!({ "minimum": 1, "default": 0 }), json!({ "enum": ["a"], "default": "" })];
    assert!(invalid_schemas.iter().all(|schema| validate(schema, schema, &schema["default"]).is_err()));
}

#[test]
fn every_schema_is_referenced_and_has_no_numeric_suffix() {
    let description = description();
    let references = nested_values(&description).into_iter().filter_map(|part| part["$ref"].as_str());
    let used: BTreeSet<_> =
        references.filter_map(|reference| reference.strip_prefix("#/components/schemas/")).collect();
    let schemas = description["components"]["schemas"].as_object().unwrap();
    assert_eq!(used, schemas.keys().map(String::as_str).collect());
    // schemars appends a number to the second type with the same name.
    let numbered: Vec<_> = used.iter().filter(|name| name.contains(|c: char| c.is_ascii_digit())).collect();
    assert!(numbered.is_empty(), "{numbered:?}: use `#[schemars(rename = \"…\")]`");
}

#[tokio::test]
async fn the_openapi_document_lists_exactly_the_routes_of_the_router() {
    let api = TestApi::new();
    let mut served: BTreeSet<_> =
        paths(&monitoring::handlers()).into_iter().map(|path| ("GET", path)).collect();
    for path in paths(&crate::api_router(&api.node.context)) {
        for method in METHODS {
            let response = api.request("admin", method, &fill_path(&path, "nothing"), None, &[]).await;
            if response.status() != StatusCode::METHOD_NOT_ALLOWED {
                served.insert((method, path.clone()));
            }
        }
    }
    let operation_spec: BTreeSet<_> = routes(&description()).into_iter().collect();
    let different: Vec<_> = served.symmetric_difference(&operation_spec).collect();
    assert!(different.is_empty(), "see `standards.rs` for {different:?}");
}

#[test]
fn every_error_code_has_a_route() {
    // Only workers, gates, joining nodes and the token endpoint get these codes.
    let non_http_codes = [
        Code::StaleAttempt,
        Code::AttemptInFlight,
        Code::NotYet,
        Code::DataKeyExists,
        Code::RootKeyDiffers,
        Code::NodeRemoved,
        Code::InvalidProof,
        Code::TooManyApprovals,
    ];
    let text = description()["paths"].to_string() + &Value::from(route::shared_responses()).to_string();
    for code in Code::ALL.iter().filter(|code| !non_http_codes.contains(code)) {
        assert!(text.contains(&format!("\"{}\"", code.as_str())), "add `{code:?}` to the `errors` of an RPC");
    }
}

/// Calls every route without a token, with the wrong role and with the right one, for existing and missing resources.
#[tokio::test]
async fn every_response_is_described() {
    let (api, description) = (TestApi::new(), description());
    api.hold();
    let mut codes = BTreeSet::new();
    let monitoring_paths = paths(&monitoring::handlers());
    for (method, path) in
        routes(&description).into_iter().filter(|(_, path)| !monitoring_paths.contains(path))
    {
        let operation_spec = &description["paths"][&path][method.to_lowercase()];
        let names = ["nothing", "No%20Name", "orders-db", "gate", "rev-1", "rot-9", "grant-9"];
        let targets: BTreeSet<_> = names.iter().map(|name| fill_path(&path, name)).collect();
        // The check of a credential would connect to its database, which this test does not run.
        for target in targets.iter().filter(|target| !target.ends_with("orders-db/check")) {
            // With a reason, the call would succeed and revoke or remove the fixtures.
            let reason = if target.contains("gate") || target.contains("orders-db") { "" } else { "drill" };
            for (token, reason) in [("", ""), ("gate", ""), ("admin", ""), ("admin", reason)] {
                let takes_reason = operation_spec["requestBody"].to_string().contains("\"reason\"");
                let body = (method == "POST" && takes_reason).then(|| json!({ "reason": reason }));
                let response = api.request(token, method, target, body, &[]).await;
                let checked = check_response(&description, operation_spec, response).await;
                let checked =
                    checked.unwrap_or_else(|error| panic!("{method} {target} by `{token}`: {error}"));
                codes.extend(checked["code"].as_str().map(str::to_owned));
            }
        }
    }
    for code in ["unauthenticated", "permission_denied", "text_required", "unknown_rotation", "in_use"] {
        assert!(codes.contains(code), "{code} is not among {codes:?}");
    }
}

#[tokio::test]
async fn the_documents_of_other_standards_are_described() {
    let (api, description) = (TestApi::new(), description());
    let call = async |token, method: &str, path: &str, name: &str, body: Value| {
        let operation_spec = &description["paths"][path][method.to_lowercase()];
        for media_type in operation_spec["requestBody"]["content"].as_object().unwrap().values() {
            assert_eq!(validate(&description, &media_type["schema"], &body), Ok(()), "{method} {path}");
        }
        let response = api.request(token, method, &fill_path(path, name), Some(body), &[]).await;
        assert!(response.status().is_success(), "{method} {path}: {}", response.status());
        check_response(&description, operation_spec, response)
            .await
            .unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    };
    let stream = call("gate", "POST", "/v1/signals/streams", "", json!({ "description": "gate" })).await;
    let id = stream["stream_id"].as_str().unwrap();
    call("gate", "PUT", "/v1/signals/streams", "", stream.clone()).await;
    call("gate", "POST", "/v1/signals/verifications", "", json!({ "stream_id": id, "state": "1" })).await;
    let poll = json!({ "returnImmediately": true, "maxEvents": 1 });
    let polled = call("gate", "POST", "/v1/signals/streams/{id}/events", id, poll).await;
    assert_eq!(polled["sets"].as_object().unwrap().len(), 1);
    let paused = json!({ "stream_id": id, "status": "paused", "reason": "deploying" });
    call("gate", "POST", "/v1/signals/status", "", paused).await;

    let user = call("operator", "POST", "/v1/scim/Users", "", json!({ "userName": "ada@corp" })).await;
    let deactivation = json!({ "Operations": [{ "op": "replace", "path": "active", "value": false }] });
    call("operator", "PATCH", "/v1/scim/Users/{id}", user["id"].as_str().unwrap(), deactivation).await;
}

#[tokio::test]
async fn the_fields_of_a_declaration_may_come_in_any_order() {
    let consumer = json!({
        "spec": { "owner": "team-edge", "subscription": { "all": true } },
        "metadata": { "name": "edge" }, "kind": "Consumer", "apiVersion": "revolve/v1",
    });
    let (status, body) = TestApi::new()
        .request_json("operator", "POST", "/v1/apply", Some(json!({ "resources": [consumer] })))
        .await;
    assert_eq!(status, StatusCode::OK, "{body}");
}

#[tokio::test]
async fn a_path_that_is_not_utf_8_is_refused_as_a_problem() {
    let api = TestApi::new();
    for path in ["/v1/credentials/%FF", "/v1/status-lists/%FF"] {
        assert_eq!(api.request_json("admin", "GET", path, None).await.1["code"], "unknown_path");
    }
}

/// Checks that a response's status, media type and body match the description, and returns its JSON.
async fn check_response(
    description: &Value,
    operation_spec: &Value,
    response: Response,
) -> Result<Value, String> {
    let status = response.status();
    let media_type = response.headers().get("content-type").map(|value| value.to_str().unwrap().to_owned());
    let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
    let undescribed = |part: &str| format!("{part} is not described: {}", String::from_utf8_lossy(&body));
    let expected =
        operation_spec["responses"].get(status.as_str()).ok_or_else(|| undescribed(status.as_str()))?;
    let Some(content) = resolve(description, expected).get("content") else {
        return if body.is_empty() { Ok(Value::Null) } else { Err(undescribed("a body")) };
    };
    let media_type = media_type.unwrap_or_default();
    let media_type_object = content.get(&media_type).ok_or_else(|| undescribed(&media_type))?;
    if !media_type.ends_with("json") {
        return Ok(Value::Null);
    }
    let document = serde_json::from_slice(&body).unwrap();
    validate(description, &media_type_object["schema"], &document).map(|()| document)
}

fn description() -> Value {
    build_document(&crate::operations::all_operations())
}

/// Returns all routes, with reads first and deletions last.
fn routes(description: &Value) -> Vec<(&'static str, String)> {
    let paths = description["paths"].as_object().unwrap();
    let all = METHODS.into_iter().flat_map(|method| paths.keys().map(move |path| (method, path.clone())));
    all.filter(|(method, path)| paths[path].get(method.to_lowercase()).is_some()).collect()
}

/// A router exposes its paths only through `Debug`. Wildcard paths are skipped, because they handle unknown paths.
fn paths<State>(router: &axum::Router<State>) -> BTreeSet<String> {
    let printed = format!("{router:?}");
    let (routes, _) = printed.split_once("fallback_router").unwrap();
    let quoted = routes.split('"').filter(|text| text.starts_with('/') && !text.contains('*'));
    quoted.map(str::to_owned).collect()
}

fn fill_path(path: &str, name: &str) -> String {
    path.split('/').map(|part| if part.starts_with('{') { name } else { part }).collect::<Vec<_>>().join("/")
}

/// Returns a value and all values nested in it.
fn nested_values(value: &Value) -> Vec<&Value> {
    let fields = value.as_object().into_iter().flat_map(Map::values);
    let inner = fields.chain(value.as_array().into_iter().flatten());
    inner.flat_map(nested_values).chain([value]).collect()
}
