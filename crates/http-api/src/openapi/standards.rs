//! Describes the routes that other standards define, which are not in the table of operations. Their schemas are in
//! `standards.json`.

use axum::http::StatusCode;
use model::refusal::Code::{
    AlreadyExists, Conflict, InUse, LastAdmin, StaleKey, TextRequired, UnknownConsumer, UnknownCredential,
    UnknownStream,
};
use serde_json::{Value, json};

use super::{
    refusals::Refusals,
    route::{JSON, Route, text},
    schemas::reference,
};
use crate::{DESCRIPTION, KEYS, WEBHOOK_KEYS, monitoring, problem::Problem, scim, status_list};

const OK: StatusCode = StatusCode::OK;
const FORM: &str = "application/x-www-form-urlencoded";
const TEXT: &str = "text/plain";

pub(super) fn routes() -> Vec<Route> {
    [health(), discovery(), key_sets(), oauth(), status_lists(), streams(), stream_events(), directory()]
        .into_iter()
        .flatten()
        .collect()
}

fn health() -> Vec<Route> {
    let probe = |path, name, summary| {
        Route::new("GET", path, name, summary).without_token().answers(OK, TEXT, text("`ok`")).answers(
            StatusCode::SERVICE_UNAVAILABLE,
            TEXT,
            text("The reasons, one per line"),
        )
    };
    let metrics = Route::new("GET", "/metrics", "get_metrics", "Get this node's metrics");
    let metrics = metrics.answers(OK, monitoring::OPEN_METRICS, text("OpenMetrics"));
    let refused = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN, StatusCode::SERVICE_UNAVAILABLE];
    vec![
        probe("/livez", "check_liveness", "Check that this node works"),
        probe("/readyz", "check_readiness", "Check that this node can serve calls"),
        refused.into_iter().fold(metrics, |route, status| route.answers(status, TEXT, text("The reason"))),
    ]
}

fn discovery() -> Vec<Route> {
    let public = |path, name, summary, schema| {
        Route::new("GET", path, name, summary).without_token().answers(OK, JSON, schema)
    };
    // These documents contain URLs that are built from the `host` header.
    let metadata = |path, name, summary, schema| {
        public(path, name, summary, reference(schema))
            .refuses(Refusals::default().with(Problem::malformed("")))
    };
    vec![
        public(DESCRIPTION, "get_description", "Get this document", json!({ "type": "object" })),
        public(
            "/oauth/sign-ins",
            "list_providers",
            "List the single sign-on providers",
            list_of("SignInProvider"),
        ),
        metadata(
            "/.well-known/oauth-authorization-server",
            "get_authorization_server",
            "Discover the token endpoint (RFC 8414)",
            "AuthorizationServerMetadata",
        ),
        metadata(
            "/.well-known/oauth-protected-resource",
            "get_protected_resource",
            "Discover who issues tokens for this API (RFC 9728)",
            "ProtectedResourceMetadata",
        ),
        metadata(
            "/.well-known/ssf-configuration",
            "get_transmitter",
            "Discover the endpoints of Shared Signals",
            "TransmitterMetadata",
        ),
    ]
}

/// RFC 7517.
fn key_sets() -> Vec<Route> {
    let keys = |path: &str, name, summary| {
        Route::new("GET", path, name, summary).without_token().answers(OK, JSON, reference("KeySet"))
    };
    let webhook_keys_path = format!("{WEBHOOK_KEYS}/{{consumer}}");
    vec![
        keys(KEYS, "get_key_set", "Get the keys that verify checkpoints, status lists and signals"),
        keys(&webhook_keys_path, "get_webhook_keys", "Get the keys that verify a consumer's webhooks")
            .parameter("path", "consumer", true, text("The consumer's name"))
            .refuses(Refusals::default().with(Problem::unknown_path()).with_keys()),
    ]
}

