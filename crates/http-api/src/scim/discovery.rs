//! The endpoints that describe the service to a directory (RFC 7644 section 4).

use axum::{
    extract::{Path, Request, State},
    http::StatusCode,
};
use node::auth::permission::Action;
use serde_json::{Value, json};

use super::{BASE, Context, PAGE, ScimResult, USER_SCHEMA, authorize, respond, respond_with_list};
use crate::problem::Problem;

const CORE: &str = "urn:ietf:params:scim:schemas:core:2.0";

pub(super) async fn get_configuration(State(context): Context, request: Request) -> ScimResult {
    let issuer = authorize(&context, request, Action::Read).await?.issuer;
    let unsupported = json!({ "supported": false });
    let configuration = json!({
        "schemas": [format!("{CORE}:ServiceProviderConfig")],
        "patch": { "supported": true },
        "filter": { "supported": true, "maxResults": PAGE },
        "bulk": { "supported": false, "maxOperations": 0, "maxPayloadSize": 0 },
        "sort": unsupported, "etag": unsupported, "changePassword": unsupported,
        "authenticationSchemes": [{
            "type": "oauthbearertoken", "name": "token", "description": "An operator token from `revolve token issue`",
        }],
        "meta": { "resourceType": "ServiceProviderConfig", "location": format!("{issuer}{BASE}/ServiceProviderConfig") },
    });
    Ok(respond(StatusCode::OK, &configuration))
}

pub(super) async fn list_resource_types(State(context): Context, request: Request) -> ScimResult {
    let issuer = authorize(&context, request, Action::Read).await?.issuer;
    Ok(respond_with_list(&[user_type(&issuer)], 1, 1))
}

pub(super) async fn get_resource_type(
    State(context): Context,
    Path(id): Path<String>,
    request: Request,
) -> ScimResult {
    respond_if_named(&user_type(&authorize(&context, request, Action::Read).await?.issuer), &id)
}

pub(super) async fn list_schemas(State(context): Context, request: Request) -> ScimResult {
    let issuer = authorize(&context, request, Action::Read).await?.issuer;
    Ok(respond_with_list(&[user_schema(&issuer)], 1, 1))
}

pub(super) async fn get_schema(
    State(context): Context,
    Path(id): Path<String>,
    request: Request,
) -> ScimResult {
    respond_if_named(&user_schema(&authorize(&context, request, Action::Read).await?.issuer), &id)
}

fn respond_if_named(document: &Value, id: &str) -> ScimResult {
    if document["id"] == id {
        Ok(respond(StatusCode::OK, document))
    } else {
        Err(Problem::unknown_path().into())
    }
}

fn user_type(issuer: &str) -> Value {
    json!({
        "schemas": [format!("{CORE}:ResourceType")],
        "id": "User", "name": "User", "endpoint": "/Users", "schema": USER_SCHEMA,
        "description": "A person whose access ends when the directory deactivates or deletes them",
        "meta": { "resourceType": "ResourceType", "location": format!("{issuer}{BASE}/ResourceTypes/User") },
    })
}

/// Returns the user schema. It omits `id`, `externalId` and `meta`, which every resource has (RFC 7643 section 3.1).
fn user_schema(issuer: &str) -> Value {
    json!({
        "schemas": [format!("{CORE}:Schema")],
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
        "meta": { "resourceType": "Schema", "location": format!("{issuer}{BASE}/Schemas/{USER_SCHEMA}") },
    })
}
