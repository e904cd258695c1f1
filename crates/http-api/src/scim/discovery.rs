//! The endpoints that describe the service to a directory (RFC 7644 section 4).

use axum::{
    extract::{Path, Request, State},
    http::StatusCode,
};
use node::auth::permission::Action;
use serde_json::{Value, json};

use super::{
    BASE_PATH, ContextState, MAX_PAGE_SIZE, ScimResult, USER_SCHEMA, authorize, respond, respond_with_list,
};
use crate::problem::ProblemResponse;

const CORE_SCHEMA_PREFIX: &str = "urn:ietf:params:scim:schemas:core:2.0";

pub(super) async fn get_configuration(State(context): ContextState, request: Request) -> ScimResult {
    let issuer = authorize(&context, request, Action::Read).await?.issuer;
    let unsupported = json!({ "supported": false });
    let configuration = json!({
        "schemas": [format!("{CORE_SCHEMA_PREFIX}:ServiceProviderConfig")],
        "patch": { "supported": true },
        "filter": { "supported": true, "maxResults": MAX_PAGE_SIZE },
        "bulk": { "supported": false, "maxOperations": 0, "maxPayloadSize": 0 },
        "sort": unsupported, "etag": unsupported, "changePassword": unsupported,
        "authenticationSchemes": [{
            "type": "oauthbearertoken", "name": "token", "description": "An operator token from `revolve token issue`",
        }],
        "meta": { "resourceType": "ServiceProviderConfig", "location": format!("{issuer}{BASE_PATH}/ServiceProviderConfig") },
    });
    Ok(respond(StatusCode::OK, &configuration))
}

pub(super) async fn list_resource_types(State(context): ContextState, request: Request) -> ScimResult {
    let issuer = authorize(&context, request, Action::Read).await?.issuer;
    Ok(respond_with_list(&[user_type(&issuer)], 1, 1))
}

pub(super) async fn get_resource_type(
    State(context): ContextState,
    Path(id): Path<String>,
    request: Request,
) -> ScimResult {
    respond_if_id_matches(&user_type(&authorize(&context, request, Action::Read).await?.issuer), &id)
}

pub(super) async fn list_schemas(State(context): ContextState, request: Request) -> ScimResult {
    let issuer = authorize(&context, request, Action::Read).await?.issuer;
    Ok(respond_with_list(&[user_schema(&issuer)], 1, 1))
}

pub(super) async fn get_schema(
    State(context): ContextState,
    Path(id): Path<String>,
    request: Request,
) -> ScimResult {
    respond_if_id_matches(&user_schema(&authorize(&context, request, Action::Read).await?.issuer), &id)
}

fn respond_if_id_matches(document: &Value, id: &str) -> ScimResult {
    if document["id"] == id {
        Ok(respond(StatusCode::OK, document))
    } else {
        Err(ProblemResponse::unknown_path().into())
    }
}

fn user_type(issuer: &str) -> Value {
    json!({
        "schemas": [format!("{CORE_SCHEMA_PREFIX}:ResourceType")],
        "id": "User", "name": "User", "endpoint": "/Users", "schema": USER_SCHEMA,
        "description": "A person whose access ends when the directory deactivates or deletes them",
        "meta": { "resourceType": "ResourceType", "location": format!("{issuer}{BASE_PATH}/ResourceTypes/User") },
    })
}

/// Returns the user schema. It omits `id`, `externalId` and `meta`, which every resource has (RFC 7643 section 3.1).
fn user_schema(issuer: &str) -> Value {
    json!({
        "schemas": [format!("{CORE_SCHEMA_PREFIX}:Schema")],
        "id": USER_SCHEMA, "name": "User", "description": "User Account",
        "attributes": [
            {
                "name": "userName", "type": "string", "description": "The name with which the person signs in",
                "multiValued": false, "required": true, "caseExact": false,
                "mutability": "readWrite", "returned": "default", "uniqueness": "server",
            },
            {
                "name": "active", "type": "boolean", "description": "False once the person has left",
                "multiValued": false, "required": false, "mutability": "readWrite", "returned": "default",
            },
        ],
        "meta": { "resourceType": "Schema", "location": format!("{issuer}{BASE_PATH}/Schemas/{USER_SCHEMA}") },
    })
}