fn oauth() -> Vec<Route> {
    let post = |path, name, summary, response_schema| {
        Route::new("POST", path, name, summary)
            .answers(OK, JSON, reference(response_schema))
            .answers(StatusCode::BAD_REQUEST, JSON, reference("TokenError"))
            .answers(StatusCode::SERVICE_UNAVAILABLE, JSON, reference("TokenError"))
    };
    let sign_in_route = |path, name, summary, response_schema| {
        let sign_in = text("A sign-in that has a client secret");
        post(path, name, summary, response_schema).without_token().parameter("path", "name", true, sign_in)
    };
    let exchange = "Exchange a JWT (RFC 8693), a certificate (RFC 8705) or client credentials for a token";
    let (begin, poll) = ("Begin a device flow (RFC 8628)", "Get a token once the person has confirmed");
    vec![
        post("/oauth/token", "request_token", exchange, "TokenResponse")
            .with("security", json!([{}, { "client": [] }]))
            .body(FORM, true, reference("TokenRequest"))
            .answers(StatusCode::UNAUTHORIZED, JSON, reference("TokenError")),
        sign_in_route("/oauth/sign-ins/{name}/device", "begin_device_flow", begin, "DeviceCode"),
        sign_in_route("/oauth/sign-ins/{name}/token", "poll_device_flow", poll, "TokenResponse").body(
            FORM,
            true,
            reference("DevicePoll"),
        ),
    ]
}

fn status_lists() -> Vec<Route> {
    let list_path = format!("{}/{{credential}}", status_list::LISTS);
    vec![
        Route::new(
            "GET",
            status_list::LISTS,
            "list_status_lists",
            "List the status lists that the caller may read",
        )
        .answers(OK, JSON, reference("StatusLists"))
        .refuses(Refusals::of_read(&[])),
        Route::new(
            "GET",
            &list_path,
            "get_status_list",
            "Get the Token Status List of a credential's versions",
        )
        .parameter("path", "credential", true, text("The credential's name"))
        .answers(OK, status_list::MEDIA_TYPE, text("A JWT"))
        .with_etag()
        .refuses(Refusals::of_read(&[UnknownCredential]).with_keys().with(status_list::no_history())),
    ]
}

/// OpenID Shared Signals Framework 1.0, section 8.1.1.
fn streams() -> Vec<Route> {
    let route = |method, name, summary| Route::new(method, "/v1/signals/streams", name, summary);
    let stream = || reference("StreamConfiguration");
    let put = |method, name, summary, status, codes| {
        let refusals = Refusals::of_write(&[UnknownConsumer, TextRequired, Conflict, StaleKey]).and(codes);
        // Without a body, a new stream has the default configuration.
        let route = route(method, name, summary).body(JSON, method != "POST", stream());
        route.answers(status, JSON, stream()).refuses(refusals.with_keys())
    };
    vec![
        route("GET", "get_streams", "Get a Shared Signals stream, or list the caller's streams")
            .parameter("query", "stream_id", false, stream_id())
            .answers(OK, JSON, json!({ "oneOf": [stream(), list_of("StreamConfiguration")] }))
            .refuses(Refusals::of_read(&[UnknownConsumer, UnknownStream]).with_keys()),
        put(
            "POST",
            "create_stream",
            "Create the caller's stream",
            StatusCode::CREATED,
            &[AlreadyExists, InUse][..],
        ),
        put("PATCH", "update_stream", "Change the given fields of a stream", OK, &[UnknownStream]),
        put("PUT", "replace_stream", "Replace the configuration of a stream", OK, &[UnknownStream]),
        route("DELETE", "remove_stream", "Remove a stream")
            .parameter("query", "stream_id", true, stream_id())
            .answers_empty(StatusCode::NO_CONTENT)
            .refuses(Refusals::of_write(&[UnknownConsumer, UnknownStream])),
    ]
}

/// OpenID Shared Signals Framework 1.0, sections 8.1.2 and 8.1.4, and RFC 8936.
fn stream_events() -> Vec<Route> {
    let unknown = [UnknownConsumer, UnknownStream];
    vec![
        Route::new("GET", "/v1/signals/status", "get_stream_status", "Get the status of a stream")
            .parameter("query", "stream_id", true, stream_id())
            .answers(OK, JSON, reference("StreamStatus"))
            .refuses(Refusals::of_read(&unknown)),
        Route::new("POST", "/v1/signals/status", "set_stream_status", "Enable, pause or disable a stream")
            .body(JSON, true, reference("StreamStatus"))
            .answers(OK, JSON, reference("StreamStatus"))
            .refuses(Refusals::of_write(&unknown)),
        Route::new("POST", "/v1/signals/verifications", "verify_stream", "Request a verification event")
            .body(JSON, true, reference("StreamVerification"))
            .answers_empty(StatusCode::NO_CONTENT)
            .refuses(Refusals::of_write(&unknown)),
        Route::new(
            "POST",
            "/v1/signals/streams/{id}/events",
            "poll_stream",
            "Acknowledge events and get the next ones",
        )
        .parameter("path", "id", true, stream_id())
        .body(JSON, false, reference("StreamPoll"))
        .answers(OK, JSON, reference("StreamEvents"))
        .answers_header("Revolve-Checkpoint", "A JWS with the revision up to which the feed is complete")
        .refuses(Refusals::of_write(&unknown).with_keys()),
    ]
}

