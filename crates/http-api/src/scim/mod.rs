//! SCIM 2.0 (RFC 7644), by which a directory reports renames and departures. SCIM grants no access.

mod changes;
mod discovery;
mod error;
pub mod filter;
mod search;
#[cfg(test)]
mod tests;
mod users;

use std::sync::Arc;

use axum::{
    Router,
    extract::{Path, Request, State},
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse as _, Response},
    routing::{MethodRouter, any, get, post},
};
use error::ScimError;
use model::features::people::directory::{DirectoryUser, UserChanges, UserOperation};
use node::{auth::permission::Action, service::context::ServiceContext};
use search::UserSearch;
use serde_json::{Value, json};

use crate::{problem::ProblemResponse, response::json_response, signals::AuthorizedRequest};

/// The base path that a directory is configured with.
pub(super) const BASE_PATH: &str = "/v1/scim";
pub(super) const MEDIA_TYPE: &str = "application/scim+json";
const USER_SCHEMA: &str = "urn:ietf:params:scim:schemas:core:2.0:User";
const LIST_SCHEMA: &str = "urn:ietf:params:scim:api:messages:2.0:ListResponse";
/// The maximum number of users in one response.
const MAX_PAGE_SIZE: usize = 1_000;

type ContextState = State<Arc<ServiceContext>>;
type ScimResult = Result<Response, ScimError>;

pub fn routes(context: &Arc<ServiceContext>) -> Router {
    let user = get(get_user).put(replace_user).patch(patch_user).delete(delete_user);
    let routes: [(&str, &str, MethodRouter<Arc<ServiceContext>>); 9] = [
        ("Users", "GET, POST", get(list_users).post(create_user)),
        ("Users/{id}", "GET, PUT, PATCH, DELETE", user),
        ("Users/.search", "POST", post(search_users)),
        (".search", "POST", post(search_users)),
        ("ServiceProviderConfig", "GET", get(discovery::get_configuration)),
        ("ResourceTypes", "GET", get(discovery::list_resource_types)),
        ("ResourceTypes/{id}", "GET", get(discovery::get_resource_type)),
        ("Schemas", "GET", get(discovery::list_schemas)),
        ("Schemas/{id}", "GET", get(discovery::get_schema)),
    ];
    let mut router = Router::new().route(
        &format!("{BASE_PATH}/{{*rest}}"),
        any(async || ScimError::from(ProblemResponse::unknown_path())),
    );
    for (path, allowed, methods) in routes {
        let method_not_allowed =
            move || std::future::ready(ScimError::from(ProblemResponse::method_not_allowed(allowed)));
        router = router.route(&format!("{BASE_PATH}/{path}"), methods.fallback(method_not_allowed));
    }
    router.with_state(Arc::clone(context))
}

pub(super) fn unknown_user() -> ProblemResponse {
    let remedy = "search with `/Users?filter=userName eq \"…\"`";
    ProblemResponse::new(StatusCode::NOT_FOUND, "unknown_user", "there is no such user", remedy)
}

async fn list_users(State(context): ContextState, request: Request) -> ScimResult {
    let request = authorize(&context, request, Action::Read).await?;
    respond_to_search(&request, &UserSearch::from_query(&request.query)?).await
}

async fn search_users(State(context): ContextState, request: Request) -> ScimResult {
    let request = authorize(&context, request, Action::Read).await?;
    respond_to_search(&request, &UserSearch::from_body(&request.body)?).await
}

async fn get_user(State(context): ContextState, Path(id): Path<String>, request: Request) -> ScimResult {
    let request = authorize(&context, request, Action::Read).await?;
    let query = UserSearch::from_query(&request.query)?;
    let user = find_user(&request, &id).await?;
    Ok(respond_with_user(&request, &query, StatusCode::OK, &user))
}