/// SCIM 2.0 (RFC 7644).
fn directory() -> Vec<Route> {
    let route = |method, path: &str, name, summary, refusals| {
        let route = Route::new(method, &format!("{}/{path}", scim::BASE), name, summary);
        route.refuses_as(refusals, scim::MEDIA_TYPE, &reference("ScimError"))
    };
    let user_route = |method, name, summary, refusals: Refusals| {
        let route = route(method, "Users/{id}", name, summary, refusals.with(scim::unknown_user()));
        route.parameter("path", "id", true, text("The `id` of a user"))
    };
    let (read, write) =
        (|| Refusals::of_read(&[]), || Refusals::of_write(&[LastAdmin, AlreadyExists, Conflict]));
    let (media_type, user) = (scim::MEDIA_TYPE, || reference("ScimUser"));
    let discovery_route = |path: &str, name, summary, refusals| {
        route("GET", path, name, summary, refusals).answers(OK, media_type, json!({ "type": "object" }))
    };
    let discovery_item_route = |path, name, summary| {
        let route = discovery_route(path, name, summary, read().with(Problem::unknown_path()));
        route.parameter("path", "id", true, text("The `id` of an item in the list"))
    };
    let search = |path, name, summary| {
        let route =
            route("POST", path, name, summary, read()).body(media_type, false, reference("ScimSearch"));
        route.answers(OK, media_type, reference("ScimUsers"))
    };
    let number = |description: &str| json!({ "type": "integer", "description": description });
    vec![
        discovery_route(
            "ServiceProviderConfig",
            "get_scim_features",
            "Get the supported parts of SCIM",
            read(),
        ),
        discovery_route("ResourceTypes", "list_scim_resource_types", "List the SCIM resource types", read()),
        discovery_item_route("ResourceTypes/{id}", "get_scim_resource_type", "Get a SCIM resource type"),
        discovery_route("Schemas", "list_scim_schemas", "List the SCIM schemas", read()),
        discovery_item_route("Schemas/{id}", "get_scim_schema", "Get a SCIM schema"),
        route("GET", "Users", "list_scim_users", "List or find users", read())
            .parameter("query", "filter", false, text("Such as `userName eq \"ada@example.com\"`"))
            .parameter("query", "startIndex", false, number("The first user to return, counted from 1"))
            .parameter("query", "count", false, number("How many users to return, at most 1,000"))
            .answers(OK, media_type, reference("ScimUsers")),
        search("Users/.search", "search_scim_users", "Find users, with the parameters in the body"),
        search(".search", "search_scim_resources", "Find resources of any type; only users exist"),
        route("POST", "Users", "create_scim_user", "Create a user; this grants no access", write())
            .body(media_type, true, user())
            .answers(StatusCode::CREATED, media_type, user()),
        user_route("GET", "get_scim_user", "Get a user", read()).answers(OK, media_type, user()),
        user_route("PUT", "replace_scim_user", "Rename, deactivate or reactivate a user", write())
            .body(media_type, true, reference("ScimUserReplacement"))
            .answers(OK, media_type, user()),
        user_route(
            "PATCH",
            "update_scim_user",
            "Rename, deactivate or reactivate a user with a patch",
            write(),
        )
        .body(media_type, true, reference("ScimPatch"))
        .answers(OK, media_type, user()),
        user_route("DELETE", "remove_scim_user", "Delete a user, which records their departure", write())
            .answers_empty(StatusCode::NO_CONTENT),
    ]
}

fn stream_id() -> Value {
    text("The id of the stream")
}

fn list_of(name: &str) -> Value {
    json!({ "type": "array", "items": reference(name) })
}