async fn create_user(State(context): ContextState, request: Request) -> ScimResult {
    let request = authorize(&context, request, Action::ManageIdentity).await?;
    let query = UserSearch::from_query(&request.query)?;
    let mut changes = changes::from_resource(&request.body)?;
    let name = changes.name.take().ok_or_else(changes::missing_user_name)?;
    let state = request.or_problem(request.call.current_state().await)?;
    let user =
        users::commit_change(&request, users::new_user(&state, name), UserOperation::Create, changes).await?;
    let mut response = respond_with_user(&request, &query, StatusCode::CREATED, &user);
    let location = HeaderValue::from_str(&users::location(&request.issuer, &user)).ok();
    response.headers_mut().extend(location.map(|location| (header::LOCATION, location)));
    Ok(response)
}

async fn replace_user(State(context): ContextState, Path(id): Path<String>, request: Request) -> ScimResult {
    let request = authorize(&context, request, Action::ManageIdentity).await?;
    let user = find_user(&request, &id).await?;
    let query = UserSearch::from_query(&request.query)?;
    let changes = changes::from_replacement(&request.body)?;
    let user = users::commit_change(&request, user, UserOperation::Update, changes).await?;
    Ok(respond_with_user(&request, &query, StatusCode::OK, &user))
}

async fn patch_user(State(context): ContextState, Path(id): Path<String>, request: Request) -> ScimResult {
    let request = authorize(&context, request, Action::ManageIdentity).await?;
    let user = find_user(&request, &id).await?;
    let query = UserSearch::from_query(&request.query)?;
    let changes = changes::from_patch(&request.body)?;
    let user = users::commit_change(&request, user, UserOperation::Update, changes).await?;
    Ok(respond_with_user(&request, &query, StatusCode::OK, &user))
}

async fn delete_user(State(context): ContextState, Path(id): Path<String>, request: Request) -> ScimResult {
    let request = authorize(&context, request, Action::ManageIdentity).await?;
    let user = find_user(&request, &id).await?;
    users::commit_change(&request, user, UserOperation::Delete, UserChanges::default()).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn authorize(
    context: &Arc<ServiceContext>,
    request: Request,
    action: Action,
) -> Result<AuthorizedRequest, ScimError> {
    AuthorizedRequest::new(context, request, action).await.map_err(ScimError::from_request_problem)
}

async fn find_user(request: &AuthorizedRequest, id: &str) -> Result<DirectoryUser, ProblemResponse> {
    let state = request.or_problem(request.call.current_state().await)?;
    users::find(&state, id).ok_or_else(unknown_user)
}

async fn respond_to_search(request: &AuthorizedRequest, search: &UserSearch) -> ScimResult {
    let filter = search.filter()?;
    let state = request.or_problem(request.call.current_state().await)?;
    let found = users::list(&state, |user| filter.as_ref().is_none_or(|filter| filter.matches(&state, user)));
    let page = found.iter().skip(search.start_index() - 1).take(search.count());
    let page: Vec<Value> =
        page.map(|user| search.project(users::to_resource(&state, &request.issuer, user))).collect();
    Ok(respond_with_list(&page, search.start_index(), found.len()))
}

fn respond_with_user(
    request: &AuthorizedRequest,
    query: &UserSearch,
    status: StatusCode,
    user: &DirectoryUser,
) -> Response {
    let resource = users::to_resource(&request.call.local_state(), &request.issuer, user);
    respond(status, &query.project(resource))
}

fn respond_with_list(page: &[Value], start_index: usize, total: usize) -> Response {
    let list = json!({
        "schemas": [LIST_SCHEMA], "totalResults": total, "itemsPerPage": page.len(), "startIndex": start_index,
        "Resources": page,
    });
    respond(StatusCode::OK, &list)
}

fn respond(status: StatusCode, document: &Value) -> Response {
    let mut response = json_response(status, document);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    response
}

/// Normalizes an attribute name: lower case, and without the optional URN prefix of the user schema.
fn attribute_name(path: &str) -> String {
    let path = path.trim().to_ascii_lowercase();
    match path.strip_prefix(&USER_SCHEMA.to_ascii_lowercase()) {
        Some(name) => name.trim_start_matches(':').to_owned(),
        None => path,
    }
}
